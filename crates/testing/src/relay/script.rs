//! The limits and faults of a scripted relay. Each imitates a real relay, which is named in parentheses.

use std::{collections::HashMap, time::Duration};

/// What a scripted relay does. By default it has NIP-77 and no limits.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "the behaviours are independent")]
pub struct Script {
    /// Its answer to `NEG-OPEN`.
    pub reconciliation: Reconciliation,
    /// The time that it needs for that answer. It answers other messages meanwhile (strfry, with a large set).
    pub reconciliation_delay: Duration,
    /// The time that data takes in each direction of a connection from `dial`.
    pub delay: Duration,
    /// The most events for a filter. The newest are sent, without a hint that there are more (strfry, khatru, nostr-rs-relay).
    pub cap: Option<usize>,
    /// The cap also cuts the set behind a reconciliation (khatru on SQL).
    pub caps_sets: bool,
    /// Events of this kind match no filter with `ids`, so they are listed but cannot be fetched (strfry's private kinds).
    pub withheld_kind: Option<u16>,
    /// Refuses to reconcile more events than this (strfry).
    pub set_limit: Option<usize>,
    /// Forgets a reconciliation after this silence (khatru: 7 s).
    pub set_lifetime: Option<Duration>,
    /// Takes the oldest events for a cap, and sends them first (nostr-rs-relay on PostgreSQL, for a filter without a limit).
    pub oldest_first: bool,
    /// `since` and `until` leave out their own second (early nostr-rs-relay).
    pub excludes_edges: bool,
    /// Answers `COUNT` (strfry).
    pub counts: bool,
    /// Refuses a filter with a greater `limit`.
    pub most_limit: Option<u64>,
    /// Refuses a filter with a longer list, by a notice and an `EOSE` (khatru on SQL).
    pub most_values: Option<usize>,
    /// Refuses a filter without kinds (khatru's policy against empty filters).
    pub demands_kinds: bool,
    /// Answers only with a notice beyond this number of subscriptions (strfry, nostr-rs-relay).
    pub most_subscriptions: Option<usize>,
    /// The most bytes of a message, and what a longer one leads to.
    pub most_bytes: Option<(usize, Oversize)>,
    /// The rate of events (khatru).
    pub event_rate: Option<Rate>,
    /// The rate of `REQ`s and `NEG-OPEN`s (khatru).
    pub request_rate: Option<Rate>,
    /// Its demand for authentication.
    pub auth: Auth,
    /// The keys that may authenticate, as hexadecimal. With none, any key may.
    pub members: Vec<String>,
    /// Its answer to each event with this content, which it does not store.
    pub refusals: HashMap<String, String>,
    /// A fault at the message with this number, counted from 1 over all connections.
    pub faults: HashMap<usize, Fault>,
    /// Each message has one of these faults with a chance of one in this number.
    pub random_faults: Option<(usize, Vec<Fault>)>,
    /// The seed for the random faults.
    pub seed: u64,
    /// Hangs up after sending this many messages on a connection.
    pub lifetime: Option<usize>,
    /// Texts that it sends before each `EOSE`.
    pub nonsense: Vec<String>,
}

/// An answer to `NEG-OPEN`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reconciliation {
    /// It reconciles.
    #[default]
    Supported,
    /// A notice that it cannot parse the message (nostr-rs-relay).
    Unknown,
    /// No answer.
    Ignored,
    /// It hangs up.
    Fatal,
    /// A `NEG-ERROR` with this reason, which NIP-77 calls `NEG-ERR` (khatru, through go-nostr).
    Refused(String),
    /// The same wrong fingerprint, again and again.
    Faulty,
}

/// The answer to a message that is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Oversize {
    /// It hangs up (strfry, khatru).
    Disconnect,
    /// Only a notice (nostr-rs-relay).
    Notice,
}

/// A limit for each minute.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Rate {
    /// The number that is let through.
    pub per_minute: usize,
    /// It counts for each author, and not for all together.
    pub is_per_author: bool,
    /// Its refusal says how long to wait (nips#2498).
    pub hints: bool,
}

impl Rate {
    /// A limit for all together, without a hint.
    pub fn per_minute(per_minute: usize) -> Self {
        Self {
            per_minute,
            is_per_author: false,
            hints: false,
        }
    }
}

/// A demand for authentication (NIP-42).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Auth {
    /// It demands none.
    #[default]
    Never,
    /// It sends its challenge just before it refuses a message (khatru, strfry).
    OnRefusal,
    /// It sends its challenge at once, and silently hides gift wraps from all but their recipient (nostr-rs-relay).
    ForPrivate,
}

/// What happens instead of the answer to one message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// It hangs up.
    Disconnect,
    /// It keeps the connection, but never reads or answers again.
    Stall,
    /// It ignores the message (nostr-rs-relay under load).
    Ignore,
    /// It refuses the message with this reason.
    Refuse(String),
}
