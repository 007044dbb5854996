//! The types in the methods of [`EventStore`], for programs that call, wrap or implement the trait.

#[doc(inline)]
pub use esker_events_api::{
    Accepted, BoxFuture, Change, ChangeLog, Check, CheckReport, Clock, Cursor, Detail, Error, EventStore,
    Filters, Finding, Gap, Guard, Guarded, KindStats, LogPage, LogPosition, Observer, Observing, Options,
    Outcome, Outline, Page, PageLimits, Part, Position, Quarantine, Query, Reason, Reconcile, Refused,
    Rejection, Removal, Reporter, States, Stats, log::NoPosition, quarantine, search::TooManyWords, turn,
};
// A wrapper needs the name to forward `EventStore::audiences`. The trait's methods are internal.
#[doc(no_inline)]
pub use esker_events_api::audience::Audiences;
#[doc(inline)]
pub use esker_nostr::{Canonical, DistinctAuthors};

/// The types of a reconciliation (NIP-77). See [`EventStore::reconcile`].
pub mod negentropy {
    pub use esker_nostr::negentropy::{Answer, Item, NegentropyError, Role, Set, Step, Sum};
}
