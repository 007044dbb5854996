//! Completes the restore of a backup, and merges the events of another copy of the store (RELAY-104, 105).
//!
//! Both operations compare the two stores of a [`Restore`]. They change `node`, and only read the other store.
//!
//! - [`carry_over`] follows a restore. The other store is the one that the backup has replaced. Its bans, removals and
//!   withdrawals are repeated, so that a restore brings back nothing that was taken away. Its other events are only
//!   counted as lost.
//! - `merging.rs` adds the events of another store, and `missing_events.rs` finds the events for both.

mod merging;
mod missing_events;

use std::{collections::HashSet, sync::Arc};

use esker_events_api::Outcome;
use esker_nostr::{Event, EventFields as _, EventId};

pub use self::merging::Merged;
pub(crate) use self::merging::merge;
use self::missing_events::MissingEvents;
use super::{settings, vanish_requests};
use crate::{
    node::{Carried, Node, Restore},
    services::{ServiceError, moderation::Moderation},
    settings::{Record, Target, is_withdrawal},
};

type Result<T = ()> = std::result::Result<T, ServiceError>;

fn ids(events: &[Arc<Event>]) -> Vec<EventId> {
    events.iter().map(|event| event.id()).collect()
}

/// Stores events in the destination, and returns those that it has accepted.
///
/// Hooks turn new events into jobs, and must skip these old ones. So `announce_restoring` first records their ids.
/// After its last call of this function, the caller must mark the end of the old events with `finish_restoring`.
async fn store_again(node: &Node, mut events: Vec<Arc<Event>>) -> Result<Vec<Arc<Event>>> {
    if events.is_empty() {
        return Ok(events);
    }

    node.announce_restoring(&ids(&events)).await?;
    let marked: Vec<_> = events
        .iter()
        .map(|event| node.mark_reply(Arc::clone(event)))
        .collect();
    let outcomes = node.store.insert_batch(marked).await;

    if let Some(Outcome::Failed(reason)) = outcomes
        .iter()
        .find(|outcome| matches!(outcome, Outcome::Failed(_)))
    {
        return Err(format!("cannot store an event: {reason}").into());
    }

    let mut outcomes = outcomes.into_iter();
    events.retain(|_| outcomes.next() == Some(Outcome::Stored));
    Ok(events)
}

/// The first step of both operations. It collects the later records and bans, and lets each part report the later
/// grants. With `takes_grants`, the parts also repeat those grants in the destination.
///
/// `has_state` is false if the state of `previous` is unreadable or belongs to another relay. That state is then
/// ignored.
async fn begin(previous: Arc<Node>, node: Arc<Node>, has_state: bool, takes_grants: bool) -> Result<Restore> {
    let later = if has_state {
        settings::later_records(&previous, &node).await?
    } else {
        Vec::new()
    };

    let other_settings = previous.snapshot();
    // Only a banned target has a case.
    let mut later_bans = HashSet::new();
    for record in &later {
        if let Record::Change { change, .. } = record {
            later_bans
                .extend(Target::of(change).filter(|target| other_settings.stored.case_of(*target).is_some()));
        }
    }

    let restore = Restore {
        later,
        later_bans,
        vanished: vanish_requests::authors(&node).await?,
        // An unreadable record may have revoked any of the grants, so none is repeated then.
        takes_grants: takes_grants && other_settings.stored.unreadable.is_empty(),
        previous,
        node,
        carried: parking_lot::Mutex::default(),
    };

    if has_state {
        for part in &restore.node.extensions.parts {
            part.carry_grants(&restore).await?;
        }
    }
    Ok(restore)
}

/// Lets each part sign the events that describe its state to clients, such as lists of members, after a restore or a
/// merge. `went_back` is true if the store was restored to an earlier state.
///
/// It does nothing if the relay has no key, or if a record of its settings is unreadable.
pub(crate) async fn republish(node: &Node, went_back: bool) -> Result {
    let settings = node.snapshot();
    if settings.own_key.is_some() && settings.stored.unreadable.is_empty() {
        for part in &node.extensions.parts {
            part.republish(node, went_back).await?;
        }
    }
    Ok(())
}

/// Repeats the restrictions and withdrawals of the `previous` store in a restored one, and reports what is kept and
/// lost. With `takes_grants`, it repeats the later grants too.
///
/// Without `has_state`, the previous store's settings cannot be read. Only its deletion requests and requests
/// to vanish are then repeated.
pub(crate) async fn carry_over(
    previous: Arc<Node>,
    node: Arc<Node>,
    has_state: bool,
    takes_grants: bool,
) -> Result<Carried> {
    let restore = begin(previous, node, has_state, takes_grants).await?;
    let previous = &*restore.previous;
    let node = &*restore.node;

    for part in node.extensions.parts.iter().filter(|_| has_state) {
        part.carry_over(&restore).await?;
    }
    restore.count_damaged(
        "unreadable settings, with their bans and withdrawn rights",
        usize::from(!has_state),
    );

    // Of the missing events, store the withdrawals, and count the others as lost. This follows the parts' work, because
    // a request to vanish must also remove the events about its author that the parts have just signed.
    let mut missing = MissingEvents::new(previous, node);
    // The events that the relay has signed follow from its state, so they do not count as lost.
    let own = previous.settings().own_key;
    while let Some(mut events) = missing.next().await? {
        events.retain(|event| Some(event.pubkey()) != own);
        let requests = events
            .extract_if(.., |event| is_withdrawal(event.kind()))
            .collect();
        let requests = store_again(node, requests).await?;

        // The store deletes the events of a vanished author. The parts remove the rest, such as memberships.
        let vanished = node.vanished_by(requests.iter().map(|request| &**request));
        for part in node.extensions.parts.iter().filter(|_| !vanished.is_empty()) {
            part.forget(node, &vanished).await?;
        }

        let deletions = requests
            .iter()
            .filter(|request| request.kind() == esker_nostr::kind::DELETION)
            .count();
        restore.count_kept("deletion requests", deletions);
        restore.count_kept("requests to vanish", requests.len() - deletions);
        restore.count_lost("events", events.len());
    }

    // Finishes the remaining work, including the deletions and bans that a running relay would do in the
    // background.
    honour_requests(previous, node).await?;
    node.finish_restoring().await?;
    node.store.finish_removals().await?;
    Moderation::new(node).carry_out_pending().await?;
    restore.count_damaged(
        "damaged events",
        previous.damaged_events().await?.len() + missing.unreadable,
    );
    Ok(restore.carried.into_inner())
}

/// Carries out the requests to vanish that are in force in the source, but not in `node`.
///
/// Storing such a request is not always enough. A store honours it only if it names the relay's URL, and the command
/// that runs the restore may not know that URL. So the source's decision is adopted.
async fn honour_requests(source: &Node, node: &Node) -> Result {
    let vanished = vanish_requests::carry_over(source, node).await?;
    for part in node.extensions.parts.iter().filter(|_| !vanished.is_empty()) {
        part.forget(node, &vanished).await?;
    }
    Ok(())
}
