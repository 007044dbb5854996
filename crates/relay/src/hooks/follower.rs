//! The *follower* reads the change log, and enqueues a job for each event that a hook matches.
//!
//! Every node runs a follower, so hooks do not pause while a leader is chosen.
//!
//! # Invariants
//!
//! - A hook's *position* is the offset up to which it has its jobs. Jobs and positions commit in one write turn.
//! - An event gets a job only if it is beyond the saved position, so exactly one node enqueues it.
//! - A hook gets no job for its own replies, nor for an event that returns from the quarantine.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use esker_coord_runtime::NewJob;
use esker_events::Turn;
use esker_events_api::{
    Change, Guard as _, LogPosition, LogTail, Tailed,
    search::{Candidate, Matcher},
};
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, kind};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    Hook, Hooks,
    chains::Depths,
    filters::FilterHistory,
    matching::{HookIndex, Matches},
    restored::Restored,
    state::has_vanished,
};
use crate::{
    node::{Node, Visibility},
    services::{Service, ServiceError},
    settings::has,
};

pub(super) const POSITIONS_BLOB: &str = "relay.hooks";

/// The number of changes without a match after which the positions are saved. A restart reads the unsaved ones again.
const UNSAVED_MAX: i64 = 20_000;

/// The pause after changes without a match, so that a busy relay's next changes are skipped together.
const PAUSE: Duration = Duration::from_millis(20);

/// The offset up to which each hook has its jobs, by name. All nodes share this map, so it can have hooks that are not
/// configured on this node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Positions(pub(super) BTreeMap<String, i64>);

impl Positions {
    async fn read(turn: &mut Turn<'_>) -> Result<Self, ServiceError> {
        let Some(state) = turn.state(POSITIONS_BLOB).await? else {
            return Ok(Self::default());
        };
        Ok(serde_json::from_slice(&state).unwrap_or_else(|error| {
            tracing::error!(%error, "the positions of the hooks are damaged; the hooks continue with new events, and may have missed some");
            Self::default()
        }))
    }

    /// Saves the positions, and commits them together with everything else in the turn.
    async fn commit(self, mut turn: Turn<'_>) -> Result<(), ServiceError> {
        turn.save_state(POSITIONS_BLOB, Some(serde_json::to_vec(&self)?))
            .await?;
        Ok(turn.commit().await?)
    }
}

/// The replies that a hook has printed with another key's signature, and that its own filter matches. They are
/// remembered until the follower has passed them, so that the hook gets no job for them.
pub(super) struct OwnReplies {
    /// The name of the blob that holds the ids, 32 bytes each.
    name: String,
    pub(super) ids: Vec<EventId>,
}

impl OwnReplies {
    pub(super) fn blob_name(hook: &str) -> String {
        format!("{POSITIONS_BLOB}.{hook}.answers")
    }

    pub(super) async fn read(turn: &mut Turn<'_>, hook: &Hook) -> Result<Self, esker_events::TurnError> {
        let name = Self::blob_name(&hook.name);
        let state = turn.state(&name).await?.unwrap_or_default();
        let ids = state.as_chunks().0.iter().map(|id| EventId(*id)).collect();
        Ok(Self { name, ids })
    }

    pub(super) async fn save(self, turn: &mut Turn<'_>) -> Result<(), esker_events::TurnError> {
        let state = (!self.ids.is_empty()).then(|| self.ids.iter().flat_map(|id| id.0).collect());
        turn.save_state(&self.name, state).await
    }
}

/// Returns the follower as a background service. Its preparation step gives new hooks their positions before the node
/// serves clients, so that they miss no event.
pub(super) fn service(hooks: Hooks) -> Service {
    let prepared = Arc::clone(&hooks);
    let service = Service::on_every_node("hooks", move |node| follow(node, Arc::clone(&hooks)));
    service.prepared(move |node| {
        let hooks = Arc::clone(&prepared);
        async move { start(&node, &hooks).await.map(drop) }
    })
}

/// Gives new hooks the end of the log as their position. Returns the position of the hook that is furthest behind.
async fn start(node: &Node, hooks: &Hooks) -> Result<LogPosition, ServiceError> {
    for hook in hooks.iter() {
        hook.load_keys(node).await?;
    }

    let end = node.store.log().end().await?;
    let mut turn = node.begin_short().await?;
    let mut positions = Positions::read(&mut turn).await?;
    let mut lowest = end.offset();
    // A changed filter applies only to later events, so the history records up to which offset the old one applies.
    let mut filters = FilterHistory::read(&mut turn).await?;
    for hook in hooks.iter() {
        let position = *positions.0.entry(hook.name.clone()).or_insert(end.offset());
        filters.note(hook, position, end.offset());
        lowest = lowest.min(position);
    }

    filters.save(&mut turn).await?;
    positions.commit(turn).await?;
    // Hooks get no jobs for removals, so it does not matter if the log has forgotten old ones.
    Ok(LogPosition::new(end.epoch(), lowest).without_removals(end))
}

/// Reads the log from the saved positions on, without end.
async fn follow(node: Arc<Node>, hooks: Hooks) -> Result<(), ServiceError> {
    const LOST: &str = "the store has lost commits or was replaced; continuing from the saved positions";

    let mut index = HookIndex::new(&node.store, &hooks);
    let start = start(&node, &hooks).await?;
    let mut tail = LogTail::new(Arc::clone(&node.store), Some(start)).ignoring_removals();
    let mut saved_offset = start.offset();
    // An event moves to a new offset when the store later assigns it to a room. The follower has read every event up to
    // here at its original offset, so it ignores those events when they appear again.
    let mut read_in_place_to = start.offset();

    loop {
        // Changes that the index knows to match no hook need not be read.
        let before = tail.position().unwrap_or(start);
        let skipped_to = index.skip(before.offset());
        if index.has_lost_commits() {
            return Err(LOST.into());
        }

        let matches = if let Some(offset) = skipped_to {
            tail.seek(Some(before.at(offset)));
            Matches::new()
        } else if let Tailed::Changes(mut changes) = tail.read().await? {
            changes.retain(|change| !is_moved_from(change, read_in_place_to));
            index.find(&changes)
        } else {
            // The log has gone back, or cannot continue here. The service is started again after an error.
            return Err(LOST.into());
        };

        let offset = tail.position().unwrap_or(start).offset();
        // `read_in_place_to` advances only when the follower has caught up. While it lags, an event may move before the
        // follower reaches its original offset, and must then count as new at its new offset.
        if skipped_to.is_some() || tail.is_at_end() {
            read_in_place_to = offset;
        }

        if !matches.is_empty() || offset - saved_offset >= UNSAVED_MAX {
            enqueue(&node, &hooks, matches, offset).await?;
            saved_offset = offset;
        } else if skipped_to.is_some() {
            sleep(PAUSE).await;
        }
        tail.wait().await;
    }
}

/// Returns `true` for an event that had an offset up to `read_in_place_to`, and has moved in the log because the store
/// assigned it to a room (STORE-A03). It is not new to the hooks.
fn is_moved_from(change: &Change, read_in_place_to: i64) -> bool {
    matches!(change, Change::Accepted(accepted) if accepted.event.former_offset().is_some_and(|former| former <= read_in_place_to))
}

/// Enqueues the jobs that no other node has enqueued, and moves all hooks to this offset.
///
/// `matches` has the matching events up to `offset`, each with its own offset, by the index of their hook in `hooks`.
async fn enqueue(node: &Arc<Node>, hooks: &Hooks, matches: Matches, offset: i64) -> Result<(), ServiceError> {
    let mut turn = node.begin_short().await?;
    let mut positions = Positions::read(&mut turn).await?;
    // The log shows the events that return from the quarantine as new, although they are not.
    let restored = Restored::read(node, &mut turn, offset).await?;
    let filters = FilterHistory::read(&mut turn).await?;
    let mut depths = Depths::read(&mut turn).await?;
    let ids: Vec<_> = matches.values().flatten().map(|(_, event)| event.id()).collect();
    let private_kinds = node.settings().fixed.private_kinds.clone();

    // The events' authors may have asked to vanish since the log was read.
    let owners = matches.values().flatten().map(|(_, event)| event.owner());
    let requests = turn
        .query([Filter::default().kinds([kind::VANISH]).authors(owners)])
        .await?;
    let vanished = node.vanished_by(requests.iter());

    for (hook_index, mut events) in matches {
        let hook = &hooks[hook_index];

        let own_key = hook.keys.get().map(esker_nostr::Keys::public);
        let position = positions.0.get(&hook.name).copied();
        events.retain(|(offset, event)| {
            Some(*offset) > position
                && Some(event.pubkey()) != own_key
                && !restored.has(event.id())
                && !has_vanished(event, &vanished)
        });
        // Only programs have a key. Drop the replies that this program printed with another key, and forget their ids.
        if own_key.is_some() && !events.is_empty() {
            let mut replies = OwnReplies::read(&mut turn, hook).await?;
            let before = replies.ids.len();
            events.retain(|(_, event)| replies.ids.extract_if(.., |id| *id == event.id()).count() == 0);
            if replies.ids.len() < before {
                replies.save(&mut turn).await?;
            }
        }

        // Drop the events that the hook may not see, or that its filter did not match when they arrived.
        let visibility = hook.visibility(node, &hook.filter);
        visibility.catch_up(offset).await?;
        // Private kinds, such as direct messages, reach a hook only if its filter lists kinds.
        let may_see = |filter: &Filter, visibility: &Visibility, event: &Event| {
            (filter.kinds.is_some() || !has(&private_kinds, &event.kind()))
                && visibility.sees(Canonical::new(event.stored()))
        };
        let was_wanted = |former_filter: Filter, event: &Event| {
            may_see(&former_filter, &hook.visibility(node, &former_filter), event)
                && Matcher::new([former_filter].into(), true).matches(&Candidate::new(event))
        };
        events.retain(|(offset, event)| {
            may_see(&hook.filter, &visibility, event)
                && filters
                    .at(hook, *offset)
                    .is_none_or(|former_filter| was_wanted(former_filter, event))
        });

        // Only programs reply, so only their jobs need a depth.
        let job = |(_, event): &(i64, Arc<Event>)| {
            let job = NewJob::new(event.json().to_vec());
            if hook.is_program() {
                depths.mark(job, event.id())
            } else {
                job
            }
        };
        let jobs: Vec<_> = events.iter().map(job).collect();
        hook.open_queue(node)?
            .enqueue_batch_in(turn.effects(), jobs)
            .await?;
    }

    // Each job now has the depth of its event, so the saved depths of these events are no longer needed.
    for id in ids {
        depths.forget(id);
    }
    depths.save(&mut turn).await?;

    // Another node may be further ahead, so a position never moves back.
    for hook in hooks.iter() {
        let position = positions.0.entry(hook.name.clone()).or_default();
        *position = offset.max(*position);
    }
    positions.commit(turn).await
}
