//! What remains of jobs that have ended: the serial keys of dead ones (CJ-64), and the notes about removed ones (CJ-63).

use std::{collections::BTreeMap, ops::RangeBounds};

use esker_coord_api::{AbsenceReason, BlockedKeys, JobState, Name, REMEMBERED_IDS};

use super::{DoneJob, Jobs, Row};

/// The notes about removed jobs: whether each was cancelled.
#[derive(Clone, Default)]
pub(super) struct RemovalNotes(BTreeMap<i64, bool>);

impl RemovalNotes {
    pub(super) fn note_cancelled(&mut self, id: i64) {
        self.note(id, true);
    }

    /// A new id has a note until its job is committed.
    pub(super) fn note_drawn(&mut self, id: i64) {
        self.note(id, false);
    }

    pub(super) fn forget(&mut self, id: i64) {
        self.0.remove(&id);
    }

    fn note(&mut self, id: i64, was_cancelled: bool) {
        self.0
            .extract_if(..id - REMEMBERED_IDS, |_, _| true)
            .for_each(drop);
        self.0.insert(id, was_cancelled);
    }
}

impl Row {
    /// True if the job has failed, and blocks its serial key.
    pub(super) fn holds_key(&self) -> bool {
        let has_expired = self.job.expires_at.is_some_and(|at| Some(at) <= self.job.died_at);
        self.job.state == JobState::Dead
            && self.serial.as_ref().is_some_and(|serial| serial.limit == 1)
            && !has_expired
    }
}

impl Jobs {
    pub(crate) fn absence(&self, id: i64) -> AbsenceReason {
        let is_stored = self.rows.contains_key(&id) || self.done.contains_key(&id);
        let note = self.removals.0.get(&id);
        AbsenceReason::of(id, self.last_id, note == Some(&true), is_stored || note.is_some())
    }

    pub(crate) fn blocked_keys(&self) -> Vec<BlockedKeys> {
        let mut queues = BTreeMap::new();
        for row in self.rows.values().filter(|row| row.holds_key()) {
            let first = || BlockedKeys {
                queue: row.job.queue.to_string(),
                count: 0,
                job: row.job.id,
                key: row.job.serial_key.clone().unwrap_or_default(),
            };
            queues.entry(&row.job.queue).or_insert_with(first).count += 1;
        }
        queues.into_values().collect()
    }

    /// Deletes up to `limit` of a queue's dead jobs, and returns their number.
    pub(super) fn delete_dead_if(
        &mut self,
        queue: &Name,
        ids: impl RangeBounds<i64>,
        limit: usize,
        wanted: impl Fn(&Row) -> bool,
    ) -> usize {
        let is_deleted = |_: &i64, row: &mut Row| {
            row.job.queue == *queue && row.job.state == JobState::Dead && wanted(row)
        };
        let mut deleted = 0;
        for (id, row) in self.rows.extract_if(ids, is_deleted).take(limit) {
            self.removals.note(id, false);
            self.queues_to_wake.extend(row.holds_key().then(|| queue.clone()));
            deleted += 1;
        }
        deleted
    }

    /// Deletes up to `limit` of a queue's done jobs that had ended by `until`, and returns their number.
    pub(super) fn delete_done(&mut self, queue: &Name, limit: usize, until: i64) -> usize {
        let is_old = |_: &i64, done: &mut DoneJob| done.row.job.queue == *queue && done.done_at <= until;
        let old = self.done.extract_if(.., is_old).take(limit);
        old.map(|(id, _)| self.removals.note(id, false)).count()
    }
}
