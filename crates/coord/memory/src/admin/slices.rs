//! Bulk operations in slices (CX-16).

use std::ops::RangeInclusive;

use esker_coord_api::{
    BoxFuture, BulkAction, DeathCheck, ItemSize, Job, JobSlice, JobState, Name, Result, SliceCounts,
    SliceEngine, StepReset, StreamEngine as _, channels, death_reason,
};

use crate::{MemoryEngine, queues::dead::is_past_retention};

/// Returns `true` if a bulk action applies to this job.
fn qualifies(job: &Job, action: BulkAction, now: i64) -> bool {
    let is_dead = job.state == JobState::Dead;
    match action {
        BulkAction::Redrive | BulkAction::Purge => is_dead,
        BulkAction::Sweep if is_dead => is_past_retention(job, now),
        BulkAction::Sweep => death_reason(job, now, DeathCheck::AtSweep).is_some(),
    }
}

impl SliceEngine for MemoryEngine {
    fn has_single_writer(&self) -> bool {
        false
    }

    fn select_jobs(&self, queue: Name, action: BulkAction) -> BoxFuture<'_, Result<(Vec<i64>, i64)>> {
        self.view(|state, now| {
            let jobs = state.jobs.all();
            let selected = jobs.filter(|job| job.queue == queue && qualifies(job, action, now));
            (selected.map(|job| job.id).collect(), now)
        })
    }

    fn job_sizes(&self, _: BulkAction, ids: Vec<i64>) -> BoxFuture<'_, Result<Vec<ItemSize>>> {
        self.view(|state, _| ids.iter().map(|id| state.jobs.size(*id)).collect())
    }

    fn change_jobs(&self, slice: JobSlice) -> BoxFuture<'_, Result<SliceCounts>> {
        let queue = &slice.queue;
        let is_wanted = |id: i64| slice.ids.binary_search(&id).is_ok();

        self.write(|state, now, wakes| {
            let jobs = &mut state.jobs;
            let mut counts = SliceCounts::default();
            match slice.action {
                BulkAction::Redrive => {
                    // All slices use the time of the selection as the start time, which keeps the jobs in order.
                    counts.changed = jobs.redrive(queue, slice.selected_at, &StepReset::default(), is_wanted);
                    // A job stays dead if a live job has its unique key.
                    let stored = slice.ids.iter().filter_map(|id| jobs.get(queue, *id));
                    counts.blocked = stored.filter(|job| job.state == JobState::Dead).count() as u64;
                    wakes.extend((counts.changed > 0).then(|| channels::queue(queue)));
                }
                BulkAction::Purge => {
                    for id in &slice.ids {
                        counts.changed += u64::from(jobs.delete_dead(queue, *id));
                    }
                }
                BulkAction::Sweep => {
                    counts.changed = jobs.sweep(queue, now, is_wanted);
                    if counts.changed > 0 {
                        wakes.extend([channels::taken(queue), channels::queue(queue)]);
                    }
                }
            }
            counts
        })
    }

    fn event_sizes(
        &self,
        stream: Name,
        after: i64,
        horizon: i64,
        limit: u32,
    ) -> BoxFuture<'_, Result<Vec<ItemSize>>> {
        self.view(|state, _| {
            let events = state.streams.after(&stream, after).take(limit as usize);
            events
                .filter(|event| event.offset <= horizon)
                .map(|event| ItemSize {
                    key: event.offset,
                    rows: 1,
                    bytes: event.payload.as_bytes().len() as u64,
                })
                .collect()
        })
    }

    fn trim_slice(&self, stream: Name, offsets: RangeInclusive<i64>) -> BoxFuture<'_, Result<u64>> {
        // A slice has the stream's oldest events, so its end is enough.
        self.trim_to(stream, *offsets.end())
    }

    fn trim_consumed_slice(
        &self,
        stream: Name,
        offsets: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<(u64, i64)>> {
        self.write(|state, _, _| {
            let consumed = state.streams.consumed(&stream);
            (
                state.streams.trim_to(&stream, consumed.min(*offsets.end())),
                consumed,
            )
        })
    }
}
