//! Applies deletion requests that must not gain readers (RELAY-194, 280).
//!
//! A deletion request (NIP-09) may name events of a private room, or of a closed relay. Serving it would reveal them,
//! so it is stored sealed.

use std::sync::Arc;

use esker_events_api::{
    Address, Error, EventStore, Outcome, Pager, Query, Targets,
    audience::{self, Reach, sealed},
    deletion::{blocks, may_reach},
    quarantine::{Destination, Held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use crate::ancestry::{ADDRESSES_AT_ONCE, IDS_AT_ONCE, filter_for};

/// Deletes a request's targets, and stores it sealed so that they cannot return.
pub async fn store_sealed(store: &dyn EventStore, request: &Event) -> Result<(), Error> {
    apply(store, request, &mut Vec::new()).await?;
    if let Some(sealed) = sealed_for(store, request)
        && let Outcome::Failed(reason) = store.insert(sealed).await
    {
        return Err(Error::Engine(reason.into()));
    }
    Ok(())
}

/// The sealed form of a request, unless the store could not hide it.
pub(crate) fn sealed_for(store: &dyn EventStore, request: &Event) -> Option<Arc<Event>> {
    store.audiences().and(sealed::seal(request)).map(Arc::new)
}

/// Removes the events that a request deletes from the store, and from a batch that is about to be stored.
pub(crate) async fn apply(
    store: &dyn EventStore,
    request: &Event,
    batch: &mut Vec<Arc<Event>>,
) -> Result<(), Error> {
    let targets = Targets::of(request);
    batch.retain(|event| !deletes(request, &targets, event));

    let ids = stored_targets(store, request, &targets).await?;
    for chunk in ids.chunks(IDS_AT_ONCE) {
        store
            .delete([Filter::default().ids(chunk.to_vec())].into())
            .await?;
    }

    let versions = old_versions(store, request, &targets).await?;
    if let Some(quarantine) = store.quarantine().filter(|_| !versions.is_empty()) {
        quarantine.release(versions, Destination::Nowhere).await?;
    }
    Ok(())
}

/// The ids of the old versions that a request deletes (STORE-Q06).
pub(crate) async fn old_versions(
    store: &dyn EventStore,
    request: &Event,
    targets: &Targets,
) -> Result<Vec<EventId>, Error> {
    let Some(quarantine) = store.quarantine() else {
        return Ok(Vec::new());
    };
    let versions = quarantine.versions(request.pubkey()).await?;
    let versions = versions.iter().filter_map(Held::event);
    Ok(versions
        .filter(|old| deletes(request, targets, old))
        .map(|old| old.id())
        .collect())
}

/// The ids of the stored events that a request deletes.
pub(crate) async fn stored_targets(
    store: &dyn EventStore,
    request: &Event,
    targets: &Targets,
) -> Result<Vec<EventId>, Error> {
    // The filters find the candidates, and `deletes` decides about each.
    let mut filters: Vec<Filter> = targets.addresses.iter().map(filter_for).collect();
    for ids in targets.ids.chunks(IDS_AT_ONCE) {
        filters.push(Filter::default().ids(ids.to_vec()));
    }

    let mut ids = Vec::new();
    for chunk in filters.chunks(ADDRESSES_AT_ONCE) {
        let reach = Reach::ALL.for_each(chunk);
        let read_page = |query| audience::page(store, query, Arc::clone(&reach));
        let mut pager = Pager::unbudgeted(Query::new(chunk.to_vec()));
        while let Some(page) = pager.read(read_page).await? {
            for event in page.events.into_iter().flat_map(Event::from_canonical) {
                if deletes(request, targets, &event) {
                    ids.push(event.id());
                }
            }
        }
    }
    Ok(ids)
}

/// Returns `true` if storing the request would delete the event (STORE-D01, D02).
fn deletes(request: &Event, targets: &Targets, event: &Event) -> bool {
    // A request deletes by address only the versions that are not newer than itself.
    let address = Address::of(event).filter(|_| blocks(request.created_at(), event));
    targets.name(event.id(), address.as_ref())
        // `false` means that deletion requests and requests to vanish cannot be deleted.
        && may_reach(request.pubkey(), event.owner(), event.kind(), false)
}
