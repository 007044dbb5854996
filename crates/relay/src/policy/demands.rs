//! Demands on an event or its sender: a key, proof of work, a recent time, a pause (RELAY-26).

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use esker_nostr::{EventFields, PublicKey, SortedList};
use parking_lot::Mutex;

use super::{Answer, OfferedEvent, Policy, Stage};
use crate::{counters::Refusal, groups::Groups};

/// The relay's requirements, which are advertised to clients in the information document (NIP-11).
#[derive(Debug, Clone, Default)]
pub struct Demands {
    /// Clients must authenticate before they can read events (NIP-42).
    pub auth_to_read: bool,
    /// Clients must authenticate before they can publish events (NIP-42).
    pub auth_to_write: bool,
    /// How many events each author may send per minute. 0 means no limit. A group can override this.
    pub events_per_minute: u32,
    /// The proof of work required of each event, in bits (NIP-13).
    pub pow_bits: u32,
    /// The kinds that filters may request. Empty allows all kinds; otherwise, every filter must list its kinds.
    pub read_kinds: SortedList<u16>,
    /// Each filter must name ids, authors or a tag, so that nobody can read everything.
    pub read_by_address: bool,
}

impl Demands {
    /// The policies that check them.
    pub(super) fn policies(&self) -> impl Iterator<Item = Arc<dyn Policy>> + use<> {
        let authenticated = self.auth_to_write.then(|| Arc::new(Authenticated) as _);
        let proof = (self.pow_bits > 0).then(|| Arc::new(ProofOfWork(self.pow_bits)) as _);
        authenticated.into_iter().chain(proof)
    }
}

/// Refuses events whose content contains any of these words. Only whole words match: there must be no letter or
/// digit directly before or after the match.
#[derive(Debug)]
pub struct NoWords(Vec<String>);

impl NoWords {
    /// Creates the policy. Entries may be phrases, and matching is case-insensitive.
    pub fn new(words: impl IntoIterator<Item = String>) -> Self {
        Self(words.into_iter().map(|word| word.to_lowercase()).collect())
    }
}

impl Policy for NoWords {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let content = offered.event.content().to_lowercase();
        let is_apart = |word: &str, at: usize| {
            let (before, after) = (&content[..at], &content[at + word.len()..]);
            let joins = |next: Option<char>| next.is_some_and(char::is_alphanumeric);
            !joins(before.chars().next_back()) && !joins(after.chars().next())
        };
        let has = |word: &&String| {
            content
                .match_indices(word.as_str())
                .any(|(at, _)| is_apart(word, at))
        };
        if let Some(word) = self.0.iter().find(has) {
            return Answer::refuse(
                Refusal::DeniedWord,
                format!("blocked: this relay does not accept events that contain `{word}`"),
            );
        }
        Answer::ACCEPT
    }
}

/// Takes events only from clients that have authenticated a key (NIP-42).
#[derive(Debug)]
struct Authenticated;

impl Policy for Authenticated {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        if offered.client.is_none_or(|client| !client.keys().is_empty()) {
            return Answer::ACCEPT;
        }
        Answer::refuse(
            Refusal::Unauthenticated,
            "auth-required: this relay accepts events only from authenticated clients (NIP-42)",
        )
    }
}

/// Takes only events whose id begins with this many zero bits (NIP-13).
#[derive(Debug)]
pub(super) struct ProofOfWork(pub(super) u32);

impl Policy for ProofOfWork {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let least = self.0;
        let id = offered.event.id().0;
        let zeros = id.iter().position(|byte| *byte != 0).unwrap_or(id.len());
        let bits = 8 * u32::try_from(zeros).unwrap_or_default()
            + id.get(zeros).map_or(0, |byte| byte.leading_zeros());
        if bits >= least {
            return Answer::ACCEPT;
        }
        Answer::refuse(
            Refusal::ProofOfWork,
            format!("pow: difficulty {bits} is less than the required {least} (NIP-13)"),
        )
    }
}

/// Refuses events whose `created_at` is more than this many seconds in the past. Gift wraps are exempt, because
/// their timestamps are randomised, and so are events from other relays.
#[derive(Debug)]
pub struct MaxAge(pub i64);

impl Policy for MaxAge {
    fn stage(&self) -> Stage {
        Stage::BeforeSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let (max, event) = (self.0, offered.event);
        if offered.client.is_none()
            || event.created_at() >= offered.now.saturating_sub(max)
            || event.kind() == esker_nostr::kind::GIFT_WRAP
        {
            return Answer::ACCEPT;
        }
        let age = offered.now.saturating_sub(event.created_at());
        Answer::refuse(
            Refusal::Age,
            format!("invalid: created_at may be at most {max} seconds in the past, but it is {age}"),
        )
    }
}

/// Limits the number of events per minute from each sender. After a pause, the whole allowance can be used in one
/// burst.
#[derive(Debug)]
pub struct Rate {
    /// Addresses are counted before the signature check, authors after it.
    stage: Stage,
    per_minute: u32,
    /// The groups of authors with limits of their own.
    groups: Arc<Groups>,
    senders: Mutex<Senders>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Sender {
    Address(IpAddr),
    Author(PublicKey),
}

/// The events of each sender that are not forgiven yet, in sixtieths of an event, and the time at which they were counted.
#[derive(Debug, Default)]
struct Senders {
    used: HashMap<Sender, (i64, i64)>,
    /// The number at which those with nothing to forgive are forgotten, if it is more than [`SENDERS`].
    full_at: usize,
}

const SENDERS: usize = 10_000;

impl Rate {
    /// Creates a rate limit per IP address. Forged events count against it too.
    pub fn per_address(events_per_minute: u32) -> Self {
        Self::new(Stage::BeforeSignature, events_per_minute, Arc::default())
    }

    /// For each author. Groups have limits of their own.
    pub(super) fn per_author(events_per_minute: u32, groups: &Arc<Groups>) -> Self {
        Self::new(Stage::AfterSignature, events_per_minute, Arc::clone(groups))
    }

    fn new(stage: Stage, per_minute: u32, groups: Arc<Groups>) -> Self {
        Self {
            stage,
            per_minute,
            groups,
            senders: Mutex::default(),
        }
    }
}

impl Policy for Rate {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        // Another relay sends what others have written for years.
        let Some(client) = offered.client else {
            return Answer::ACCEPT;
        };
        let (mut max, now) = (self.per_minute, offered.now);
        let (sender, name, reason) = match self.stage {
            Stage::BeforeSignature => (
                Sender::Address(client.address()),
                "your IP address",
                Refusal::AddressRate,
            ),
            Stage::AfterSignature => {
                let author = offered.event.pubkey();
                let own = self.groups.of(&[author], |group| group.events_per_minute);
                max = own.flatten().unwrap_or(max);
                (Sender::Author(author), "an author", Refusal::AuthorRate)
            }
        };
        if max == 0 {
            return Answer::ACCEPT;
        }
        let max = i64::from(max);
        // Each second forgives a sixtieth of what a minute allows.
        let left = |(used, at): (i64, i64)| used.saturating_sub((now - at).max(0).saturating_mul(max)).max(0);
        let mut senders = self.senders.lock();
        let Senders { used, full_at } = &mut *senders;
        if used.len() >= SENDERS.max(*full_at) {
            used.retain(|_, used| left(*used) > 0);
            // So the time for this does not grow with the number of new senders.
            *full_at = 2 * used.len();
        }
        let so_far = used.get(&sender).copied().map_or(0, left);
        if so_far + 60 > 60 * max {
            return Answer::refuse(
                reason,
                format!("rate-limited: limit exceeded: {name} may send {max} events per minute"),
            );
        }
        used.insert(sender, (so_far + 60, now));
        Answer::ACCEPT
    }
}
