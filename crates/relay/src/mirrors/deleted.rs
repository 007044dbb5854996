//! Remembers what `esker delete` has removed, so that no mirror brings it back (RELAY-233).

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use esker_events_api::{Change, Error, EventStore, Reason};
use esker_nostr::{Canonical, Event, EventFields as _, Filter};
use tokio::sync::Mutex;

use crate::{
    node::{Copier, Item, Part, Transfer, Work},
    settings::is_withdrawal,
};

/// The name under which the store keeps the filters, as a JSON list of their texts, the newest last.
const BLOB: &str = "relay.deleted";
/// The size of those texts beyond which the oldest are forgotten.
const MAX_BYTES: usize = 4 << 20;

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

        let mut texts = read(store).await?;
        texts.extend(self.0.iter().map(ToString::to_string));
        let mut bytes = 0;
        let too_old = texts.iter().rposition(|text| {
            bytes += text.len();
            bytes > MAX_BYTES
        });
        let blob = serde_json::to_vec(&texts[too_old.unwrap_or(0)..]).expect("texts are JSON");
        store.log().save_state(BLOB.into(), Some(blob)).await
    }
}

async fn read(store: &dyn EventStore) -> Result<Vec<String>, Error> {
    let blob = store.log().state_of(BLOB.into()).await?;
    Ok(blob
        .and_then(|blob| serde_json::from_slice(&blob).ok())
        .unwrap_or_default())
}

/// The store's filters, read again after each deletion.
#[derive(Default)]
pub(super) struct DeletedCache {
    filters: Mutex<Vec<Filter>>,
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
            let texts = read(store)
                .await
                .inspect_err(|_| self.is_current.store(false, SeqCst))?;
            let parsed = texts.iter().flat_map(|text| Filter::parse(text.as_bytes()));
            *filters = parsed.map(|filter| filter.with_indexed_tags(|_| true)).collect();
        }
        Ok(!is_withdrawal(event.kind()) && filters.iter().any(|filter| filter.matches(event)))
    }
}

impl Part for DeletedEvents {
    fn owns(&self, item: Item<'_>) -> bool {
        item == Item::Blob(BLOB)
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self::default()))
    }
}

impl Copier for DeletedEvents {
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> Work<'t> {
        Box::pin(transfer.copy_blob(BLOB))
    }
}
