//! Follows the change log, and commits the jobs of hooks together with their positions.
//!
//! Every node follows, so hooks do not pause while a leader is chosen. The saved positions decide who enqueues an event.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use esker_coord_api::NewJob;
use esker_events_api::{
    Change, Guard as _, LogPosition, LogTail, Tailed,
    search::{Candidate, Matcher},
};
use esker_events_turn::Turn;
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

/// The name of the positions among the states of the event store.
pub(super) const STATE: &str = "relay.hooks";
/// The changes without a match after which the positions are saved. A restart reads them again.
const UNSAVED: i64 = 20_000;
/// The pause after changes without a match, in which a busy relay makes more of them.
const PAUSE: Duration = Duration::from_millis(20);

/// The offset up to which each hook has its jobs, by name. Other nodes may have other hooks.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Positions(pub(super) BTreeMap<String, i64>);

impl Positions {
    async fn read(turn: &mut Turn<'_>) -> Result<Self, ServiceError> {
        let Some(state) = turn.state(STATE).await? else {
            return Ok(Self::default());
        };
        Ok(serde_json::from_slice(&state).unwrap_or_else(|error| {
            tracing::error!(%error, "the positions of the hooks are damaged; the hooks continue with new events, and may have missed some");
            Self::default()
        }))
    }

    async fn commit(self, mut turn: Turn<'_>) -> Result<(), ServiceError> {
        turn.save_state(STATE, Some(serde_json::to_vec(&self)?)).await?;
        Ok(turn.commit().await?)
    }
}

/// The answers of a hook that its filter matches and that others have signed, until the follower has passed them.
pub(super) struct OwnAnswers {
    name: String,
    pub(super) ids: Vec<EventId>,
}

impl OwnAnswers {
    pub(super) fn blob_name(hook: &str) -> String {
        format!("{STATE}.{hook}.answers")
    }

    pub(super) async fn read(turn: &mut Turn<'_>, hook: &Hook) -> Result<Self, esker_events_turn::TurnError> {
        let name = Self::blob_name(&hook.name);
        let state = turn.state(&name).await?.unwrap_or_default();
        let ids = state.as_chunks().0.iter().map(|id| EventId(*id)).collect();
        Ok(Self { name, ids })
    }

    pub(super) async fn save(self, turn: &mut Turn<'_>) -> Result<(), esker_events_turn::TurnError> {
        let state = (!self.ids.is_empty()).then(|| self.ids.iter().flat_map(|id| id.0).collect());
        turn.save_state(&self.name, state).await
    }
}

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
    let (mut positions, mut first) = (Positions::read(&mut turn).await?, end.offset());
    let mut filters = FilterHistory::read(&mut turn).await?;
    for hook in hooks.iter() {
        let position = *positions.0.entry(hook.name.clone()).or_insert(end.offset());
        filters.note(hook, position, end.offset());
        first = first.min(position);
    }
    filters.save(&mut turn).await?;
    positions.commit(turn).await?;
    Ok(LogPosition::new(end.epoch(), first).without_removals(end))
}

async fn follow(node: Arc<Node>, hooks: Hooks) -> Result<(), ServiceError> {
    const LOST: &str = "the store has lost commits or was replaced; continuing from the saved positions";
    let (mut matching, start) = (HookIndex::new(&node.store, &hooks), start(&node, &hooks).await?);
    let mut tail = LogTail::new(Arc::clone(&node.store), Some(start)).ignoring_removals();
    // No event up to `seen` can have been moved before it was read.
    let (mut saved, mut seen) = (start.offset(), start.offset());
    loop {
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
            return Err(LOST.into());
        };
        let offset = tail.position().unwrap_or(start).offset();
        if skipped.is_some() || tail.is_at_end() {
            seen = offset;
        }
        if !matches.is_empty() || offset - saved >= UNSAVED {
            enqueue(&node, &hooks, matches, offset).await?;
            saved = offset;
        } else if skipped.is_some() {
            sleep(PAUSE).await;
        }
        tail.wait().await;
    }
}

/// True for an event that had an offset up to `seen` before it got its audience (STORE-A03).
fn is_moved_from(change: &Change, seen: i64) -> bool {
    matches!(change, Change::Accepted(accepted) if accepted.event.former_offset().is_some_and(|former| former <= seen))
}

/// Commits the jobs that no other node has, and moves all hooks to this offset.
async fn enqueue(node: &Arc<Node>, hooks: &Hooks, matches: Matches, offset: i64) -> Result<(), ServiceError> {
    let mut turn = node.begin_short().await?;
    let mut positions = Positions::read(&mut turn).await?;
    let restored = Restored::read(node, &mut turn, offset).await?;
    let (filters, mut depths) = (
        FilterHistory::read(&mut turn).await?,
        Depths::read(&mut turn).await?,
    );
    let ids: Vec<_> = matches.values().flatten().map(|(_, event)| event.id()).collect();
    let private_kinds = node.settings().fixed.private_kinds.clone();
    // Their authors may have vanished since the log was read.
    let owners = matches.values().flatten().map(|(_, event)| event.owner());
    let requests = turn
        .query([Filter::default().kinds([kind::VANISH]).authors(owners)])
        .await?;
    let vanished = node.vanished_by(requests.iter());
    for (number, mut events) in matches {
        let hook = &hooks[number];
        let (own, done) = (
            hook.keys.get().map(esker_nostr::Keys::public),
            positions.0.get(&hook.name).copied(),
        );
        events.retain(|(offset, event)| {
            Some(*offset) > done
                && Some(event.pubkey()) != own
                && !restored.has(event.id())
                && !has_vanished(event, &vanished)
        });
        if own.is_some() && !events.is_empty() {
            let mut answers = OwnAnswers::read(&mut turn, hook).await?;
            let before = answers.ids.len();
            events.retain(|(_, event)| answers.ids.extract_if(.., |id| *id == event.id()).count() == 0);
            if answers.ids.len() < before {
                answers.save(&mut turn).await?;
            }
        }
        let visibility = hook.visibility(node, &hook.filter);
        visibility.catch_up(offset).await?;
        let may_see = |filter: &Filter, visibility: &Visibility, event: &Event| {
            (filter.kinds.is_some() || !has(&private_kinds, &event.kind()))
                && visibility.sees(Canonical::new(event.stored()))
        };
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
    for id in ids {
        depths.forget(id);
    }
    depths.save(&mut turn).await?;
    for hook in hooks.iter() {
        let position = positions.0.entry(hook.name.clone()).or_default();
        *position = offset.max(*position);
    }
    positions.commit(turn).await
}
