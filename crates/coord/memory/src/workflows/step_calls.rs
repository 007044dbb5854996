//! Carries out a [`StepCall`]. [`StepAction`] documents each action and its reply.

use esker_coord_api::{Child, JobState, Payload, Step, StepAction, StepCall, StepReply, numbered};

use super::steps::{ChildRow, StepKey, is_among, new_step, reopen};
use crate::{queues::Jobs, transactions::lock_manager::Resource};

/// Returns what a `StepCall` must lock in a transaction: its step, unless it only reads.
pub(crate) fn resources(call: &StepCall) -> Vec<Resource> {
    // The step is locked like a job's unique key. No such key has a control character, so the two cannot collide.
    let resource = Resource::Key(call.queue.clone(), format!("{}\n{}", call.job, call.name));
    Vec::from_iter((call.action != StepAction::Read).then_some(resource))
}

impl Jobs {
    /// Carries out one action on one step of a job. It is refused if it carries an invalid claim.
    pub(crate) fn step(&mut self, call: &StepCall, now: i64) -> StepReply {
        if call
            .claim()
            .is_some_and(|claim| self.claimed_job(&call.queue, claim, now).is_none())
        {
            return StepReply::Refused;
        }
        self.step_unchecked(call, now)
    }

    /// Like [`step`](Self::step), but does not check the claim. A transaction uses this at its commit, to apply the
    /// actions that it has recorded.
    pub(crate) fn step_unchecked(&mut self, call: &StepCall, now: i64) -> StepReply {
        let key = StepKey::new(call.job, call.name.as_str());
        let found = self
            .steps
            .with_children(&key)
            .filter(|_| self.has_job(&call.queue, call.job));
        let mut step = found.clone().unwrap_or_else(|| new_step(&key.name, now));
        let order = call.order.or_else(|| Some(self.steps.next_order(call.job)));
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
                step.answer_order = order.filter(|_| call.delivers_value);
                self.note_saved_step(call.job);
            }
            (StepAction::Spawn(_), None) => {
                step.children = Some(Default::default());
                step.begin_order = order;
                self.note_saved_step(call.job);
            }
            (StepAction::Adopt(ids), _) => {
                let child = |id: &i64| {
                    (
                        *id,
                        ChildRow {
                            parent: key.clone(),
                            child: Child::stored(*id, None, None, None),
                        },
                    )
                };
                self.steps.children.extend(ids.iter().map(child));
                reply = StepReply::Stored(self.inherited_key(call.job, ids));
            }
            (StepAction::Signal(value) | StepAction::Send(value), _) => {
                return self.signal(call, value, now);
            }
            (StepAction::Wait(_, seconds), _) => {
                if found.is_none() {
                    step.begin_order = order;
                    step.timer = call.timer;
                }
                wait(&mut step, *seconds, now);
                if call.delivers_value && step.value.is_some() {
                    step.begin_order = step.begin_order.or(order);
                    step.answer_order = step.answer_order.or(order);
                    step.is_unreadable = false;
                }
                reply = read(&step);
            }
            // The job sleeps until the earliest deadline of the steps that it waits for.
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
                .get(&StepKey::new(call.job, &name))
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
        self.steps.rows.insert(StepKey::new(call.job, &step.name), step);
        StepReply::Stored(None)
    }
}

/// Gives an open step a deadline in `seconds` unless it has one. Then stores the value that is due: the counts of the
/// children once none is live, or an empty value after the deadline of a step without children.
fn wait(step: &mut Step, seconds: i64, now: i64) {
    if step.value.is_some() {
        return;
    }

    let deadline = *step.deadline.get_or_insert(now.saturating_add(seconds));
    (step.value, step.answered_at) = match step.children {
        Some((joined, 0)) => (Payload::json(&joined).ok(), Some(now)),
        None if deadline <= now => (Some(Payload::default()), Some(deadline)),
        _ => (None, None),
    };
}
