//! The types in the methods of [`EventStore`], for programs that call, wrap or implement the trait.

#[doc(inline)]
pub use esker_events_api::{
    Accepted, BoxFuture, Change, ChangeLog, Check, CheckReport, Clock, Cursor, Detail, Error, EventStore,
    Filters, Finding, Gap, Guard, Guarded, KindStats, LogPage, LogPosition, Observer, Observing, Options,
    Outcome, Outline, Page, PageLimits, Part, Position, Quarantine, Query, Reason, Reconcile, Refused,
    Rejection, Removal, Reporter, Stats, log::NoPosition, quarantine, search::TooManyWords, turn,
};
// The rules that engines share. Older programs may import them from here.
#[doc(hidden)]
pub use esker_events_api::{
    Address, BatchFacts, Decision, Effects, Facts, FactsRequest, Progress, Selection, Targets, address,
    admission, change, check, cursor, decide, deletion, facts, keys, log, outcome, query, recent,
    reconciliation, replacement, search, selection, store, sums, vanish,
};
#[doc(inline)]
pub use esker_nostr::{Canonical, DistinctAuthors};

/// The types of a reconciliation (NIP-77). See [`EventStore::reconcile`].
pub mod negentropy {
    pub use esker_nostr::negentropy::{Answer, Item, NegentropyError, Role, Set, Step, Sum};
}
