//! The steps of jobs and their children, in the in-memory engine (CP-*).
//!
//! A *step* is a named part of a job whose result is saved. A later attempt *replays* the job's handler: it runs the
//! handler from the start, and each saved step returns its value at once. A step without a value is *open*. The job may
//! sleep on it until a deadline, until a *signal* from outside stores a value, or until the *children* (jobs that the
//! step has spawned) have ended. Waiting for children is a *join*.
//!
//! A *redrive* makes a dead job pending again. It may *reopen* steps, so that the handler gets their values anew. A
//! step is *unreadable* if the job has died because it could not decode the value. A signal may then replace the value.
//!
//! A replay must see events in their original order, so a counter per job numbers them. A step's `begin_order` is when
//! the handler began it, and its `answer_order` is when the handler first got its value. `signal_order` numbers the
//! job's signals separately. A signal that the handler has not asked for yet has only a `signal_order`.
//!
//! The SQL engines update a parent's step when a child ends. This engine derives that from the jobs instead, in
//! [`Jobs::settle_steps`].

use std::collections::BTreeMap;

use esker_coord_api::{
    Budget, ChangedTo, Child, FailedAttempt, JobState, Joined, Name, Payload, Step, StepAction, StepCall,
    StepReply, StepReset, Timer, numbered, redrive_note,
};

use crate::{queues::Jobs, transactions::lock_manager::Resource};

/// The steps and children of all jobs.
#[derive(Clone, Default)]
pub(crate) struct Steps {
    /// The steps by job id and name. A stored `Step::children` is `Some` for a step that has spawned children, but its
    /// counts are zero. `with_children` fills them in.
    rows: BTreeMap<(i64, String), Step>,
    /// By the child's id: the parent's id and step name, and the child. Its `queue` is filled in when it is read.
    children: BTreeMap<i64, ((i64, String), Child)>,
}

impl Steps {
    /// True if the error of a failed attempt of one of the job's steps contains a text.
    pub(crate) fn has_error(&self, job: i64, text: &str) -> bool {
        let escaped = FailedAttempt::escape(text);
        let steps = self.rows.range((job, String::new())..);
        steps
            .take_while(|((owner, _), _)| *owner == job)
            .filter_map(|(_, step)| FailedAttempt::decode(step.value.as_ref()?.as_bytes()))
            .any(|failed| failed.error.get().contains(&escaped))
    }

    /// Returns a step with the current counts of its children: those that have ended, by outcome, and the live ones.
    fn with_children(&self, key: &(i64, String)) -> Option<Step> {
        let mut step = self.rows.get(key)?.clone();
        let count = |end| {
            self.children
                .values()
                .filter(|child| child.0 == *key && child.1.ended == end)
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
    fn of(&self, job: i64) -> impl Iterator<Item = &Step> {
        self.rows
            .range((job, String::new())..)
            .take_while(move |(key, _)| key.0 == job)
            .map(|(_, step)| step)
    }

    /// True if a handler has written a step of the job. A signal that the handler has not asked for does not count.
    pub(crate) fn has_begun(&self, job: i64) -> bool {
        self.of(job)
            .any(|step| step.begin_order.is_some() || step.signal_order.is_none())
    }

    pub(crate) fn has(&self, job: i64, name: &str) -> bool {
        self.rows.contains_key(&(job, name.to_owned()))
    }

    /// The job and the step that have spawned a child.
    pub(crate) fn parent(&self, child: i64) -> Option<&(i64, String)> {
        Some(&self.children.get(&child)?.0)
    }

    pub(crate) fn children_of(&self, job: i64) -> Vec<i64> {
        self.children
            .values()
            .filter(|(step, _)| step.0 == job)
            .map(|(_, child)| child.id)
            .collect()
    }

    /// The size of the result of each step and each child of a job.
    pub(crate) fn result_sizes(&self, job: i64) -> Vec<usize> {
        let children = self.children.values().filter(|(step, _)| step.0 == job);
        self.of(job)
            .map(|step| &step.value)
            .chain(children.map(|(_, child)| &child.result))
            .map(|result| result.as_ref().map_or(0, |result| result.as_bytes().len()))
            .collect()
    }

    pub(crate) fn set_result(&mut self, child: i64, result: Payload) {
        self.children
            .entry(child)
            .and_modify(|(_, child)| child.result = Some(result));
    }

    /// Deletes and reopens the steps that a redrive runs again.
    pub(crate) fn reset(&mut self, job: i64, reset: &StepReset) {
        self.rows
            .retain(|key, _| key.0 != job || !reset.forget.contains(&key.1));
        for name in &reset.reopen {
            self.rows.entry((job, name.clone())).and_modify(reopen);
        }
    }

    /// Gives new attempts to the steps whose errors have made the job dead (CP-15).
    ///
    /// Facts about a step's attempts are stored as extra steps, called *notes*. For each note of a fatal error, this
    /// adds a note of the redrive, unless that exists. `redrive_note` returns the name of the new note.
    pub(crate) fn note_redrive(&mut self, job: i64, now: i64) {
        let order = self.next_order(job);
        let names: Vec<String> = self.of(job).filter_map(redrive_note).collect();

        for name in names {
            let mut note = new_step(&name, now);
            note.value = Some(Payload::new("true"));
            note.answered_at = Some(now);
            note.begin_order = Some(order);
            self.rows.entry((job, name)).or_insert(note);
        }
    }

    /// The next value of the job's counter.
    fn next_order(&self, job: i64) -> i64 {
        let orders = self
            .of(job)
            .filter_map(|step| step.begin_order.max(step.answer_order));
        orders.max().unwrap_or(0) + 1
    }

    /// Ends the sleeps among a job's steps early, by moving their deadlines to `now`. `names` has one step per line.
    pub(crate) fn end_sleeps(&mut self, job: i64, names: &str, now: i64) {
        for (key, step) in &mut self.rows {
            if key.0 == job && is_among(names, &key.1) && step.timer == Some(Timer::Sleep) {
                step.deadline = step.deadline.min(Some(now));
            }
        }
    }
}

fn new_step(name: &str, now: i64) -> Step {
    let mut step = Step::default();
    name.clone_into(&mut step.name);
    step.created_at = now;
    step
}

/// True if `name` is one of the lines of `names`.
fn is_among(names: &str, name: &str) -> bool {
    names.split('\n').any(|line| line == name)
}

/// Gives an open step a deadline in `seconds` unless it has one. Then stores the value that is due: the counts of the
/// children once none is live, or an empty value after the deadline of a step without children.
fn wait(step: &mut Step, seconds: i64, now: i64) {
    if step.value.is_some() {
        return;
    }

    let deadline = *step.deadline.get_or_insert(now.saturating_add(seconds));
    // `children` has the counts of the ended children, and the number of live ones.
    (step.value, step.answered_at) = match step.children {
        Some((joined, 0)) => (Payload::json(&joined).ok(), Some(now)),
        None if deadline <= now => (Some(Payload::default()), Some(deadline)),
        _ => (None, None),
    };
}

/// Forgets that the handler has had a step's value. A join or a timeout also loses the value, and so waits again. Any
/// other step keeps its value, and counts as not begun.
fn reopen(step: &mut Step) {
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

/// Returns what a `StepCall` must lock in a transaction: its step, unless it only reads.
pub(crate) fn resources(call: &StepCall) -> Vec<Resource> {
    // The step is locked like a job's unique key. No such key has a control character, so the two cannot collide.
    let resource = Resource::Key(call.queue.clone(), format!("{}\n{}", call.job, call.name));
    Vec::from_iter((call.action != StepAction::Read).then_some(resource))
}

impl Jobs {
    /// Carries out one action on one step of a job.
    ///
    /// A handler's actions carry its *claim*, the worker's temporary hold on the job. They are refused unless that
    /// claim is still valid (`held`).
    pub(crate) fn step(&mut self, call: &StepCall, now: i64) -> StepReply {
        if call
            .claim()
            .is_some_and(|claim| self.held(&call.queue, claim, now).is_none())
        {
            return StepReply::Refused;
        }
        self.step_unchecked(call, now)
    }

    /// Like [`step`](Self::step), but does not check the claim. A transaction uses this at its commit, to apply the
    /// actions that it has recorded.
    pub(crate) fn step_unchecked(&mut self, call: &StepCall, now: i64) -> StepReply {
        let key = (call.job, call.name.to_string());
        // `has_steps` is false if the job is not in this queue.
        let found = self
            .steps
            .with_children(&key)
            .filter(|_| self.has_steps(&call.queue, call.job));
        let mut step = found.clone().unwrap_or_else(|| new_step(&key.1, now));
        // The caller may choose the counter's value. By default, the action gets the next one.
        let order = call.order.or_else(|| Some(self.steps.next_order(call.job)));
        // The reply for a step that exists.
        let read = |step: &Step| step.value.clone().map_or(StepReply::Open, StepReply::Value);

        let mut reply = StepReply::Stored(None);
        // An arm that does not return early has `step` stored below.
        match (&call.action, &found) {
            (StepAction::Read, None) => return StepReply::Missing,
            (StepAction::Read | StepAction::Save(..) | StepAction::Spawn(_), Some(found)) => {
                return read(found);
            }
            (StepAction::Save(_, value), None) => {
                step.value = Some(value.clone());
                step.answered_at = Some(now);
                step.begin_order = order;
                // `is_answer` says that the handler gets the value from this call.
                step.answer_order = order.filter(|_| call.is_answer);
                // If the job counts its attempts per step, a new step resets that count (CP-11).
                self.note_progress(call.job);
            }
            (StepAction::Spawn(_), None) => {
                step.children = Some(Default::default());
                step.begin_order = order;
                self.note_progress(call.job);
            }
            // Links newly enqueued jobs to the step that has spawned them.
            (StepAction::Adopt(ids), _) => {
                let child = |id: &i64| (*id, (key.clone(), Child::stored(*id, None, None, None)));
                self.steps.children.extend(ids.iter().map(child));
                reply = StepReply::Stored(self.inherited_key(call.job, ids));
            }
            (StepAction::Signal(value) | StepAction::Send(value), _) => {
                return self.signal(call, value, now);
            }
            // Begins or checks a wait, without blocking.
            (StepAction::Wait(_, seconds), _) => {
                if found.is_none() {
                    step.begin_order = order;
                    step.timer = call.timer;
                }
                wait(&mut step, *seconds, now);
                if call.is_answer && step.value.is_some() {
                    step.begin_order = step.begin_order.or(order);
                    step.answer_order = step.answer_order.or(order);
                    step.is_unreadable = false;
                }
                reply = read(&step);
            }
            // `snooze` returns the job to its queue, until the earliest deadline of the steps that it waits for.
            (StepAction::Sleep(_), _) => {
                let names = call.sleeps_on();
                let deadlines = self
                    .steps
                    .of(call.job)
                    .filter(|step| is_among(&names, &step.name))
                    .filter_map(|step| step.deadline);
                self.snooze(call.job, deadlines.min().unwrap_or(now).max(now), names);
                return reply;
            }
            (StepAction::Reopen(_) | StepAction::MarkUnreadable(_), None) => return reply,
            (StepAction::Reopen(_), _) => reopen(&mut step),
            (StepAction::MarkUnreadable(_), _) => step.is_unreadable = true,
        }

        self.steps.rows.insert(key, step);
        reply
    }

    /// Stores a signal's value in the first step that accepts it.
    ///
    /// The action `Signal` is for a name that gets one value. `Send` is for a name that gets a series of values, each
    /// in a step of its own.
    fn signal(&mut self, call: &StepCall, value: &Payload, now: i64) -> StepReply {
        let Some(job) = self.get(&call.queue, call.job) else {
            return StepReply::Refused;
        };

        // A `Signal` may replace an unreadable value, or fill an open step unless the job is dead. A `Send` may only
        // fill an open step, but also in a dead job, which keeps the value for its redrive.
        let is_send = matches!(call.action, StepAction::Send(_));
        let accepts = |step: &Step| {
            let is_open = step.value.is_none()
                && step.children.is_none()
                && step.deadline.is_none_or(|deadline| deadline > now);
            step.is_unreadable && !is_send || is_open && (is_send || job.state != JobState::Dead)
        };

        // A `Signal` tries only the step `name`. A `Send` goes on to `name#2`, `name#3` and so on.
        let names = numbered(call.name.as_str()).take(if is_send { usize::MAX } else { 1 });
        let mut steps = names.map(|name| {
            self.steps
                .rows
                .get(&(call.job, name.clone()))
                .cloned()
                .unwrap_or_else(|| new_step(&name, now))
        });
        let Some(mut step) = steps.find(accepts) else {
            return StepReply::Refused;
        };

        // A signal that replaces an unreadable value keeps that value's place in the order.
        if step.value.is_none() {
            let last = self.steps.of(call.job).filter_map(|step| step.signal_order).max();
            step.signal_order = Some(last.unwrap_or(0) + 1);
        }
        step.value = Some(value.clone());
        step.answered_at = Some(now);
        step.is_unreadable = false;
        self.steps.rows.insert((call.job, step.name.clone()), step);
        StepReply::Stored(None)
    }

    /// Implements [`WorkflowEngine::children`](esker_coord_api::WorkflowEngine::children): returns a page of
    /// a step's children with ids above `after`. `Budget` ends the page at `limit` children, or at a size in bytes.
    pub(crate) fn children(
        &self,
        queue: &Name,
        (job, step): (i64, &Name),
        after: i64,
        limit: usize,
    ) -> Vec<Child> {
        let of_step = |((parent, name), child): &&((i64, String), Child)| {
            *parent == job && name == step.as_str() && child.id > after
        };
        let children = self
            .steps
            .children
            .values()
            .filter(of_step)
            .filter(|_| self.has_steps(queue, job));
        let children = children.map(|(_, child)| {
            let mut child = child.clone();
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
            .filter(|key| key.0 == job && *key.1 > *after && self.has_steps(queue, job));
        let bytes = |step: &Step| step.value.as_ref().map_or(0, |value| value.as_bytes().len());
        Budget::new(usize::MAX)
            .take(keys.filter_map(|key| self.steps.with_children(key)), bytes)
            .collect()
    }

    /// Brings the steps up to date after a change of the jobs. It deletes the steps of jobs that are gone, records
    /// which children have ended, and wakes each job that sleeps on a step with a value or a finished join.
    pub(crate) fn settle_steps(&mut self, now: i64) {
        let mut steps = std::mem::take(&mut self.steps);
        steps.rows.retain(|(job, _), _| self.queue_of(*job).is_some());
        steps
            .children
            .retain(|_, (step, _)| steps.rows.contains_key(step));

        // `state` knows only live and dead jobs, and `self.cancelled` lists those that were just cancelled. Any other
        // child keeps the outcome that is recorded for it, or else is done.
        for (child, (_, Child { ended: end, .. })) in &mut steps.children {
            *end = match self.state(*child) {
                Some(state) => (state == JobState::Dead).then_some(ChangedTo::Dead),
                None if self.cancelled.contains(child) => Some(ChangedTo::Cancelled),
                None => end.or(Some(ChangedTo::Done)),
            };
        }

        for key in steps.rows.keys() {
            let has_answer =
                |step: Step| step.value.is_some() || step.children.is_some_and(|(_, live)| live == 0);
            if self
                .sleeps_on(key.0, now)
                .is_some_and(|names| is_among(names, &key.1))
                && steps.with_children(key).is_some_and(has_answer)
            {
                self.wake(key.0, now);
            }
        }

        self.steps = steps;
    }
}
