//! The end of a `REQ`'s stored events: the hint of its `EOSE` (RELAY-13, 215), and the private events for a client
//! that authenticates after it has asked (RELAY-216).
//!
//! Most client libraries repeat a request after an `AUTH` only if it was refused. A request that also asks for public
//! events is not refused, so the relay answers it in two parts:
//!
//! 1. The public events come first. The challenge follows them, because nostr-sdk without a signer stops reading at a
//!    challenge. The `EOSE` is withheld for a while, because most libraries close a query when it arrives.
//! 2. After an `AUTH`, the filters are admitted again, with the client's key. A *successor*, which is a new
//!    subscription with the same id, then replaces the first. It reads only the stored events of private kinds, so that
//!    no event arrives twice.
//!
//! The hint of an `EOSE` tells whether the stored events are complete (NIP-67), and whether authenticating would reveal
//! more.

use std::{sync::Arc, time::Duration};

use esker_events_api::{Filters, Selection};
use esker_live::Subscription;
use esker_nostr::{Filter, message::Completeness};
use tokio::time::Instant;

use super::{Session, SessionState, admission::Admitted, filters, queries::PendingRead};
use crate::settings::{has, may_gain_by_auth};

/// The progress of a subscription that is answered in two parts. The end of the public events moves it down, and the
/// client's `AUTH` and then the admission of its filters move it to the right.
///
/// ```text
/// ReadingPublic ──▶ AdmittingEarly ──▶ AdmittedEarly
///       │                 │                  │
///       ▼                 ▼                  ▼
/// AwaitingAuth  ──▶   Admitting    ──▶ ReadingPrivate
/// ```
pub(super) enum TwoPartAnswer {
    /// The public events are being read, and the client has no key. These are the subscription's filters.
    ReadingPublic(Filters),
    /// The public events are being read, and the read policies are checking the filters with the client's key.
    AdmittingEarly,
    /// The public events are being read, and these filters for the successor have passed.
    AdmittedEarly(Filters),
    /// The public events were sent, and the client has no key.
    AwaitingAuth { filters: Filters, eose: PublicEose },
    /// The public events were sent, and the read policies are checking the filters.
    Admitting(PublicEose),
    /// The successor reads the private events. `needs_key` is true if yet another key would reveal more.
    ReadingPrivate { needs_key: bool, eose: PublicEose },
}

/// What has become of the `EOSE` after the public events.
#[derive(Clone, Copy)]
pub(super) enum PublicEose {
    /// This is the completeness that it will report.
    Withheld(Option<Completeness>),
    Sent,
}

impl TwoPartAnswer {
    /// Notes the client's first `AUTH`, and returns the filters to admit again. A later `AUTH` changes nothing.
    fn begin_admission(&mut self) -> Option<Filters> {
        let (filters, next) = match &*self {
            Self::ReadingPublic(filters) => (Arc::clone(filters), Self::AdmittingEarly),
            Self::AwaitingAuth { filters, eose } => (Arc::clone(filters), Self::Admitting(*eose)),
            _ => return None,
        };
        *self = next;
        Some(filters)
    }
}

/// The wait for a client's `AUTH`. A connection has only one, so an anonymous client is delayed only once.
#[derive(Clone, Copy, Default)]
pub(super) enum AuthWait {
    /// No request has needed the wait yet.
    #[default]
    Unused,
    /// Each `EOSE` that an `AUTH` could affect is withheld until this time.
    Until(Instant),
    /// The wait has run out, and no further `EOSE` is withheld for it.
    Over,
}

/// What an `EOSE` tells the client.
#[derive(Clone, Copy)]
struct Hint {
    /// True if authenticating with another key would reveal more.
    needs_key: bool,
    completeness: Option<Completeness>,
}

impl Hint {
    /// The hint for a client that has got only the public events.
    fn before_auth(completeness: Option<Completeness>) -> Self {
        Self {
            needs_key: true,
            completeness,
        }
    }
}

impl Session {
    /// Returns the first state of a new request if it is answered in two parts, because an `AUTH` would add events.
    pub(super) fn two_part_answer(&self, admitted: Admitted, filters: &Filters) -> Option<TwoPartAnswer> {
        let may_gain = filters.iter().any(may_gain_by_auth)
            && !admitted.is_for_signer
            && !self.client.has_key()
            && self.relay.node.settings().rules.auth_wait_ms > 0;
        may_gain.then(|| TwoPartAnswer::ReadingPublic(Arc::clone(filters)))
    }

    /// Handles the end of a query for stored events: sends the `EOSE`, withholds it, or starts the successor.
    pub(super) fn end_stored(&self, subscription: &Arc<Subscription>, query: &Selection) {
        let completeness = query.completeness();
        let mut state = self.lock();
        let SessionState { open, auth_wait, .. } = &mut *state;
        // Compare the pointers, because the client may have reused the id for another subscription meanwhile.
        let answer = open
            .get_mut(subscription.id())
            .filter(|open| Arc::ptr_eq(&open.subscription, subscription))
            .and_then(|open| open.two_part_answer.as_mut());
        let Some(answer) = answer else {
            drop(state);
            let hint = Hint {
                needs_key: self.needs_key(query.filters()),
                completeness,
            };
            return self.challenge_and_send_eose(subscription, hint);
        };

        let withheld = PublicEose::Withheld(completeness);
        match &*answer {
            TwoPartAnswer::ReadingPublic(filters) => {
                let filters = Arc::clone(filters);
                self.client.send_challenge(&self.outbound);
                let eose = if self.begin_auth_wait(auth_wait) {
                    withheld
                } else {
                    self.send_eose(subscription, Hint::before_auth(completeness));
                    PublicEose::Sent
                };
                *answer = TwoPartAnswer::AwaitingAuth { filters, eose };
            }
            TwoPartAnswer::AdmittingEarly => *answer = TwoPartAnswer::Admitting(withheld),
            TwoPartAnswer::AdmittedEarly(filters) => {
                let filters = Arc::clone(filters);
                self.start_successor(&mut state, subscription.id(), &filters, withheld);
            }
            &TwoPartAnswer::ReadingPrivate { needs_key, eose } => match eose {
                PublicEose::Withheld(public) => {
                    // One `EOSE` closes both parts. They stop at different times, so no single `until` continues both.
                    let is_finished = [public, completeness] == [Some(Completeness::Finish); 2];
                    let hint = Hint {
                        needs_key,
                        completeness: is_finished.then_some(Completeness::Finish),
                    };
                    self.challenge_and_send_eose(subscription, hint);
                }
                PublicEose::Sent => subscription.stored_done_without_eose(),
            },
            // No query runs between the two parts.
            TwoPartAnswer::AwaitingAuth { .. } | TwoPartAnswer::Admitting(_) => {}
        }
    }

    /// Returns `true` if the filters ask for events that another key would reveal.
    fn needs_key(&self, filters: &[Filter]) -> bool {
        let of_rooms = |filter| self.relay.node.guards_events() && self.visibility().may_gain_by_auth(filter);
        filters
            .iter()
            .any(|filter| may_gain_by_auth(filter) || of_rooms(filter))
    }

    /// Sends `EOSE`. If the request needs a key, the challenge comes first (RELAY-207, 215).
    fn challenge_and_send_eose(&self, subscription: &Subscription, hint: Hint) {
        // Without `eose_hints`, a client that has a key is not challenged again. NDK answers each challenge by
        // repeating its requests, which never ends if one of them asks for other people's private events.
        if hint.needs_key && (self.relay.node.settings().rules.eose_hints || !self.client.has_key()) {
            self.client.send_challenge(&self.outbound);
        }
        self.send_eose(subscription, hint);
    }

    /// Sends `EOSE`, with its hint if the settings enable hints. Live events follow it.
    fn send_eose(&self, subscription: &Subscription, hint: Hint) {
        if !self.relay.node.settings().rules.eose_hints {
            subscription.stored_done(None);
        } else if hint.needs_key {
            subscription.stored_done_before_auth(hint.completeness);
        } else {
            subscription.stored_done(hint.completeness);
        }
    }

    /// Begins the connection's wait if it has had none. Returns `false` if the wait is over.
    fn begin_auth_wait(&self, wait: &mut AuthWait) -> bool {
        if matches!(wait, AuthWait::Unused) {
            let millis = self.relay.node.settings().rules.auth_wait_ms;
            *wait = AuthWait::Until(Instant::now() + Duration::from_millis(millis.into()));
        }
        !matches!(wait, AuthWait::Over)
    }

    /// Sends each withheld `EOSE` if the wait for an `AUTH` has run out. Otherwise returns the end of the wait, if
    /// there is one.
    pub(super) fn expire_auth_wait(&self, state: &mut SessionState) -> Option<Instant> {
        let AuthWait::Until(end) = state.auth_wait else {
            return None;
        };
        if Instant::now() < end {
            return Some(end);
        }

        state.auth_wait = AuthWait::Over;
        for open in state.open.values_mut() {
            if let Some(TwoPartAnswer::AwaitingAuth { eose, .. }) = &mut open.two_part_answer
                && let PublicEose::Withheld(completeness) = *eose
            {
                *eose = PublicEose::Sent;
                self.send_eose(&open.subscription, Hint::before_auth(completeness));
            }
        }
        None
    }

    /// Starts the private part of each subscription after an `AUTH`. A subscription whose filters are refused with the
    /// key is closed.
    pub(super) async fn add_private_parts(&self) {
        // Begin the admission of all subscriptions first. Otherwise the wait could run out and send the `EOSE` of one,
        // while a read policy checks another.
        let mut anonymous = Vec::new();
        for open in self.lock().open.values_mut() {
            if let Some(answer) = &mut open.two_part_answer
                && let Some(filters) = answer.begin_admission()
            {
                anonymous.push((Arc::clone(&open.subscription), filters));
            }
        }

        for (subscription, filters) in anonymous {
            let mut filters = filters.to_vec();

            // `reader` restricts a filter to what the anonymous client could see. Admission sets it anew, with the key.
            for filter in &mut filters {
                filter.reader = None;
            }
            if let Err(reason) = self.admit_req(&mut filters).await {
                if self.end_subscription(&subscription) {
                    self.refuse(subscription.id(), &reason);
                }
                continue;
            }
            let settings = self.relay.node.snapshot();
            self.set_limits(&settings, self.group(&settings), &mut filters);
            self.end_admission(subscription.id(), filters.into());
        }
    }

    /// Starts the successor with the admitted filters, or keeps them until the public events are sent.
    fn end_admission(&self, id: &str, filters: Filters) {
        let mut state = self.lock();
        let answer = state
            .open
            .get_mut(id)
            .and_then(|open| open.two_part_answer.as_mut());
        // If the client has lost a right meanwhile, the subscription is gone.
        let Some(answer) = answer else { return };
        if let TwoPartAnswer::Admitting(eose) = *answer {
            self.start_successor(&mut state, id, &filters, eose);
        } else {
            *answer = TwoPartAnswer::AdmittedEarly(filters);
        }
    }

    /// Replaces a subscription with its successor, and queues the query for the private events.
    fn start_successor(&self, state: &mut SessionState, id: &str, filters: &Filters, eose: PublicEose) {
        let needs_key = self.needs_key(filters);

        // No permit limits this registration, because a subscription gets at most one successor in this way.
        let successor = Subscription::new(id, Arc::clone(&self.outbound));
        let predecessor = state.open.remove(id);
        let (mut open, ready) = self.register(successor, filters, filters::bytes(filters), predecessor, None);
        open.two_part_answer = Some(TwoPartAnswer::ReadingPrivate { needs_key, eose });

        // The successor gets the live events of the whole filters, but its query reads only the private kinds.
        let private = filters.iter().map(only_private_kinds).collect();
        state.reads.push_back(PendingRead::Query {
            subscription: Arc::clone(&open.subscription),
            query: Selection::new(private, self.page_limits(), self.relay.limits.limit_extra),
            ready,
            store_time: Duration::ZERO,
        });
        state.open.insert(id.into(), open);

        self.read_queued.notify_one();
    }
}

/// Narrows an admitted filter to the private kinds. It matches nothing if it asks for none of them.
fn only_private_kinds(filter: &Filter) -> Filter {
    let private = filter
        .reader
        .iter()
        .flat_map(|reader| reader.private_kinds.iter());
    let is_asked = |kind: &&u16| filter.kinds.as_ref().is_none_or(|kinds| has(kinds, kind));
    filter.clone().kinds(private.filter(is_asked).copied())
}

#[cfg(test)]
mod tests;
