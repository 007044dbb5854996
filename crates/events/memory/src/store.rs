//! [`MemoryStore`], the event store that keeps its [`Rows`] in memory behind a lock.
//!
//! A read locks the rows, and scans them. A write takes three locks, in this order:
//!
//! 1. `write_permit`, which a write turn holds across its awaits;
//! 2. `notifying`, so that the observers are called in the order of the writes;
//! 3. `rows`, which it releases before it calls the observers.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    future::ready,
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use esker_events_api::{
    Accepted, BatchFacts, BoxFuture, Change, ChangeLog, Check, Cursor, Decision, Error, EventStore,
    FactsRequest, Filters, Guard, Indexes, KindStats, Observer, Options, Outcome, Page, Position, Progress,
    Quarantine, Query, Reason, Refused, Reporter, Stats,
    admission::{is_expired, position},
    audience::{self, Audiences, Reach},
    quarantine,
    turn::Begun,
    versions::VersionRules,
};
use esker_nostr::{Event, EventFields, EventId, PublicKey, kind};
use tokio::sync::Semaphore;

use crate::rows::Rows;

/// An event store in memory. Clones of the `Arc` share it; when the last is dropped its events are gone.
pub struct MemoryStore {
    pub(crate) options: Options,
    pub(crate) version_rules: VersionRules,
    /// A random number that tells this store's change log from any other's.
    pub(crate) epoch: u64,
    /// `None` once the store is closed.
    rows: Mutex<Option<Rows>>,
    /// Locked from a change until its observers have returned, so that they are called in commit order. The
    /// rows are not locked meanwhile, so observers may read the store.
    notifying: Mutex<()>,
    observers: Mutex<Vec<Observer>>,
    /// Has one permit. A write turn holds it until it ends, and every other change while it runs.
    pub(crate) write_permit: Semaphore,
    /// Never has a permit, so acquiring one waits until the store closes the semaphore.
    close_signal: Arc<Semaphore>,
}

impl MemoryStore {
    /// An empty store.
    pub fn open(options: Options) -> Self {
        Self {
            options,
            version_rules: VersionRules::default(),
            epoch: RandomState::new().hash_one(()),
            rows: Mutex::new(Some(Rows::default())),
            notifying: Mutex::new(()),
            observers: Mutex::new(Vec::new()),
            write_permit: Semaphore::new(1),
            close_signal: Arc::new(Semaphore::new(0)),
        }
    }

    /// Runs `work` with the rows locked, or fails if the store is closed. It neither waits for a write turn nor calls
    /// observers, so `work` may change only what is not in the log, such as a consumer's position.
    pub(crate) fn with_rows<T>(&self, work: impl FnOnce(&mut Rows) -> T) -> Result<T, Error> {
        lock(&self.rows).as_mut().map(work).ok_or(Error::Closed)
    }

    /// Runs a change at once, or after the write turns that are ahead of it.
    pub(crate) fn write<'s, T: Send + 's>(
        &'s self,
        work: impl FnOnce(&mut Rows, &mut Vec<Change>) -> T + Send + 's,
    ) -> BoxFuture<'s, Result<T, Error>> {
        match self.write_permit.try_acquire() {
            Ok(_permit) => done(self.write_with_permit(work)),
            Err(_) => Box::pin(async move {
                let _permit = self.write_permit.acquire().await;
                self.write_with_permit(work)
            }),
        }
    }

    /// Runs `work`, and calls the observers with the changes that it has recorded. The caller holds
    /// `write_permit`.
    pub(crate) fn write_with_permit<T>(
        &self,
        work: impl FnOnce(&mut Rows, &mut Vec<Change>) -> T,
    ) -> Result<T, Error> {
        let _notifying = lock(&self.notifying);
        let mut changes = Vec::new();
        let result = self.with_rows(|rows| work(rows, &mut changes))?;

        if !changes.is_empty() {
            let observers = lock(&self.observers).clone();
            for observer in observers {
                observer(&changes);
            }
        }
        Ok(result)
    }

    /// Decides for each event in order whether it is stored, carries out the decision, and returns the outcomes.
    pub(crate) fn insert_all(
        &self,
        rows: &mut Rows,
        events: Vec<Arc<Event>>,
        changes: &mut Vec<Change>,
    ) -> Vec<Outcome> {
        let now = self.options.clock.now();
        let events = self.assign_in(rows, events, &audience::PendingMoves::default(), changes);
        let stored = rows.facts(&FactsRequest::of(&events));
        let mut facts = BatchFacts::new(stored, &self.options);

        let mut insert = |event| {
            // `decide` also lists the events that this one removes, but only those among the facts. A request to vanish
            // (NIP-62) removes others too, so `apply` searches all rows instead.
            let (decision, removed) = facts.decide(&event, now);
            if let Some(old) = self.version_rules.kept(&event, &decision, &removed) {
                rows.cases.put_version(Arc::clone(old));
            }
            self.apply(rows, event, decision, changes)
        };
        events.into_iter().map(&mut insert).collect()
    }

    /// Carries out the decision about an event.
    fn apply(
        &self,
        rows: &mut Rows,
        event: Arc<Event>,
        decision: Decision,
        changes: &mut Vec<Change>,
    ) -> Outcome {
        match decision {
            Decision::Refuse(outcome) => outcome,
            Decision::Broadcast => {
                changes.push(Change::Accepted(Accepted { offset: None, event }));
                Outcome::Ephemeral
            }
            Decision::Keep(effects) => {
                let removed = rows.removable(|stored| effects.removal_reason(&event, stored, &self.options));
                self.remove(rows, removed, changes);
                rows.cases.withdraw(&event, &effects, &self.options);
                let offset = Some(rows.add(event.clone()));
                changes.push(Change::Accepted(Accepted { offset, event }));
                Outcome::Stored
            }
        }
    }

    /// Removes events, and returns their number.
    pub(crate) fn remove(
        &self,
        rows: &mut Rows,
        events: impl IntoIterator<Item = (Position, Reason)>,
        changes: &mut Vec<Change>,
    ) -> u64 {
        let now = self.options.clock.now();
        let before = changes.len();
        let removals = events
            .into_iter()
            .filter_map(|(position, reason)| rows.remove(&position, reason, now));
        changes.extend(removals.map(Change::Removed));
        (changes.len() - before) as u64
    }

    /// Returns the present time if queries hide the events that have expired by then, and `None` if they show expired
    /// events (STORE-W05).
    fn expired_by(&self) -> Option<i64> {
        self.options.hide_expired.then(|| self.options.clock.now())
    }

    /// Reads one page, with the events' audiences still attached. `reach` limits each filter to public events or
    /// certain rooms, and an empty list limits nothing.
    pub(crate) fn page_of(&self, rows: &Rows, query: Query, reach: &[Reach]) -> Result<Page, Error> {
        let expired_by = self.expired_by();
        let mut progress = Progress::of(&query)?;
        // The first page fixes the newest offset of the result, so later pages do not see newer events.
        let as_of = *progress.as_of.get_or_insert(rows.last_offset());

        let mut events = Vec::new();
        let mut offsets = Vec::new();
        let mut bytes = 0;
        let next = loop {
            // Look ahead with a copy, so that the cursor stays before a row that does not fit the page.
            let mut ahead = progress.clone();
            let Some(row) = rows.next(&mut ahead, reach, expired_by) else {
                break None;
            };
            let full = events.len() >= query.limits.events || bytes >= query.limits.bytes;
            if full && !events.is_empty() {
                break Some(Query {
                    cursor: Some(Cursor::new(progress)),
                    as_of: Some(as_of),
                    ..query
                });
            }

            bytes += row.event.json().len();
            events.push(row.event.stored().clone());
            offsets.push(row.offset);
            progress = ahead;
        };

        Ok(Page {
            events,
            offsets,
            as_of,
            next,
        })
    }
}

/// The positions of the events that a query selects, `max` at most.
fn select(rows: &Rows, mut progress: Progress, expired_by: Option<i64>, max: usize) -> Vec<Position> {
    let selected = std::iter::from_fn(|| rows.next(&mut progress, &[], expired_by));
    selected.map(|row| position(&*row.event)).take(max).collect()
}

impl EventStore for MemoryStore {
    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        let count = events.len();
        let outcomes = self.write(|rows, changes| self.insert_all(rows, events, changes));
        let failed = move |closed: Error| vec![Outcome::Failed(closed.to_string()); count];
        Box::pin(async move { outcomes.await.unwrap_or_else(failed) })
    }

    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        let stored = self.write(move |rows, changes| {
            // This engine cannot roll back, so it changes a copy of the rows, as a write turn does.
            let mut new_rows = rows.clone();
            let mut new_changes = Vec::new();
            let outcomes = self.insert_all(&mut new_rows, events, &mut new_changes);
            // This fails for the first event that was not accepted. A duplicate counts as accepted.
            Refused::check(&outcomes)?;

            *rows = new_rows;
            changes.append(&mut new_changes);
            Ok(())
        });
        Box::pin(async move {
            stored
                .await
                .unwrap_or_else(|closed| Err(Refused::failed(&closed)))
        })
    }

    fn begin_turn(&self) -> BoxFuture<'_, Result<Begun<'_>, Error>> {
        Box::pin(crate::turn::begin(self))
    }

    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        done(self.with_rows(|rows| {
            let stored: HashSet<_> = rows.events().map(Event::id).collect();
            ids.iter().map(|id| stored.contains(id)).collect()
        }))
    }

    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        let page = self.with_rows(|rows| self.page_of(rows, query, &[])).flatten();
        done(page.map(audience::without_audiences))
    }

    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        done(self.with_rows(|rows| {
            select(rows, Progress::new(filters), self.expired_by(), usize::MAX).len() as u64
        }))
    }

    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        // One position more than `max` tells the caller that the result is too large.
        done(self.with_rows(|rows| {
            select(
                rows,
                Progress::new(filters),
                self.expired_by(),
                max.saturating_add(1),
            )
        }))
    }

    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        let mut progress = Progress::new(filters);
        // A filter without a condition must delete nothing.
        for (filter, remaining) in progress.filters.iter().zip(&mut progress.remaining) {
            if !Query::may_delete(filter) {
                *remaining = 0;
            }
        }

        self.write(move |rows, changes| {
            // `None` includes the expired events that queries hide.
            let selected = select(rows, progress, None, usize::MAX);
            let erased = selected.into_iter().map(|position| (position, Reason::Erased));
            self.remove(rows, erased, changes)
        })
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        let now = self.options.clock.now();
        self.write(move |rows, changes| {
            let is_expired = |event: &Event| is_expired(event.expiration(), now);
            let expired = rows.removable(|event| is_expired(event).then_some(Reason::Expired));
            // This periodic call also drops old removals from the change log.
            rows.forget_removals(self.options.forgets_before(now));
            self.remove(rows, expired, changes)
        })
    }

    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        done(self.with_rows(|rows| {
            let authors = |test: fn(u16) -> bool| -> BTreeSet<_> {
                rows.events()
                    .filter(|event| test(event.kind()))
                    .map(Event::pubkey)
                    .collect()
            };
            // An author's outbox is their relay list (NIP-65). A gift wrap has a throwaway author, who does not count.
            let with_outbox = authors(|kind| kind == kind::RELAY_LIST);
            authors(|kind| kind != kind::GIFT_WRAP)
                .difference(&with_outbox)
                .copied()
                .collect()
        }))
    }

    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        done(self.with_rows(|rows| {
            let mut kinds = BTreeMap::new();
            for event in rows.events() {
                let kind = event.kind();
                let share = kinds.entry(kind).or_insert(KindStats {
                    kind,
                    events: 0,
                    json_bytes: 0,
                });
                share.events += 1;
                share.json_bytes += event.stored().len() as u64;
            }
            Stats {
                events: kinds.values().map(|share| share.events).sum(),
                json_bytes: kinds.values().map(|share| share.json_bytes).sum(),
                disk_bytes: 0,
                kinds: kinds.into_values().collect(),
                oldest: rows.events().map(Event::created_at).min(),
                newest: rows.events().map(Event::created_at).max(),
            }
        }))
    }

    fn check<'c>(&'c self, check: Check, report: Reporter<'c>) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(quarantine::check(self, check, report))
    }

    fn observe(&self, observer: Observer) {
        lock(&self.observers).push(observer);
    }

    fn unobserve(&self, observer: &Observer) {
        lock(&self.observers).retain(|other| !Arc::ptr_eq(other, observer));
    }

    fn quarantine(&self) -> Option<&dyn Quarantine> {
        Some(self)
    }

    fn audiences(&self) -> Option<&dyn Audiences> {
        Some(self)
    }

    fn log(&self) -> &dyn ChangeLog {
        self
    }

    fn closed(&self) -> BoxFuture<'static, ()> {
        let signal = Arc::clone(&self.close_signal);
        Box::pin(async move { drop(signal.acquire().await) })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        let _notifying = lock(&self.notifying);
        *lock(&self.rows) = None;
        self.close_signal.close();
        done(())
    }

    fn guarded_page(&self, query: Query, guard: Arc<dyn Guard>) -> BoxFuture<'_, Result<Page, Error>> {
        Box::pin(Page::guarded(self, query, guard))
    }

    fn has_search(&self) -> bool {
        false
    }

    fn is_known_duplicate(&self, _: &Event) -> bool {
        false
    }

    fn readers(&self) -> usize {
        std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
    }

    /// A request to vanish removes its events at once.
    fn finish_removals(&self) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }

    fn check_writable(&self) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }

    fn compact<'c>(
        &'c self,
        _: &'c mut (dyn FnMut(u64, u64) + Send),
    ) -> BoxFuture<'c, Result<(u64, u64), Error>> {
        done(Ok((0, 0)))
    }

    /// This engine scans all events, and needs no index.
    fn set_indexes(&self, _: Indexes) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }

    fn build_indexes(&self) -> BoxFuture<'_, Result<(), Error>> {
        done(Ok(()))
    }
}

/// Wraps a result. The work is done when the method is called, so a dropped future undoes nothing.
pub(crate) fn done<'a, T: Send + 'a>(result: T) -> BoxFuture<'a, T> {
    Box::pin(ready(result))
}

/// Locks a mutex. After a panic in an observer the rows are whole, because they were changed before it was
/// called.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
