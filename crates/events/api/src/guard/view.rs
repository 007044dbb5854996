//! `Guarded` wraps an event store for one reader, and hides the events that this reader may not see.
//!
//! A [`Guard`]'s state follows the store's change log, so it must catch up to a change's offset before it judges the
//! change.
//!
//! Counts, outlines and reconciliations have a fast path for a guard that hides only events of rooms: a [`SplitReader`]
//! takes the public events from the indexes, and tests only those of rooms. Where that does not suit, as for a filter
//! with a limit or a search, every matching event is read and tested.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use esker_nostr::{Canonical, Event, EventId, Filter, PublicKey, negentropy::Answer};

use super::{Guard, split_reader::SplitReader};
use crate::{
    BoxFuture, Change, ChangeLog, Check, Detail, Error, EventStore, Filters, Indexes, LogPage, LogPosition,
    Observer, Outcome, Outline, Page, PageLimits, Pager, Position, Quarantine, Query, Reconcile, Refused,
    Reporter, Stats,
    audience::{Audiences, Reach},
    count_by_pages,
    turn::Begun,
};

/// A store whose results, counts, log and observers lack the events that a guard hides. Counts and
/// reconciliations read every event that the guard may hide, because an index does not know the guard. Writes,
/// statistics and `contains` go to the store unfiltered.
pub struct Guarded {
    store: Arc<dyn EventStore>,
    guard: Arc<dyn Guard>,
    observers: Mutex<Vec<FilteredObserver>>,
}

/// An observer of a [`Guarded`] store.
struct FilteredObserver {
    original: Observer,
    /// Registered in the wrapped store. It passes the visible changes to `original`.
    wrapper: Observer,
}

impl fmt::Debug for Guarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guarded").finish_non_exhaustive()
    }
}

impl Guarded {
    /// Wraps a store. If the guard gets its state by observing the store, it must register before any observer of the
    /// wrapper, so that it knows each change before it judges that change.
    pub fn new(store: Arc<dyn EventStore>, guard: Arc<dyn Guard>) -> Self {
        Self {
            store,
            guard,
            observers: Mutex::default(),
        }
    }

    /// Answers one message of a reconciliation, which compares ranges of events by the sums of their ids. The store has
    /// precomputed sums for the public events, but each step must read the visible events of rooms.
    ///
    /// Returns `None` if the sums cannot be used for this reader, or if the reader sees more than `most` events of
    /// rooms.
    #[doc(hidden)]
    pub async fn reconcile_by_sums(&self, step: Reconcile, most: usize) -> Result<Option<Answer>, Error> {
        let has_begun = false;
        match SplitReader::new(&*self.store, &*self.guard, has_begun) {
            Some(reader) => reader.reconcile(step, most).await,
            None => Ok(None),
        }
    }

    /// Lets the guard catch up with these changes, and then removes those that it hides.
    async fn remove_hidden(&self, changes: &mut Vec<Change>) -> Result<(), Error> {
        if let Some(offset) = changes.last().and_then(Change::offset) {
            self.guard.catch_up(offset).await?;
        }
        changes.retain(|change| shows(&*self.guard, change));
        Ok(())
    }
}

/// Returns `true` if the reader may see a change. A removal without the event's JSON cannot be judged, and is shown.
fn shows(guard: &dyn Guard, change: &Change) -> bool {
    match change {
        Change::Accepted(accepted) => guard.sees(Canonical::new(accepted.event.stored())),
        Change::Removed(removal) => removal
            .event
            .as_ref()
            .is_none_or(|json| guard.sees(Canonical::new(json))),
    }
}

/// Hides what either guard hides.
struct BothGuards {
    /// The guard of the [`Guarded`] store, which also decides where the indexes are searched.
    own: Arc<dyn Guard>,
    of_caller: Arc<dyn Guard>,
}

impl Guard for BothGuards {
    fn catch_up(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.own.catch_up(offset).await?;
            self.of_caller.catch_up(offset).await
        })
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        self.own.sees(event) && self.of_caller.sees(event)
    }

    fn reach(&self, filter: &Filter) -> Reach {
        self.own.reach(filter)
    }
}

impl EventStore for Guarded {
    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        self.store.guarded_page(query, Arc::clone(&self.guard))
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        let both = BothGuards {
            own: Arc::clone(&self.guard),
            of_caller: guard,
        };
        self.store.guarded_page(query, Arc::new(both))
    }

    fn count_page(&self, query: Query) -> BoxFuture<'_, Result<(u64, Option<Query>), Error>> {
        Box::pin(async move {
            if let Some(reader) = SplitReader::of(&*self.store, &*self.guard, &query) {
                return reader.count_page(query).await;
            }
            let page = self.page(query).await?;
            Ok((page.events.len() as u64, page.next))
        })
    }

    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(count_by_pages(self, filters))
    }

    fn outline(&self, query: Query, detail: Detail) -> BoxFuture<'_, Result<Outline, Error>> {
        match SplitReader::of(&*self.store, &*self.guard, &query) {
            Some(reader) => Box::pin(reader.outline(query, detail)),
            None => Box::pin(Outline::of_page(self, query, detail)),
        }
    }

    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        Box::pin(async move {
            let mut positions = Vec::new();
            let mut pager = Pager::new(Query::new(filters));
            while positions.len() <= max
                && let Some(part) = pager.read(|query| self.outline(query, Detail::Positions)).await?
            {
                positions.extend(part.positions.into_iter().flatten());
            }

            // A snapshot has up to `max + 1` positions, so that the caller notices a result that is too large.
            positions.truncate(max.saturating_add(1));
            positions.sort_unstable();
            Ok(positions)
        })
    }

    fn reconcile(&self, step: Reconcile) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move {
            match self.reconcile_by_sums(step.clone(), usize::MAX).await? {
                Some(answer) => Ok(answer),
                // Without sums, read the position of every visible event.
                None => step.with_all_positions(self).await,
            }
        })
    }

    fn observe(&self, observer: Observer) {
        let guard = Arc::clone(&self.guard);
        let inner = Arc::clone(&observer);
        let guarded: Observer = Arc::new(move |changes| {
            let shown = changes.iter().filter(|change| shows(&*guard, change));
            let shown: Vec<_> = shown.cloned().collect();
            // A call without changes announces a database fail-over. So such a call is passed on, but a call whose
            // changes are all hidden is not.
            if !shown.is_empty() || changes.is_empty() {
                inner(&shown);
            }
        });

        self.store.observe(Arc::clone(&guarded));
        let mut observers = self.observers.lock().unwrap_or_else(PoisonError::into_inner);
        observers.push(FilteredObserver {
            original: observer,
            wrapper: guarded,
        });
    }

    fn unobserve(&self, observer: &Observer) {
        let mut observers = self.observers.lock().unwrap_or_else(PoisonError::into_inner);
        for removed in observers.extract_if(.., |entry| Arc::ptr_eq(&entry.original, observer)) {
            self.store.unobserve(&removed.wrapper);
        }
    }

    fn log(&self) -> &dyn ChangeLog {
        self
    }

    fn has_search(&self) -> bool {
        self.store.has_search()
    }

    fn readers(&self) -> usize {
        self.store.readers()
    }

    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        self.store.insert_batch(events)
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        self.store.insert_together(events)
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        self.store.contains(ids)
    }

    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.store.delete(filters)
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.store.delete_expired()
    }

    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        self.store.authors_missing_outbox()
    }

    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        self.store.stats()
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        self.store.closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.store.close()
    }

    fn is_known_duplicate(&self, event: &Event) -> bool {
        self.store.is_known_duplicate(event)
    }

    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.store.finish_removals()
    }

    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.store.check_writable()
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        self.store.check(check, report)
    }

    fn compact<'c>(
        &'c self,
        report: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        self.store.compact(report)
    }

    fn set_indexes(&self, wanted: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        self.store.set_indexes(wanted)
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.store.build_indexes()
    }

    // A turn, the quarantine and the audiences would each let the reader bypass the guard.

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        Box::pin(async { Err(Error::Engine("a guarded store has no write turns".into())) })
    }

    fn quarantine(&self) -> Option<&dyn Quarantine> {
        None
    }

    fn audiences(&self) -> Option<&dyn Audiences> {
        None
    }
}

#[deny(clippy::missing_trait_methods)]
impl ChangeLog for Guarded {
    fn changes(
        &self,
        after: Option<LogPosition>,
        limits: PageLimits,
    ) -> BoxFuture<'_, Result<LogPage, Error>> {
        Box::pin(async move {
            let mut page = self.store.log().changes(after, limits).await?;
            if let LogPage::Changes { changes, .. } = &mut page {
                self.remove_hidden(changes).await?;
            }
            Ok(page)
        })
    }

    fn accepted_at(&self, mut offsets: Vec<i64>, bytes: usize) -> BoxFuture<'_, Result<Vec<Change>, Error>> {
        Box::pin(async move {
            let mut found = Vec::new();
            let mut left = bytes.max(1);
            // The store stops once the events' JSON reaches `left` bytes. Hidden events must not count against that
            // limit, so ask again for the offsets after the last event read. An empty part drops all offsets.
            while left > 0 && !offsets.is_empty() {
                let mut part = self.store.log().accepted_at(offsets.clone(), left).await?;
                let last = part.last().and_then(Change::offset).unwrap_or(i64::MAX);
                offsets.retain(|offset| *offset > last);
                self.remove_hidden(&mut part).await?;
                left = left.saturating_sub(part.iter().map(Change::json_bytes).sum());
                found.append(&mut part);
            }
            Ok(found)
        })
    }

    fn end(&self) -> BoxFuture<'_, Result<LogPosition, Error>> {
        self.store.log().end()
    }

    fn position_of(&self, consumer: String) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        self.store.log().position_of(consumer)
    }

    fn save(&self, consumer: String, position: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        self.store.log().save(consumer, position)
    }

    fn forget(&self, consumer: String) -> BoxFuture<'_, Result<bool, Error>> {
        self.store.log().forget(consumer)
    }

    fn flushed(&self, offset: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.store.log().flushed(offset)
    }

    fn resume_after(&self, seen: LogPosition) -> BoxFuture<'_, Result<(), Error>> {
        self.store.log().resume_after(seen)
    }

    fn fork(&self, position: LogPosition) -> BoxFuture<'_, Result<Option<LogPosition>, Error>> {
        self.store.log().fork(position)
    }

    fn state_of(&self, name: String) -> BoxFuture<'_, Result<Option<Vec<u8>>, Error>> {
        self.store.log().state_of(name)
    }

    fn states_after(&self, prefix: String, after: String) -> BoxFuture<'_, Result<crate::States, Error>> {
        self.store.log().states_after(prefix, after)
    }

    fn save_state(&self, name: String, state: Option<Vec<u8>>) -> BoxFuture<'_, Result<(), Error>> {
        self.store.log().save_state(name, state)
    }
}
