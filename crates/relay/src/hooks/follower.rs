//! The *follower* reads the change log, and enqueues a job for each event that a hook matches.
//!
//! Every node (a process of the relay) runs a follower, so hooks do not pause while a leader is chosen.
//!
//! - A *hook* is a filter whose matches become jobs for a program, a web hook or a queue.
//! - A program's *answers* are the events that it prints, and that the relay then stores. An answer is signed with the
//!   hook's own key, unless the program has signed it with another.
//! - The *change log* lists the stored events in commit order, and an *offset* is a place in that log.
//! - A *write turn* (`Turn`) is a transaction that excludes all other writers. It can save jobs and named blobs
//!   ("states"). `Node::begin_short` begins one.
//! - The *quarantine* holds removed events, such as banned ones, so that they can be restored.
//!
//! # Invariants
//!
//! - A hook's *position* is the offset up to which it has its jobs. Jobs and positions commit in one write turn.
//! - An event gets a job only if it is beyond the saved position, so exactly one node enqueues it.
//! - A hook gets no job for its own answers, nor for an event that returns from the quarantine.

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

/// The name of the blob in which the event store keeps the `Positions`.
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

/// The answers that a hook has printed with another key's signature, and that its own filter matches. They are
/// remembered until the follower has passed them, so that the hook gets no job for them.
pub(super) struct OwnAnswers {
    /// The name of the blob that holds the ids, 32 bytes each.
    name: String,
    pub(super) ids: Vec<EventId>,
}

impl OwnAnswers {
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
    let mut first = end.offset();
    // A changed filter applies only to later events, so the history records up to which offset the old one applies.
    let mut filters = FilterHistory::read(&mut turn).await?;
    for hook in hooks.iter() {
        let position = *positions.0.entry(hook.name.clone()).or_insert(end.offset());
        filters.note(hook, position, end.offset());
        first = first.min(position);
    }

    filters.save(&mut turn).await?;
    positions.commit(turn).await?;
    // Hooks get no jobs for removals, so it does not matter if the log has forgotten old ones. The *epoch* identifies
    // this log.
    Ok(LogPosition::new(end.epoch(), first).without_removals(end))
}

/// Reads the log from the saved positions on, without end.
async fn follow(node: Arc<Node>, hooks: Hooks) -> Result<(), ServiceError> {
    const LOST: &str = "the store has lost commits or was replaced; continuing from the saved positions";

    let mut matching = HookIndex::new(&node.store, &hooks);
    let start = start(&node, &hooks).await?;
    let mut tail = LogTail::new(Arc::clone(&node.store), Some(start)).ignoring_removals();
    // The offset of the last commit of the positions.
    let mut saved = start.offset();
    // An event moves to a new offset when the store later assigns it to a room (a NIP-29 group). The follower has read
    // every event up to `seen` at its original offset, so it ignores those events when they appear again.
    let mut seen = start.offset();

    loop {
        // `HookIndex` observes each commit. If it knows that no hook matches the next changes, they need not be read.
        // `skipped` is then the offset of the last of them.
        let before = tail.position().unwrap_or(start);
        let skipped = matching.skip(before.offset());
        if matching.has_lost_commits() {
            return Err(LOST.into());
        }

        let matches = if let Some(offset) = skipped {
            tail.seek(Some(before.at(offset)));
            Matches::new()
        } else if let Tailed::Changes(mut changes) = tail.read().await? {
            changes.retain(|change| !is_moved_from(change, seen));
            matching.find(&changes)
        } else {
            // The log has gone back, or cannot continue here. The service is started again after an error.
            return Err(LOST.into());
        };

        let offset = tail.position().unwrap_or(start).offset();
        // `seen` advances only when the follower has caught up. While it lags, an event may move before the follower
        // reaches its original offset, and must then count as new at its new offset.
        if skipped.is_some() || tail.is_at_end() {
            seen = offset;
        }

        if !matches.is_empty() || offset - saved >= UNSAVED_MAX {
            enqueue(&node, &hooks, matches, offset).await?;
            saved = offset;
        } else if skipped.is_some() {
            sleep(PAUSE).await;
        }
        tail.wait().await;
    }
}

/// Returns `true` for an event that had an offset up to `seen`, and has moved in the log because the store assigned it
/// to a room, its *audience* (STORE-A03). It is not new to the hooks.
fn is_moved_from(change: &Change, seen: i64) -> bool {
    matches!(change, Change::Accepted(accepted) if accepted.event.former_offset().is_some_and(|former| former <= seen))
}

/// Enqueues the jobs that no other node has enqueued, and moves all hooks to this offset.
///
/// `matches` has the matching events up to `offset`, each with its own offset, by the index of their hook in `hooks`.
async fn enqueue(node: &Arc<Node>, hooks: &Hooks, matches: Matches, offset: i64) -> Result<(), ServiceError> {
    let mut turn = node.begin_short().await?;
    let mut positions = Positions::read(&mut turn).await?;
    // `restored` has the events that return from the quarantine. The log shows them as new, although they are not.
    let restored = Restored::read(node, &mut turn, offset).await?;
    let filters = FilterHistory::read(&mut turn).await?;
    // An answer's depth is the number of answers in a row that led to it. Its jobs inherit the depth, so that hooks
    // cannot answer each other forever.
    let mut depths = Depths::read(&mut turn).await?;
    let ids: Vec<_> = matches.values().flatten().map(|(_, event)| event.id()).collect();
    let private_kinds = node.settings().fixed.private_kinds.clone();

    // The events' authors may have asked to vanish (to have their events deleted, NIP-62) since the log was read.
    let owners = matches.values().flatten().map(|(_, event)| event.owner());
    let requests = turn
        .query([Filter::default().kinds([kind::VANISH]).authors(owners)])
        .await?;
    let vanished = node.vanished_by(requests.iter());

    for (number, mut events) in matches {
        let hook = &hooks[number];

        // Drop the events that have their jobs already, the hook's own, and those that are gone.
        let own = hook.keys.get().map(esker_nostr::Keys::public);
        let done = positions.0.get(&hook.name).copied();
        events.retain(|(offset, event)| {
            Some(*offset) > done
                && Some(event.pubkey()) != own
                && !restored.has(event.id())
                && !has_vanished(event, &vanished)
        });
        // Only programs have a key. Drop the answers that this program printed with another key, and forget their ids.
        if own.is_some() && !events.is_empty() {
            let mut answers = OwnAnswers::read(&mut turn, hook).await?;
            let before = answers.ids.len();
            events.retain(|(_, event)| answers.ids.extract_if(.., |id| *id == event.id()).count() == 0);
            if answers.ids.len() < before {
                answers.save(&mut turn).await?;
            }
        }

        // Drop the events that the hook may not see, or that its filter did not match when they arrived.
        // `catch_up` waits until the access rules, such as the rooms' members, include every change up to `offset`.
        let visibility = hook.visibility(node, &hook.filter);
        visibility.catch_up(offset).await?;
        // Private kinds, such as direct messages, reach a hook only if its filter lists kinds.
        let may_see = |filter: &Filter, visibility: &Visibility, event: &Event| {
            (filter.kinds.is_some() || !has(&private_kinds, &event.kind()))
                && visibility.sees(Canonical::new(event.stored()))
        };
        // `filters.at` returns the hook's former filter, or `None` if the present one applied at that offset. The
        // argument `true` lets the matcher evaluate a filter's `search`.
        let was_wanted = |former: Filter, event: &Event| {
            may_see(&former, &hook.visibility(node, &former), event)
                && Matcher::new([former].into(), true).matches(&Candidate::new(event))
        };
        events.retain(|(offset, event)| {
            may_see(&hook.filter, &visibility, event)
                && filters
                    .at(hook, *offset)
                    .is_none_or(|former| was_wanted(former, event))
        });

        // A job's payload is the event. Only programs answer, so only their jobs need a depth.
        let job = |(_, event): &(i64, Arc<Event>)| {
            let job = NewJob::new(event.json().to_vec());
            if hook.is_program() {
                depths.mark(job, event.id())
            } else {
                job
            }
        };
        let jobs: Vec<_> = events.iter().map(job).collect();
        hook.jobs(node)?.enqueue_batch_in(turn.effects(), jobs).await?;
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
