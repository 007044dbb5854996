//! Keeps requests to vanish in force when they move to another store (RELAY-152).
//!
//! A store honours a request that names its relay's URL. A command may not know that URL, or the URL may have
//! changed, so the decision is taken from the store that the request comes from.
//!
//! A store lists the requests that are in force by their offsets. Offsets differ between stores, so requests are
//! matched by id.

use std::collections::HashSet;

use esker_events_api::{Error, Pager, Query};
use esker_nostr::{Canonical, Event, EventFields as _, Filter, TagCondition, kind};

use super::vanish::stored_after;
use crate::node::{Node, Vanished};

/// Makes the target honour each of its requests that the source honours. Returns the authors for whom that is
/// new.
pub(super) async fn carry_over(source: &Node, target: &Node) -> Result<Vanished, Error> {
    let mut vanished = Vanished::new();
    let Some((from, to)) = source.store.quarantine().zip(target.store.quarantine()) else {
        return Ok(vanished);
    };
    let in_source: HashSet<_> = from.honoured_requests().await?.into_iter().collect();
    if in_source.is_empty() {
        return Ok(vanished);
    }

    let in_target: HashSet<_> = to.honoured_requests().await?.into_iter().collect();
    let wanted: HashSet<_> = stored_after(source, 0)
        .await?
        .into_iter()
        .filter(|(offset, _)| in_source.contains(offset))
        .map(|(_, request)| request.id())
        .collect();

    for (offset, request) in stored_after(target, 0).await? {
        if wanted.contains(&request.id()) && !in_target.contains(&offset) {
            // The events are deleted first, so that the next call finishes an interrupted one.
            delete_covered(target, &request).await?;
            to.honour_request(offset, request.pubkey(), request.created_at())
                .await?;

            let until = vanished.entry(request.pubkey()).or_insert(i64::MIN);
            *until = request.created_at().max(*until);
        }
    }
    Ok(vanished)
}

/// Returns the authors whose requests are in force in a store, each with the time of their newest request.
pub(super) async fn authors(node: &Node) -> Result<Vanished, Error> {
    let mut vanished = Vanished::new();
    let Some(quarantine) = node.store.quarantine() else {
        return Ok(vanished);
    };

    let honoured: HashSet<_> = quarantine.honoured_requests().await?.into_iter().collect();
    for (offset, request) in stored_after(node, 0).await? {
        if honoured.contains(&offset) {
            let until = vanished.entry(request.pubkey()).or_insert(i64::MIN);
            *until = request.created_at().max(*until);
        }
    }
    Ok(vanished)
}

/// Deletes the events that a request to vanish covers (STORE-D07).
///
/// Those are the events up to the request's date that its author owns. The request itself stays.
async fn delete_covered(node: &Node, request: &Event) -> Result<(), Error> {
    let owner = request.pubkey();
    let earlier = Filter {
        until: Some(request.created_at()),
        ..Filter::default()
    };
    let mut wraps = earlier.clone().kinds([kind::GIFT_WRAP]);
    wraps.tags.push(TagCondition {
        name: 'p',
        values: [owner.to_string().into_boxed_str()].into_iter().collect(),
    });

    let mut pager = Pager::new(Query::new([earlier.authors([owner]), wraps]));
    while let Some(page) = pager.page(&*node.store).await? {
        let events = page.events.iter().map(|json| Canonical::new(json));
        let ids: Vec<_> = events
            .filter(|event| event.owner() == owner && event.id() != request.id())
            .map(|event| event.id())
            .collect();
        if !ids.is_empty() {
            node.store.delete([Filter::default().ids(ids)].into()).await?;
        }
    }
    Ok(())
}
