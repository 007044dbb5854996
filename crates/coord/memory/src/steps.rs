//! The steps of jobs, and their children (CP-*).

use std::collections::BTreeMap;

use esker_coord_api::{
    Budget, ChangedTo, JobState, Joined, Name, Payload, Step, StepAction, StepCall, StepReply,
};

use crate::{holds::Part, jobs::Jobs};

#[derive(Clone, Default)]
pub(crate) struct Steps {
    /// By job and name. `children` only tells whether the step has any.
    rows: BTreeMap<(i64, String), Step>,
    /// The step of each child, and how the child has ended.
    children: BTreeMap<i64, ((i64, String), Option<ChangedTo>)>,
}

impl Steps {
    fn with_children(&self, key: &(i64, String)) -> Option<Step> {
        let mut step = self.rows.get(key)?.clone();
        let count = |end| {
            self.children
                .values()
                .filter(|child| child.0 == *key && child.1 == end)
                .count() as u64
        };
        let [done, dead, cancelled] =
            [ChangedTo::Done, ChangedTo::Dead, ChangedTo::Cancelled].map(|end| count(Some(end)));
        step.children = step
            .children
            .map(|_| (Joined::new(done, dead, cancelled), count(None)));
        Some(step)
    }
}

/// The part of the store that a call writes.
pub(crate) fn parts(call: &StepCall) -> Vec<Part> {
    // No unique key has a control character.
    let part = Part::Key(call.queue.clone(), format!("{}\n{}", call.job, call.name));
    Vec::from_iter((call.action != StepAction::Read).then_some(part))
}

impl Jobs {
    /// [`Engine::step`](esker_coord_api::Engine::step). `None` if the action is unknown.
    pub(crate) fn step(&mut self, call: &StepCall, now: i64) -> Option<StepReply> {
        if call
            .claim()
            .is_some_and(|claim| self.held(&call.queue, claim, now).is_none())
        {
            return Some(StepReply::Refused);
        }
        self.step_unchecked(call, now)
    }

    /// The same for a claim that was valid.
    pub(crate) fn step_unchecked(&mut self, call: &StepCall, now: i64) -> Option<StepReply> {
        let (key, state) = (
            (call.job, call.name.to_string()),
            self.get(&call.queue, call.job).map(|job| job.state),
        );
        let found = self.steps.with_children(&key).filter(|_| state.is_some());
        let mut step = found.clone().unwrap_or_default();
        if found.is_none() {
            (step.name, step.created_at) = (key.1.clone(), now);
        }
        let is_over = |step: &Step| step.deadline.is_some_and(|deadline| deadline <= now);
        let read = |step: &Step| step.value.clone().map_or(StepReply::Open, StepReply::Value);
        let mut reply = StepReply::Stored(None);
        match (&call.action, &found) {
            (StepAction::Read, None) => return Some(StepReply::Missing),
            (StepAction::Read | StepAction::Save(..) | StepAction::Spawn(_), Some(found)) => {
                return Some(read(found));
            }
            (StepAction::Save(_, value), None) => step.value = Some(value.clone()),
            (StepAction::Spawn(_), None) => {
                step.children = Some(Default::default());
                reply = StepReply::Stored(self.serial_key(call.job));
            }
            (StepAction::Adopt(ids), _) => self
                .steps
                .children
                .extend(ids.iter().map(|id| (*id, (key.clone(), None)))),
            (StepAction::Signal(value), _) => {
                let is_live = state.is_some_and(|state| state != JobState::Dead);
                if !is_live || step.value.is_some() || step.children.is_some() || is_over(&step) {
                    return Some(StepReply::Refused);
                }
                step.value = Some(value.clone());
            }
            (StepAction::Wait(_, seconds), _) => {
                if step.value.is_none() {
                    step.deadline.get_or_insert(now.saturating_add(*seconds));
                    step.value = match step.children {
                        Some((joined, 0)) => Payload::json(&joined).ok(),
                        Some(_) => None,
                        None => is_over(&step).then(Payload::default),
                    };
                }
                reply = read(&step);
            }
            (StepAction::Sleep(_), _) => {
                self.snooze(call.job, step.deadline.unwrap_or(now).max(now), key.1);
                return Some(reply);
            }
            _ => return None,
        }
        self.steps.rows.insert(key, step);
        Some(reply)
    }

    pub(crate) fn steps_after(&self, queue: &Name, job: i64, after: &str) -> Vec<Step> {
        let keys = self
            .steps
            .rows
            .keys()
            .filter(|key| key.0 == job && *key.1 > *after && self.get(queue, job).is_some());
        let bytes = |step: &Step| step.value.as_ref().map_or(0, |value| value.as_bytes().len());
        Budget::new(usize::MAX)
            .take(keys.filter_map(|key| self.steps.with_children(key)), bytes)
            .collect()
    }

    /// Notes the ends of children, forgets the steps of jobs that are gone, and wakes the jobs whose steps have an answer.
    pub(crate) fn settle_steps(&mut self, now: i64) {
        let mut steps = std::mem::take(&mut self.steps);
        steps.rows.retain(|(job, _), _| self.state(*job).is_some());
        steps
            .children
            .retain(|_, (step, _)| steps.rows.contains_key(step));
        for (child, (_, end)) in &mut steps.children {
            *end = match self.state(*child) {
                Some(state) => (state == JobState::Dead).then_some(ChangedTo::Dead),
                None if self.cancelled.contains(child) => Some(ChangedTo::Cancelled),
                None => end.or(Some(ChangedTo::Done)),
            };
        }
        for key in steps.rows.keys() {
            let has_answer =
                |step: Step| step.value.is_some() || step.children.is_some_and(|(_, live)| live == 0);
            if self.sleeps_on(key.0, now) == Some(&key.1) && steps.with_children(key).is_some_and(has_answer)
            {
                self.wake(key.0, now);
            }
        }
        self.steps = steps;
    }
}
