//! The stored [`Step`]s of jobs, and their children (CP-*). `step_calls.rs` has a handler's operations on them.
//!
//! The SQL engines update a parent's step when a child ends. This engine derives that from the jobs instead, in
//! [`Jobs::settle_steps`].

use std::collections::BTreeMap;

use esker_coord_api::{
    Budget, ChangedTo, Child, FailedAttempt, JobState, Joined, Name, Payload, Step, StepReset, Timer,
    redrive_note,
};

use crate::queues::Jobs;

/// The steps and children of all jobs.
#[derive(Clone, Default)]
pub(crate) struct Steps {
    /// A stored `Step::children` is `Some` for a spawn, but its counts are zero. `with_children` fills them in.
    pub(super) rows: BTreeMap<StepKey, Step>,
    /// By the child's id.
    pub(super) children: BTreeMap<i64, ChildRow>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StepKey {
    pub(crate) job: i64,
    pub(crate) name: String,
}

impl StepKey {
    pub(super) fn new(job: i64, name: &str) -> Self {
        Self {
            job,
            name: name.to_owned(),
        }
    }
}

#[derive(Clone)]
pub(super) struct ChildRow {
    /// The step that has spawned the child.
    pub(super) parent: StepKey,
    /// Its `queue` is filled in when it is read.
    pub(super) child: Child,
}

impl Steps {
    /// True if the error of a failed attempt of one of the job's steps contains a text.
    pub(crate) fn has_error(&self, job: i64, text: &str) -> bool {
        let escaped = FailedAttempt::escape(text);
        self.of(job)
            .filter_map(|step| FailedAttempt::decode(step.value.as_ref()?.as_bytes()))
            .any(|failed| failed.error.get().contains(&escaped))
    }

    /// Returns a step with the current counts of its children: those that have ended, by outcome, and the live ones.
    pub(super) fn with_children(&self, key: &StepKey) -> Option<Step> {
        let mut step = self.rows.get(key)?.clone();
        let count = |end| {
            self.children
                .values()
                .filter(|row| row.parent == *key && row.child.ended == end)
                .count() as u64
        };
        let [done, dead, cancelled] =
            [ChangedTo::Done, ChangedTo::Dead, ChangedTo::Cancelled].map(|end| count(Some(end)));
        step.children = step
            .children
            .map(|_| (Joined::new(done, dead, cancelled), count(None)));
        Some(step)
    }

    /// The steps of a job, by name.
    pub(super) fn of(&self, job: i64) -> impl Iterator<Item = &Step> {
        self.rows
            .range(StepKey::new(job, "")..)
            .take_while(move |(key, _)| key.job == job)
            .map(|(_, step)| step)
    }

    /// True if a handler has written a step of the job. A signal that the handler has not asked for does not count.
    pub(crate) fn has_begun(&self, job: i64) -> bool {
        self.of(job)
            .any(|step| step.begin_order.is_some() || step.signal_order.is_none())
    }

    pub(crate) fn has(&self, job: i64, name: &str) -> bool {
        self.rows.contains_key(&StepKey::new(job, name))
    }

    pub(crate) fn parent(&self, child: i64) -> Option<&StepKey> {
        Some(&self.children.get(&child)?.parent)
    }

    pub(crate) fn children_of(&self, job: i64) -> Vec<i64> {
        self.children
            .values()
            .filter(|row| row.parent.job == job)
            .map(|row| row.child.id)
            .collect()
    }

    /// The size of the result of each step and each child of a job.
    pub(crate) fn result_sizes(&self, job: i64) -> Vec<usize> {
        let children = self.children.values().filter(|row| row.parent.job == job);
        self.of(job)
            .map(|step| &step.value)
            .chain(children.map(|row| &row.child.result))
            .map(|result| result.as_ref().map_or(0, |result| result.as_bytes().len()))
            .collect()
    }

    pub(crate) fn set_result(&mut self, child: i64, result: Payload) {
        self.children
            .entry(child)
            .and_modify(|row| row.child.result = Some(result));
    }

    /// Deletes and reopens the steps that a redrive runs again.
    pub(crate) fn reset(&mut self, job: i64, reset: &StepReset) {
        self.rows
            .retain(|key, _| key.job != job || !reset.forget.contains(&key.name));
        for name in &reset.reopen {
            self.rows.entry(StepKey::new(job, name)).and_modify(reopen);
        }
    }

    /// Gives new attempts to the steps whose errors have made the job dead (CP-15).
    ///
    /// For each note of a fatal error, this adds a note of the redrive, unless that exists.
    pub(crate) fn note_redrive(&mut self, job: i64, now: i64) {
        let order = self.next_order(job);
        let names: Vec<String> = self.of(job).filter_map(redrive_note).collect();

        for name in names {
            let mut note = new_step(&name, now);
            note.value = Some(Payload::new("true"));
            note.answered_at = Some(now);
            note.begin_order = Some(order);
            self.rows.entry(StepKey { job, name }).or_insert(note);
        }
    }

    /// The next value of the job's counter.
    pub(super) fn next_order(&self, job: i64) -> i64 {
        let orders = self
            .of(job)
            .filter_map(|step| step.begin_order.max(step.answer_order));
        orders.max().unwrap_or(0) + 1
    }

    /// Ends the sleeps among a job's steps early, by moving their deadlines to `now`. `names` has one step per line.
    pub(crate) fn end_sleeps(&mut self, job: i64, names: &str, now: i64) {
        for (key, step) in &mut self.rows {
            if key.job == job && is_among(names, &key.name) && step.timer == Some(Timer::Sleep) {
                step.deadline = step.deadline.min(Some(now));
            }
        }
    }
}

pub(super) fn new_step(name: &str, now: i64) -> Step {
    let mut step = Step::default();
    name.clone_into(&mut step.name);
    step.created_at = now;
    step
}

/// True if `name` is one of the lines of `names`.
pub(super) fn is_among(names: &str, name: &str) -> bool {
    names.split('\n').any(|line| line == name)
}

/// Forgets that the handler has had a step's value. A join or a timeout also loses the value, and so waits again. Any
/// other step keeps its value, and counts as not begun.
pub(super) fn reopen(step: &mut Step) {
    step.answer_order = None;
    step.is_unreadable = false;

    if step.children.is_some() {
        step.value = None;
        step.answered_at = None;
    } else if step.timer == Some(Timer::Timeout) {
        step.value = None;
        step.answered_at = None;
        step.deadline = None;
    } else {
        step.begin_order = None;
    }
}

impl Jobs {
    /// Returns a page of a step's children with ids above `after`.
    pub(crate) fn children(&self, queue: &Name, step: &StepKey, after: i64, limit: usize) -> Vec<Child> {
        let children = self
            .steps
            .children
            .values()
            .filter(|row| row.parent == *step && row.child.id > after)
            .filter(|_| self.has_job(queue, step.job));
        let children = children.map(|row| {
            let mut child = row.child.clone();
            child.queue = self.queue_of(child.id).map(Name::to_string);
            child
        });
        let bytes = |child: &Child| child.result.as_ref().map_or(0, |result| result.as_bytes().len());
        Budget::new(limit).take(children, bytes).collect()
    }

    /// Returns a page of a job's steps whose names sort after `after`. Only its size in bytes limits the page.
    pub(crate) fn steps_after(&self, queue: &Name, job: i64, after: &str) -> Vec<Step> {
        let keys = self
            .steps
            .rows
            .keys()
            .filter(|key| key.job == job && *key.name > *after && self.has_job(queue, job));
        let bytes = |step: &Step| step.value.as_ref().map_or(0, |value| value.as_bytes().len());
        Budget::new(usize::MAX)
            .take(keys.filter_map(|key| self.steps.with_children(key)), bytes)
            .collect()
    }

    /// Brings the steps up to date after a change of the jobs. It deletes the steps of jobs that are gone, records
    /// which children have ended, and wakes each job that sleeps on a step with a value or a finished join.
    pub(crate) fn settle_steps(&mut self, now: i64) {
        let mut steps = std::mem::take(&mut self.steps);
        steps.rows.retain(|key, _| self.queue_of(key.job).is_some());
        steps
            .children
            .retain(|_, row| steps.rows.contains_key(&row.parent));

        // `state` knows only live and dead jobs, and `self.cancelled` lists those that were just cancelled. Any other
        // child keeps the outcome that is recorded for it, or else is done.
        for (id, ChildRow { child, .. }) in &mut steps.children {
            child.ended = match self.state(*id) {
                Some(state) => (state == JobState::Dead).then_some(ChangedTo::Dead),
                None if self.cancelled.contains(id) => Some(ChangedTo::Cancelled),
                None => child.ended.or(Some(ChangedTo::Done)),
            };
        }

        for key in steps.rows.keys() {
            let ends_wait =
                |step: Step| step.value.is_some() || step.children.is_some_and(|(_, live)| live == 0);
            if self
                .sleeps_on(key.job, now)
                .is_some_and(|names| is_among(names, &key.name))
                && steps.with_children(key).is_some_and(ends_wait)
            {
                self.wake(key.job, now);
            }
        }

        self.steps = steps;
    }
}
