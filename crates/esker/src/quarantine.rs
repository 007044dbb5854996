//! The quarantine of an event store: counts and deletes the events that bans hide, and lists damaged ones.
//!
//! A store need not have a quarantine.

use esker_events_api::{
    Error, EventStore, PageLimits,
    quarantine::{Destination, Held, all_cases},
};
use esker_nostr::Filter;

/// The number of hidden events.
pub(crate) async fn count(store: &dyn EventStore) -> Result<u64, Error> {
    match store.quarantine() {
        Some(quarantine) => Ok(quarantine.cases().await?.iter().map(|case| case.events).sum()),
        None => Ok(0),
    }
}

/// Deletes the hidden events and the old versions that match a filter, or only counts them.
///
/// Filters with a `limit` or a `search` are ignored, because they select among the visible events.
pub(crate) async fn delete(
    store: &dyn EventStore,
    filters: &[Filter],
    only_count: bool,
) -> Result<u64, Error> {
    let Some(quarantine) = store.quarantine() else {
        return Ok(0);
    };

    let filters: Vec<_> = filters
        .iter()
        .filter(|filter| filter.limit.is_none() && filter.search.is_none())
        .collect();
    let is_selected = |held: &&Held| {
        held.event()
            .is_some_and(|event| filters.iter().any(|filter| filter.matches(&event)))
    };

    // Read each case page by page. Releasing an event to `Nowhere` deletes it.
    let mut deleted = 0;
    for case in all_cases(quarantine).await? {
        let mut after = 0;
        while let page @ [.., last] = &*quarantine.read(case, after, PageLimits::default()).await? {
            after = last.cursor;
            let ids: Vec<_> = page.iter().filter(is_selected).map(|held| held.id).collect();
            deleted += if only_count || ids.is_empty() {
                ids.len() as u64
            } else {
                quarantine.release(ids, Destination::Nowhere).await?
            };
        }
    }
    Ok(deleted)
}

/// The offsets of the events that are known to be damaged.
pub(crate) async fn damaged(store: &dyn EventStore) -> Result<Vec<i64>, Error> {
    let Some(quarantine) = store.quarantine() else {
        return Ok(Vec::new());
    };
    let events = quarantine.damaged().await?;
    Ok(events.into_iter().map(|(offset, _)| offset).collect())
}
