//! The engine's calls for a worker's registration and maintenance.
//!
//! To *prune* a queue is to delete what is past its retention.

use esker_coord_api::{
    Activity, BoxFuture, MAX_PRUNED, Name, NextTime, Result, StreamEvent, WorkerEngine, next_pruning,
};

use crate::{MemoryEngine, state::State};

impl WorkerEngine for MemoryEngine {
    fn register_worker(&self, id: i64, description: String) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.workers.register(id, description, now))
    }

    fn unregister_worker(&self, id: i64) -> BoxFuture<'_, Result<()>> {
        self.write(|state, _, _| state.workers.unregister(id))
    }

    fn registered_workers(&self) -> BoxFuture<'_, Result<Vec<(String, i64)>>> {
        self.view(|state, now| state.workers.list(now))
    }

    fn add_activity(&self, queue: Name, activity: Activity) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, _| state.jobs.add_activity(queue, activity, now))
    }

    fn prune_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<NextTime>>> {
        self.write(|state, now, _| queues.iter().map(|queue| prune(state, queue, now)).collect())
    }
}

/// Deletes some of what a queue no longer keeps, and returns when to do so again.
fn prune(state: &mut State, queue: &Name, now: i64) -> NextTime {
    let journal = Name::journal(queue);
    let retention_s = state.jobs.gate(queue).settings.keep_journal_s;
    let is_old =
        |event: &&StreamEvent| retention_s.is_some_and(|kept| event.created_at.saturating_add(kept) <= now);
    let old: Vec<_> = state
        .streams
        .after(&journal, 0)
        .take(MAX_PRUNED)
        .take_while(is_old)
        .map(|event| event.offset)
        .collect();

    state.streams.trim_to(&journal, old.last().copied().unwrap_or(0));
    // `MAX_PRUNED` limits each kind of deletion separately, so the largest count shows whether work is left.
    next_pruning(state.jobs.prune(queue, now).max(old.len()), now)
}
