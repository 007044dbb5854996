//! Remembers what `esker delete` has removed, so that no mirror brings it back (RELAY-233).
//!
//! Each deletion has a blob of its own, which never changes. So simultaneous deletions cannot overwrite each other,
//! and a copy or a restore adds the blobs that its destination lacks.

use std::{
    collections::BTreeMap,
    slice,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use esker_events_api::{Change, Clock, Error, EventStore, Reason};
use esker_live::FilterIndex;
use esker_nostr::{Canonical, Event, EventFields as _, Filter, hex};
use tokio::sync::Mutex;

use crate::{
    identity::random,
    node::{Copier, Item, Part, PartFuture, Restore, Transfer},
    settings::is_withdrawal,
};

/// The prefix of the blobs, which the time of the deletion follows. Each is a JSON list of the texts of filters.
const BLOBS: &str = "relay.deleted.";
/// The size of the blobs beyond which the oldest are forgotten.
const MAX_BYTES: usize = 4 << 20;

/// The blobs by their names, the oldest first.
type Deletions = BTreeMap<String, Vec<u8>>;

/// Filters that match deleted events.
#[derive(Debug, Default)]
pub struct DeletedEvents(Vec<Filter>);

impl DeletedEvents {
    /// Narrows the filters of a deletion, so that they match no later event. Call it before the deletion.
    pub async fn find(store: &dyn EventStore, filters: &[Filter]) -> Result<Self, Error> {
        let mut narrowed = Vec::new();
        for filter in filters {
            let is_ranked = filter.limit.is_some() || filter.search.is_some();
            let asked = if is_ranked {
                filter.clone()
            } else {
                filter.clone().limit(1)
            };
            let found = store.query([asked].into()).await?;
            let found = found.iter().map(|json| Canonical::new(json));
            narrowed.extend(match found.clone().next() {
                None => None,
                Some(_) if is_ranked => Some(Filter::default().ids(found.map(|event| event.id()))),
                Some(newest) => Some(filter.clone().until(newest.created_at())),
            });
        }
        Ok(Self(narrowed))
    }

    /// Adds the filters to those that the store has.
    pub async fn save(&self, store: &dyn EventStore) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }

        let name = format!(
            "{BLOBS}{:020}.{}",
            Clock::system().now(),
            hex::encode(&random::<8>())
        );
        let texts: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        let blob = serde_json::to_vec(&texts).expect("texts are JSON");
        add(store, [(name, blob)].into()).await.map(drop)
    }
}

async fn read(store: &dyn EventStore) -> Result<Deletions, Error> {
    let mut deletions = Deletions::new();
    let mut after = String::new();
    loop {
        let page = store.log().states_after(BLOBS.into(), after.clone()).await?;
        let Some((last, _)) = page.last() else {
            return Ok(deletions);
        };
        after.clone_from(last);
        deletions.extend(page);
    }
}

/// Adds the deletions that a store lacks, and returns their number. It forgets those beyond `MAX_BYTES`.
async fn add(store: &dyn EventStore, mut deletions: Deletions) -> Result<usize, Error> {
    let stored = read(store).await?;
    deletions.extend(stored.clone());

    let mut added = 0;
    let mut newer_bytes = 0;
    for (name, blob) in deletions.into_iter().rev() {
        let is_kept = newer_bytes < MAX_BYTES;
        newer_bytes += blob.len();
        if is_kept != stored.contains_key(&name) {
            store.log().save_state(name, is_kept.then_some(blob)).await?;
            added += usize::from(is_kept);
        }
    }
    Ok(added)
}

/// Filters, indexed by their positions.
#[derive(Default)]
struct IndexedFilters {
    filters: Vec<Filter>,
    index: FilterIndex<usize>,
}

impl IndexedFilters {
    fn new(deletions: &Deletions) -> Self {
        let texts = deletions
            .values()
            .flat_map(|blob| serde_json::from_slice::<Vec<String>>(blob).unwrap_or_default());
        let parsed = texts.flat_map(|text| Filter::parse(text.as_bytes()));
        let filters: Vec<_> = parsed.map(|filter| filter.with_indexed_tags(|_| true)).collect();

        let mut index = FilterIndex::new();
        for (position, filter) in filters.iter().enumerate() {
            index.register(slice::from_ref(filter), position);
        }
        Self { filters, index }
    }

    /// The filters that could match an event.
    fn candidates(&mut self, event: &Event) -> Vec<&Filter> {
        let mut candidates = Vec::new();
        self.index
            .for_each_candidate(event, |position| candidates.push(&self.filters[position]));
        candidates
    }
}

/// The store's filters, read again after each deletion.
#[derive(Default)]
pub(super) struct DeletedCache {
    filters: Mutex<IndexedFilters>,
    is_current: AtomicBool,
}

impl DeletedCache {
    pub(super) fn observe(&self, changes: &[Change]) {
        let is_deletion =
            |change: &Change| matches!(change, Change::Removed(removal) if removal.reason == Reason::Erased);
        if changes.iter().any(is_deletion) {
            self.is_current.store(false, SeqCst);
        }
    }

    pub(super) async fn has(&self, store: &dyn EventStore, event: &Event) -> Result<bool, Error> {
        let mut filters = self.filters.lock().await;
        if !self.is_current.swap(true, SeqCst) {
            let deletions = read(store)
                .await
                .inspect_err(|_| self.is_current.store(false, SeqCst))?;
            *filters = IndexedFilters::new(&deletions);
        }
        let candidates = filters.candidates(event);
        Ok(!is_withdrawal(event.kind()) && candidates.iter().any(|filter| filter.matches(event)))
    }
}

impl Part for DeletedEvents {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if name.starts_with(BLOBS))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self::default()))
    }

    fn carry_over<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(async {
            let added = add(&*restore.node.store, read(&*restore.previous.store).await?).await?;
            restore.count_kept("filters that keep deleted events out of mirrors", added);
            Ok(())
        })
    }
}

impl Copier for DeletedEvents {
    fn after_events<'t>(&'t mut self, Transfer { source, target, .. }: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async {
            add(&*target.store, read(&*source.store).await?).await?;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_events_api::Observing;
    use esker_events_memory::MemoryStore;
    use esker_nostr::Keys;

    use super::*;

    #[test]
    fn relay_233_an_event_is_compared_only_with_the_filters_that_could_match_it() {
        let deletion = |seed: u64| {
            let filter = Filter::default().authors([Keys::from_seed(seed).public()]);
            (
                seed.to_string(),
                serde_json::to_vec(&[filter.to_string()]).unwrap(),
            )
        };
        let mut filters = IndexedFilters::new(&(1..=100).map(deletion).collect());
        for (seed, expected) in [(7, 1), (101, 0)] {
            let event = Keys::from_seed(seed).sign(1, 0, &[vec!["t", "a"]], "");
            assert_eq!(filters.candidates(&event).len(), expected);
        }
    }

    #[tokio::test]
    async fn relay_233_the_oldest_deletions_are_forgotten() {
        let store = MemoryStore::open(esker_events_api::Options::default());
        let name = |time: u8| format!("{BLOBS}{time}");
        for (time, added) in [(2, 1), (3, 1), (3, 0), (1, 0), (4, 1)] {
            let deletion = [(name(time), vec![0; MAX_BYTES / 2])].into();
            assert_eq!(add(&store, deletion).await.unwrap(), added, "{time}");
        }
        assert!(read(&store).await.unwrap().into_keys().eq([3, 4].map(name)));
    }

    #[tokio::test]
    async fn relay_233_a_deletion_covers_its_events_and_older_matches_at_once_but_no_withdrawal() {
        let keys = Keys::from_seed(1);
        let event = |kind: u16, at: i64| keys.sign(kind, at, &[vec!["t", "a"]], "");
        let own = || Filter::default().authors([keys.public()]);
        let offered = [
            (1, 5),
            (1, 10),
            (1, 20),
            (1, 30),
            (1, 31),
            (5, 5),
            (62, 5),
            (7, 5),
        ];

        for (filter, expected) in [
            (own(), &[(1, 5), (1, 10), (1, 20), (1, 30), (7, 5)][..]),
            (own().limit(2), &[(1, 20), (1, 30)]),
            (own().kinds([7]), &[]),
        ] {
            let store: Arc<dyn EventStore> =
                Arc::new(MemoryStore::open(esker_events_api::Options::default()));
            store
                .insert_batch([10, 20, 30].map(|at| Arc::new(event(1, at))).into())
                .await;
            let cache = Arc::new(DeletedCache::default());
            let observer = Arc::clone(&cache);
            let _observing = Observing::new(&store, move |changes| observer.observe(changes));
            assert!(!cache.has(&*store, &event(1, 30)).await.unwrap());

            let deleted = DeletedEvents::find(&*store, slice::from_ref(&filter))
                .await
                .unwrap();
            deleted.save(&*store).await.unwrap();
            store.delete([filter.clone()].into()).await.unwrap();
            for (kind, at) in offered {
                let is_declined = cache.has(&*store, &event(kind, at)).await.unwrap();
                assert_eq!(
                    is_declined,
                    expected.contains(&(kind, at)),
                    "{filter}: {kind} at {at}"
                );
            }
        }
    }
}
