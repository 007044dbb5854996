//! The types in the methods of [`EventStore`], for programs that call, wrap or implement the trait.

#[doc(inline)]
pub use esker_events_api::{
    Accepted, BoxFuture, Change, ChangeLog, Check, CheckReport, Clock, Cursor, Error, EventStore, Filters,
    Finding, Gap, Guard, Guarded, KindStats, LogPage, LogPosition, Observer, Observing, Options, Outcome,
    Page, PageLimits, Part, Position, Quarantine, Query, Reason, Reconcile, Refused, Rejection, Removal,
    Reporter, Stats, quarantine, turn,
};
// The rules that engines share. Older programs may import them from here.
#[doc(hidden)]
pub use esker_events_api::{
    Address, BatchFacts, Decision, Effects, Facts, FactsRequest, Progress, Selection, Targets, address,
    admission, change, check, cursor, decide, deletion, facts, keys, log, outcome, query, recent,
    reconciliation, replacement, search, selection, store, sums, vanish,
};
