//! What the nodes of a relay share about its certificate, and the time of the next order (RELAY-132, 133).

use std::collections::BTreeMap;

use esker_events_api::Error;
use serde::{Deserialize, Serialize};

use crate::node::{Copier, Item, Node, Part, Restore, Transfer, Work};

/// The entries, by authority and host. Only the leader writes them.
const BLOB: &str = "relay.certificates";

/// The seconds after each failed validation. Let's Encrypt allows five an hour, and this makes four.
const AFTER_VALIDATION: [i64; 5] = [120, 480, 1200, 2400, 3600];

/// The seconds after each other failure, such as a network that is not up yet.
const AFTER_FAILURE: [i64; 6] = [5, 15, 60, 300, 900, 3600];

/// The most seconds after a new certificate in which no other is ordered. Let's Encrypt allows five a week.
const AFTER_SUCCESS: i64 = 2 * 86_400;

/// The seconds by which the clocks of two nodes may differ.
const SKEW: i64 = 600;

type Entries = BTreeMap<String, Entry>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    /// The credentials of the account.
    pub(super) account: Option<serde_json::Value>,
    /// The chain and the key.
    pub(super) pem: Option<String>,
    pub(super) challenge: Option<Challenge>,
    /// The reason why the last attempt has failed.
    pub(super) error: Option<String>,
    /// The validations and the attempts since the last success.
    pub(super) validations: usize,
    attempts: usize,
    /// The time at which the certificate should be replaced, and the earliest one for an attempt.
    renew_at: i64,
    not_before: i64,
    saved_at: i64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Challenge {
    pub(super) token: String,
    /// The key authorisation.
    pub(super) answer: String,
}

fn pause(pauses: &[i64], failures: usize) -> i64 {
    pauses[failures.min(pauses.len() - 1)]
}

impl Entry {
    pub(super) async fn load(node: &Node, key: &str) -> Result<Self, Error> {
        let mut entries: Entries = node.blob(BLOB).await?.unwrap_or_default();
        Ok(entries.remove(key).unwrap_or_default())
    }

    pub(super) async fn save(&mut self, node: &Node, key: &str) -> Result<(), Error> {
        self.saved_at = node.clock.now();
        let mut entries: Entries = node.blob(BLOB).await?.unwrap_or_default();
        entries.insert(key.to_owned(), self.clone());
        node.save_blob(BLOB, &entries).await
    }

    /// The time of the next attempt.
    pub(super) fn due_at(&self) -> i64 {
        self.renew_at.max(self.not_before)
    }

    /// Moves its times back with a clock that was set back, and returns whether it did.
    pub(super) fn follow_clock(&mut self, now: i64) -> bool {
        let step = self.saved_at - now;
        if step > SKEW {
            (self.renew_at, self.not_before) = (self.renew_at - step, self.not_before - step);
        }
        step > SKEW
    }

    /// Counts an attempt as failed before it begins, so that a crash does not hurry the next one.
    pub(super) fn begin_attempt(&mut self, now: i64) {
        self.not_before = now + pause(&AFTER_FAILURE, self.attempts);
        self.attempts += 1;
    }

    /// The same for a validation.
    pub(super) fn begin_validation(&mut self, now: i64) {
        self.postpone(now + pause(&AFTER_VALIDATION, self.validations));
        self.validations += 1;
    }

    /// Explains the pause after a validation that has left no result, and returns whether there was one. No attempt may be running.
    pub(super) fn note_interruption(&mut self) -> bool {
        let is_interrupted = self.validations > 0 && self.error.is_none();
        if is_interrupted {
            self.error = Some("it was interrupted, for example by a restart".to_owned());
        }
        is_interrupted
    }

    pub(super) fn postpone(&mut self, until: i64) {
        self.not_before = self.not_before.max(until);
    }

    /// Takes a new certificate. Its times count from now, so a wrong clock does not make it look old.
    pub(super) fn succeed(&mut self, pem: String, lifetime: i64, now: i64) {
        *self = Self {
            account: self.account.take(),
            pem: Some(pem),
            renew_at: now + lifetime * 2 / 3 - fastrand::i64(0..=lifetime.max(0) / 30),
            not_before: now + (lifetime / 4).clamp(1, AFTER_SUCCESS),
            ..Self::default()
        };
    }

    /// Moves the renewal into the window that the authority suggests (RFC 9773), and returns whether that changes it.
    pub(super) fn renew_within(&mut self, start: i64, end: i64) -> bool {
        let moves = start <= end && !(start..=end).contains(&self.renew_at);
        if moves {
            self.renew_at = fastrand::i64(start..=end);
        }
        moves
    }

    /// Drops a certificate that cannot be read.
    pub(super) fn forget_certificate(&mut self) {
        (self.pem, self.renew_at) = (None, 0);
    }
}

/// The certificates as a part of the relay's state. They move with it, because an authority issues only a few.
pub(crate) struct CertificateState;

impl CertificateState {
    /// Drops the certificates and the accounts, whose keys may have leaked.
    pub(crate) async fn forget(node: &Node) -> Result<(), Error> {
        node.store.log().save_state(BLOB.to_owned(), None).await
    }
}

/// Gives a store the entries of another that are newer than its own.
async fn take_newer(from: &Node, to: &Node) -> Result<(), Error> {
    let mut entries: Entries = to.blob(BLOB).await?.unwrap_or_default();
    let mut newer: Entries = from.blob(BLOB).await?.unwrap_or_default();
    newer.retain(|key, entry| entries.get(key).is_none_or(|own| own.saved_at < entry.saved_at));
    if newer.is_empty() {
        return Ok(());
    }
    entries.extend(newer);
    to.save_blob(BLOB, &entries).await
}

impl Part for CertificateState {
    fn owns(&self, item: Item<'_>) -> bool {
        item == Item::Blob(BLOB)
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn carry_over<'n>(&'n self, restore: &'n Restore) -> Work<'n> {
        Box::pin(async move { Ok(take_newer(&restore.previous, &restore.node).await?) })
    }
}

impl Copier for CertificateState {
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> Work<'t> {
        Box::pin(async move { Ok(take_newer(&transfer.source, &transfer.target).await?) })
    }
}

#[cfg(test)]
mod tests {
    use super::Entry;

    const DAY: i64 = 86_400;

    #[test]
    fn relay_135_an_interrupted_validation_is_reported_as_a_failure() {
        let mut entry = Entry::default();
        entry.begin_attempt(0);
        assert!(!entry.note_interruption());
        entry.begin_validation(0);
        assert!(entry.note_interruption() && entry.error.is_some());
        assert!(!entry.note_interruption());
        entry.succeed(String::new(), 60, 0);
        assert!(!entry.note_interruption() && entry.error.is_none());
    }

    #[test]
    fn relay_133_fewer_than_five_validations_fail_in_any_hour() {
        let (mut entry, mut times) = (Entry::default(), Vec::new());
        while entry.due_at() < DAY {
            let now = entry.due_at();
            entry.begin_attempt(now);
            entry.begin_validation(now);
            times.push(now);
        }
        assert_eq!(times[..6], [0, 120, 600, 1800, 4200, 7800]);
        assert!(times.windows(5).all(|five| five[4] - five[0] > 3600));
    }

    #[test]
    fn relay_133_a_certificate_is_renewed_after_two_thirds_or_when_the_authority_says() {
        let mut entry = Entry::default();
        entry.succeed(String::new(), 90 * DAY, 0);
        assert!((57 * DAY..=60 * DAY).contains(&entry.due_at()));
        assert!(!entry.renew_within(57 * DAY, 60 * DAY) && !entry.renew_within(9, 8));
        assert!(entry.renew_within(10 * DAY, 11 * DAY));
        assert!((10 * DAY..=11 * DAY).contains(&entry.due_at()));
        // A wrong clock makes every window look past.
        assert!(entry.renew_within(-9, -8));
        assert_eq!(entry.due_at(), 2 * DAY);
    }

    #[test]
    fn relay_133_a_clock_that_is_set_back_delays_no_renewal() {
        let mut entry = Entry::default();
        entry.succeed(String::new(), 90 * DAY, 1000 * DAY);
        entry.saved_at = 1000 * DAY;
        assert!(!entry.follow_clock(1000 * DAY - 600));
        assert!(entry.follow_clock(0));
        assert!((57 * DAY..=60 * DAY).contains(&entry.due_at()));
    }
}
