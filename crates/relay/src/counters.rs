//! The relay's counters. Most only grow; those named `…_open` show the current number.

use std::{collections::BTreeMap, sync::atomic::AtomicI64};

use esker_db_api::Counter;
use parking_lot::Mutex;

use crate::warning::Warning;

/// Why an event was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(usize)]
pub enum Refusal {
    /// The event is malformed, or its id does not match its hash.
    Malformed,
    /// The signature is invalid.
    Signature,
    /// The event is too large.
    Size,
    /// The event has too many tags.
    Tags,
    /// The event's `created_at` is too far in the future.
    Future,
    /// The event's kind is never stored.
    Kind,
    /// The event is protected, or is a repost of a protected event (NIP-70).
    Protected,
    /// The event is a request to vanish that the relay could not honour (NIP-62).
    Vanish,
    /// The event had already expired when it arrived.
    Expired,
    /// The event's owner deleted it.
    Deleted,
    /// The event's owner has requested to vanish.
    Vanished,
    /// A policy added by the embedding program refused the event.
    Policy,
    /// The sender has not authenticated (NIP-42).
    Unauthenticated,
    /// The event has too little proof of work (NIP-13).
    ProofOfWork,
    /// A list, a group or an operator excludes the event's kind.
    DeniedKind,
    /// An operator has banned the event.
    DeniedEvent,
    /// The author is not allowed to write.
    DeniedAuthor,
    /// The content contains a denied word.
    DeniedWord,
    /// The event's `created_at` is too far in the past.
    Age,
    /// The event is older than its retention period.
    Retention,
    /// The sender's IP address has exceeded its rate limit.
    AddressRate,
    /// The author has exceeded their rate limit.
    AuthorRate,
    /// A plugin refused the event, or did not answer.
    Plugin,
    /// A policy refused the event, but the client is told that it was accepted.
    Hidden,
    /// The store refused the event for another reason.
    Other,
}

impl Refusal {
    /// All reasons, in the order of their declaration, which is also the order of their counters.
    pub const ALL: [Self; 25] = [
        Self::Malformed,
        Self::Signature,
        Self::Size,
        Self::Tags,
        Self::Future,
        Self::Kind,
        Self::Protected,
        Self::Vanish,
        Self::Expired,
        Self::Deleted,
        Self::Vanished,
        Self::Policy,
        Self::Unauthenticated,
        Self::ProofOfWork,
        Self::DeniedKind,
        Self::DeniedEvent,
        Self::DeniedAuthor,
        Self::DeniedWord,
        Self::Age,
        Self::Retention,
        Self::AddressRate,
        Self::AuthorRate,
        Self::Plugin,
        Self::Hidden,
        Self::Other,
    ];

    /// The name of the reason in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Signature => "signature",
            Self::Size => "size",
            Self::Tags => "tags",
            Self::Future => "future",
            Self::Kind => "kind",
            Self::Protected => "protected",
            Self::Vanish => "vanish",
            Self::Expired => "expired",
            Self::Deleted => "deleted",
            Self::Vanished => "vanished",
            Self::Policy => "policy",
            Self::Unauthenticated => "unauthenticated",
            Self::ProofOfWork => "pow",
            Self::DeniedKind => "denied_kind",
            Self::DeniedEvent => "denied_event",
            Self::DeniedAuthor => "denied_author",
            Self::DeniedWord => "denied_word",
            Self::Age => "age",
            Self::Retention => "retention",
            Self::AddressRate => "address_rate",
            Self::AuthorRate => "author_rate",
            Self::Plugin => "plugin",
            Self::Hidden => "hidden",
            Self::Other => "other",
        }
    }
}

/// The counters of one relay.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Counters {
    /// Currently open connections, both HTTP and WebSocket.
    pub connections_open: Counter,
    /// Connections that were accepted.
    pub connections: Counter,
    /// Connections refused because of the total connection limit.
    pub connections_over_total: Counter,
    /// Connections refused because of the per-address limit.
    pub connections_over_ip: Counter,
    /// Connections that the operating system could not accept, usually because it ran out of file descriptors.
    pub accept_errors: Counter,
    /// Currently open WebSocket connections.
    pub sessions_open: Counter,
    /// Messages from clients.
    pub messages: Counter,
    /// Messages that were malformed or refused as a whole.
    pub messages_refused: Counter,
    /// Connections closed because the client violated the protocol or sent an oversized message.
    pub violations: Counter,
    /// Connections closed because the client stopped reading for too long.
    pub stalled: Counter,
    /// Connections closed because they used the most memory when the memory budget was exceeded.
    pub over_memory: Counter,
    /// Connections closed because the client was idle for too long.
    pub idle: Counter,
    /// Frames sent, including pings and pongs.
    pub frames_sent: Counter,
    /// Events received.
    pub events: Counter,
    /// Events stored.
    pub events_stored: Counter,
    /// Ephemeral events accepted.
    pub events_ephemeral: Counter,
    /// Events that were already stored.
    pub events_duplicate: Counter,
    /// Events that were not stored because a newer version exists.
    pub events_replaced: Counter,
    /// Events that the store failed to insert.
    pub events_failed: Counter,
    /// The time of the last such failure, or 0 if an event was stored since.
    pub(crate) failed_at: AtomicI64,
    /// Signatures checked.
    pub verifications: Counter,
    /// Currently open subscriptions.
    pub subscriptions_open: Counter,
    /// REQs answered or being answered.
    pub queries: Counter,
    /// Pages read for REQs.
    pub pages: Counter,
    /// COUNTs answered or being answered.
    pub counts: Counter,
    /// NEG-OPENs answered or being answered.
    pub reconciliations: Counter,
    /// Queries, counts and reconciliations that failed in the store.
    pub queries_failed: Counter,
    /// Limits how often failed queries are logged.
    pub(crate) query_warning: Warning,
    /// Limits how often failed inserts are logged.
    pub(crate) insert_warning: Warning,
    /// Connections closed because the relay could not reach its store.
    pub(crate) cut_off: Counter,
    /// Limits how often clients that speak TLS to the plain port are logged.
    pub(crate) tls_warning: Warning,
    /// Events removed because they had expired.
    pub expired: Counter,
    refused: [Counter; Refusal::ALL.len()],
    /// The accepted events of each kind.
    pub(crate) by_kind: ByKind,
    /// The messages from clients.
    pub(crate) received: ByVerb,
    /// The messages to clients.
    pub(crate) sent: ByVerb,
}

/// A counter for each kind.
#[derive(Debug, Default)]
pub(crate) struct ByKind(Mutex<BTreeMap<u16, u64>>);

/// The most kinds that are counted separately. Clients could otherwise make the list as long as they like.
const KINDS_MAX: usize = 200;

impl ByKind {
    pub(crate) fn increment(&self, kind: u16) {
        let mut counts = self.0.lock();
        if counts.len() < KINDS_MAX || counts.contains_key(&kind) {
            *counts.entry(kind).or_default() += 1;
        }
    }

    pub(crate) fn get(&self) -> Vec<(u16, u64)> {
        let counts = self.0.lock();
        counts.iter().map(|(kind, count)| (*kind, *count)).collect()
    }
}

/// A counter for each first word of a message.
#[derive(Debug, Default)]
pub(crate) struct ByVerb([Counter; VERBS.len()]);

const VERBS: [&str; 14] = [
    "EVENT",
    "OK",
    "REQ",
    "EOSE",
    "CLOSE",
    "CLOSED",
    "COUNT",
    "AUTH",
    "NOTICE",
    "CHANGES",
    "NEG-OPEN",
    "NEG-MSG",
    "NEG-ERR",
    "NEG-CLOSE",
];

impl ByVerb {
    pub(crate) fn add(&self, verb: &str, messages: u64) {
        if let Some(index) = VERBS.iter().position(|known| *known == verb) {
            self.0[index].add(messages);
        }
    }

    /// The counts that are not zero.
    pub(crate) fn get(&self) -> Vec<(&'static str, u64)> {
        let counts = VERBS
            .into_iter()
            .zip(&self.0)
            .map(|(verb, count)| (verb, count.get()));
        counts.filter(|(_, count)| *count > 0).collect()
    }
}

impl Counters {
    /// Events refused for one reason.
    pub fn refused(&self, reason: Refusal) -> &Counter {
        &self.refused[reason as usize]
    }

    /// Events refused for any reason.
    pub fn refused_in_all(&self) -> u64 {
        self.refused.iter().map(Counter::get).sum()
    }
}
