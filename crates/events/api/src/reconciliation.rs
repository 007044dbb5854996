//! Reconciliation of all events with another store (NIP-77).
//!
//! Two stores exchange messages with fingerprints of ranges of events, until they know which events differ. A *step*
//! answers one message, and [`Reconcile`] describes it. Engines use its methods to build the step's [`Set`].
//!
//! A set begins with the stored [sums](crate::sums), and loads the items of a span only when the next message needs
//! them. A step that leaves out both [`PRIVATE`] kinds subtracts each span's private sum.

use esker_nostr::{
    Filter, Reader, SortedList,
    negentropy::{Answer, Item, NegentropyError, Role, Set, Step, Sum},
};

use crate::{
    Error, EventStore,
    sums::{PRIVATE, SpanEvents, SpanSum},
};

/// A step of a reconciliation that covers all events, or those of a range of time (STORE-N02).
///
/// The store remembers nothing between two steps, so each sees the events of its own moment. An event that is stored or removed
/// during the reconciliation may be missed, and is found by the next one.
#[derive(Debug, Clone)]
pub struct Reconcile {
    /// The earliest `created_at` that is included, or `None` for no bound.
    pub since: Option<i64>,
    /// The latest `created_at` that is included, or `None` for no bound.
    pub until: Option<i64>,
    /// Whether this store began the reconciliation or answers it.
    pub role: Role,
    /// The message of the other side. Without one, this store begins.
    pub message: Option<Vec<u8>>,
    /// Events of these kinds are left out.
    pub without: SortedList<u16>,
    /// The most bytes of the next message, at least [`MESSAGE_MIN`](esker_nostr::negentropy::MESSAGE_MIN).
    pub max: usize,
}

impl Reconcile {
    /// The time range of a filter, if it has no other condition.
    pub fn time_range(filter: &Filter) -> Option<(Option<i64>, Option<i64>)> {
        let range = Filter {
            since: filter.since,
            until: filter.until,
            ..Filter::default()
        };
        (*filter == range).then_some((filter.since, filter.until))
    }

    /// True if the step includes any [`PRIVATE`] kind. Otherwise each span's private sum is subtracted.
    fn has_private(&self) -> bool {
        !PRIVATE.iter().all(|kind| self.without.contains(kind))
    }

    /// The sum of a span, without its private events if this step leaves out all private kinds.
    pub fn sum(&self, span: &SpanSum) -> Sum {
        if self.has_private() {
            span.all
        } else {
            span.all - span.private
        }
    }

    /// The items of a span, for the same events that `sum` covers.
    pub fn items(&self, span: SpanEvents) -> Vec<Item> {
        let mut items = span.all;
        let mut private = span.private;
        if !self.has_private() {
            private.sort_unstable();
            items.retain(|item| private.binary_search(item).is_err());
        }
        items
    }

    /// Returns `true` if `sum` and `items` include the events of this kind. They can leave out only the private kinds,
    /// and only together. So if this is true for a kind in `without`, the caller must hide its events from the set.
    pub fn counts(&self, kind: u16) -> bool {
        self.has_private() || !PRIVATE.contains(&kind)
    }

    /// Computes this store's next message from `set`, or returns the spans that must be loaded first.
    pub fn step(&self, set: &Set) -> Result<Step, NegentropyError> {
        match &self.message {
            None => Ok(set.begin(self.max)),
            Some(message) => set.answer(self.role, message, self.max),
        }
    }

    /// The answer of a store that keeps no sums: it reads the position of every event.
    pub(crate) async fn with_all_positions(
        &self,
        store: &(impl EventStore + ?Sized),
    ) -> Result<Answer, Error> {
        let positions = store.snapshot([self.filter()].into(), usize::MAX).await?;
        let items = positions.iter().map(|position| Item {
            time: position.created_at,
            id: position.id,
        });
        self.with_items(items.collect())
    }

    /// The answer for a set that consists of exactly these items.
    pub(crate) fn with_items(&self, items: Vec<Item>) -> Result<Answer, Error> {
        match self.step(&Set::of_items(items))? {
            Step::Done(answer) => Ok(answer),
            Step::Load(_) => unreachable!("every item of the set is loaded"),
        }
    }

    /// The filter for the events that this step covers.
    pub(crate) fn filter(&self) -> Filter {
        Filter {
            since: self.since,
            until: self.until,
            // A filter has no list of excluded kinds. But its `reader` hides the events of `private_kinds` from all
            // except their parties, so a reader without keys excludes the kinds in `without`.
            reader: Some(Reader {
                private_kinds: self.without.clone(),
                keys: SortedList::default(),
            }),
            ..Filter::default()
        }
    }
}
