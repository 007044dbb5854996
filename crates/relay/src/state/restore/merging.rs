//! Adds the events of another store, usually a backup, that this store lacks (RELAY-105).
//!
//! A merge leaves out every event that is withdrawn, banned or too old for the destination, or that more people could
//! read there than in the source.

use std::sync::Arc;

use esker_events_api::audience::held::settle;
use esker_events_sync::store_sealed;
use esker_nostr::{Event, EventFields as _};

use super::{Result, begin, honour_requests, missing_events::MissingEvents, republish, store_again};
use crate::{
    node::{Carried, Node},
    settings::{AccessLimit, RetentionDecision, Target, is_withdrawal},
    state::{AccessRule, access::merge_access},
};

/// The result of a merge.
#[derive(Debug, Default, Clone, serde::Serialize)]
#[non_exhaustive]
pub struct Merged {
    /// The events that have come back.
    pub merged: u64,
    /// The missing events that were left out because they are withdrawn, banned, outdated or part of the
    /// relay's state.
    pub left_out: u64,
    /// The missing events that were left out because more people could read them here than in the source.
    pub withheld: u64,
    /// A limit of the source for whose lack events were withheld.
    #[serde(skip)]
    pub lacking_limit: Option<AccessLimit>,
    /// The events of the source that cannot be read.
    pub damaged: u64,
    /// The part of `left_out` that today's retention rules do not keep.
    #[serde(skip)]
    pub outdated: u64,
    /// The events of the source that are in this store's quarantine.
    #[serde(skip)]
    pub quarantined: u64,
    /// True if the store has a deleted room that can be brought back.
    #[serde(skip)]
    pub has_undoable_rooms: bool,
    /// The number of held replies, which wait for a missing parent, after the merge.
    #[serde(skip)]
    pub held: u64,
    /// The report about files, rooms and later members.
    #[serde(skip)]
    pub state: Carried,
    /// The source's restrictions of access that the destination does not apply.
    #[serde(skip)]
    pub missing_access: Vec<AccessRule>,
}

/// Fails if a record of the settings is unreadable, since a merge could then bring back banned events.
fn ensure_readable(node: &Node) -> Result {
    if node.settings().stored.unreadable.is_empty() {
        return Ok(());
    }
    Err("a record of the settings cannot be read, so a ban may be missing; run `esker check` first".into())
}

/// Adds the events of `source` that `node` lacks. Both nodes must have loaded their state.
///
/// If the source is another relay's store (`is_same_relay` is false), it contributes only events. With `takes_grants`,
/// the later grants of the same relay are repeated.
pub(crate) async fn merge(
    source: Arc<Node>,
    node: Arc<Node>,
    is_same_relay: bool,
    takes_grants: bool,
) -> Result<Merged> {
    ensure_readable(&node)?;
    let restore = begin(source, node, is_same_relay, takes_grants).await?;
    let source = &*restore.previous;
    let node = &*restore.node;
    let mut merged = Merged {
        // This also records in the destination that it is expected to apply the source's restrictions.
        missing_access: merge_access(source, node).await?,
        ..Merged::default()
    };

    let other_settings = source.snapshot();
    // An event that the source has banned comes back only if the destination has lifted that ban, which only a copy of
    // the same relay can have done.
    let stays_banned = |event: &Event| {
        other_settings.ban_hiding(event).is_some()
            && (!is_same_relay
                || restore.bans(Target::Author(event.pubkey()))
                || restore.bans(Target::Event(event.id())))
    };

    let mut missing = MissingEvents::new(source, node);
    while let Some(mut events) = missing.next().await? {
        // An operator may ban somebody meanwhile.
        node.refresh().await?;
        ensure_readable(node)?;

        let settings = node.snapshot();
        let now = node.clock.now();
        let found = events.len();
        events.retain(|event| {
            let author = event.pubkey();
            // The source relay's own events stay out, and so do banned events and those that a part refuses. A
            // banned author's deletion requests and requests to vanish are still taken.
            let is_welcome = Some(author) != other_settings.own_key
                && !stays_banned(event)
                && (is_withdrawal(event.kind()) || !settings.is_banned(&author))
                && node.extensions.parts.iter().all(|part| part.admits(event));
            let decision = settings.retention(&**event, event.owner(), now);
            merged.outdated +=
                u64::from(is_welcome && matches!(decision, RetentionDecision::Outdated { .. }));
            is_welcome && decision == RetentionDecision::Kept
        });

        let is_exposed = |event: &mut Arc<Event>| {
            let mut parts = node.extensions.parts.iter();
            event.kind() != esker_nostr::kind::VANISH
                && !esker_events_api::audience::sealed::is_sealed(event)
                && parts.any(|part| part.exposes(source, node, event))
        };
        let withheld: Vec<_> = events.extract_if(.., is_exposed).collect();
        let limits = |event: &Arc<Event>| {
            settings.first_lacking(event.kind(), other_settings.portable_limits_on(event.kind()))
        };
        merged.lacking_limit = merged.lacking_limit.or(withheld.iter().find_map(limits));

        let stored = store_again(node, events).await?.len();
        // A withheld deletion request still deletes and blocks its targets.
        for request in withheld
            .iter()
            .filter(|event| event.kind() == esker_nostr::kind::DELETION)
        {
            store_sealed(&*node.store, request).await?;
        }
        let withheld = withheld.len();
        merged.merged += stored as u64;
        merged.withheld += withheld as u64;
        merged.left_out += (found - withheld - stored) as u64;
    }

    // Adopt the source's requests to vanish only if both stores have the same relay key. A request that was meant for
    // another relay must delete nothing in the destination.
    if other_settings.own_key.is_some() && other_settings.own_key == node.snapshot().own_key {
        honour_requests(source, node).await?;
    }
    node.finish_restoring().await?;

    for part in &node.extensions.parts {
        part.merge(&restore, is_same_relay).await?;
    }
    republish(node, false).await?;

    merged.quarantined = missing.quarantined as u64;
    // The merge may have brought the parents of held replies.
    merged.held = settle(&*node.store).await?;
    merged.damaged = (source.damaged_events().await?.len() + missing.unreadable) as u64;
    merged.state = restore.carried.into_inner();
    Ok(merged)
}
