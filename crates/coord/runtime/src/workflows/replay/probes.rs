//! Keeps a worker's slots from filling up with jobs that its code is too old to continue (CP-22).
//!
//! Code from before the patch, as after a rollback, never asks for the patch or its steps, so those steps are *missed*.
//! But a step also looks missed while a slow concurrent branch of the handler is on its way to it. A run can tell the
//! two cases apart only by waiting, which keeps its slot busy.
//!
//! A worker runs the same code for all jobs of a queue, so only one of its runs waits: the probe. The other runs snooze
//! meanwhile. If the probe reaches the step, later runs may wait for it too. If not, they hand their jobs over at once,
//! to a worker with newer code. A probe's outcome only decides whether a run may wait, and never permits it to begin a
//! new step.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::Instant;

use super::unreached::MissedStep;
use crate::Name;

/// A miss is checked again after this time, because the branch may have been unusually slow.
const MISS_LIFETIME: Duration = Duration::from_mins(10);

/// All outcomes are forgotten when there are this many. Step names may contain a counter, so their number is unbounded.
const MAX_OUTCOMES: usize = 1000;

/// Why a run ends instead of waiting.
#[derive(Debug)]
pub(crate) enum Departure {
    /// The job is handed over, because the worker's code lacks the patch with this name.
    HandOver(String),
    /// Another run is the probe, so this job snoozes until the outcome is known.
    AfterProbe,
}

#[derive(Debug, Clone, Copy)]
enum ProbeOutcome {
    /// The handler has asked for the step, so the code has it.
    Reached,
    /// The probe has given up at this time, and handed its job over.
    Missed(Instant),
}

/// What the probes of one worker have shown about the saved steps of its queues.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<ProbeFindings>);

#[derive(Debug, Default)]
struct ProbeFindings {
    /// True while one of the worker's runs is the probe.
    is_probing: bool,
    /// The outcomes, by queue and step name.
    outcomes: BTreeMap<(Name, String), ProbeOutcome>,
}

impl Probes {
    fn findings(&self) -> MutexGuard<'_, ProbeFindings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One run's access to its worker's probes. The run becomes the probe if it is the first to wait.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The worker's probes, and the job's queue. `None` if the job runs without a dispatcher, and so delays no other.
    probes: Option<(Arc<Probes>, Name)>,
    /// The step for which this run waits as the probe.
    step: Option<String>,
}

impl Probe {
    pub(crate) fn new(probes: Option<Arc<Probes>>, queue: &Name) -> Self {
        Self {
            probes: probes.map(|probes| (probes, queue.clone())),
            step: None,
        }
    }

    /// Returns `None` if the run may wait for a missed step, and otherwise the reason why it must end.
    ///
    /// The run becomes the probe if the step has no valid outcome, and no other run is the probe.
    pub(super) fn ask_to_wait(&mut self, missed: MissedStep) -> Option<Departure> {
        // A run may always wait if no unknown patch is involved, or if it is the probe already.
        let patch = missed.unknown_patch.filter(|_| self.step.is_none())?;
        let (probes, queue) = self.probes.as_ref()?;
        let mut findings = probes.findings();

        match findings.outcomes.get(&(queue.clone(), missed.name.clone())) {
            Some(ProbeOutcome::Reached) => None,
            Some(ProbeOutcome::Missed(at)) if at.elapsed() < MISS_LIFETIME => {
                Some(Departure::HandOver(patch))
            }
            _ if findings.is_probing => Some(Departure::AfterProbe),
            _ => {
                findings.is_probing = true;
                self.step = Some(missed.name);
                None
            }
        }
    }

    /// Notes that the handler has asked for a step. If this run is the probe for that step, the outcome is `Reached`.
    pub(super) fn note_reach(&mut self, name: &str) {
        if self.step.as_deref() == Some(name) {
            self.end(Some(ProbeOutcome::Reached));
        }
    }

    /// Notes that the run hands its job over. If it is the probe, the outcome is `Missed`.
    pub(crate) fn note_miss(&mut self) {
        self.end(Some(ProbeOutcome::Missed(Instant::now())));
    }

    /// If this run is the probe, records its outcome, if it has one, and lets another run become the probe.
    fn end(&mut self, outcome: Option<ProbeOutcome>) {
        let (Some((probes, queue)), Some(step)) = (&self.probes, self.step.take()) else {
            return;
        };

        let mut findings = probes.findings();
        findings.is_probing = false;
        if findings.outcomes.len() == MAX_OUTCOMES {
            findings.outcomes.clear();
        }
        findings
            .outcomes
            .extend(outcome.map(|outcome| ((queue.clone(), step), outcome)));
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.end(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_in(probes: &Arc<Probes>, queue: &str) -> Probe {
        Probe::new(Some(Arc::clone(probes)), &Name::trusted(queue))
    }

    fn missed(step: &str) -> MissedStep {
        MissedStep {
            name: step.to_owned(),
            unknown_patch: Some("v2".to_owned()),
            may_be_dropped: false,
        }
    }

    #[test]
    fn cp_22_one_run_of_a_worker_waits_until_it_reaches_its_step_or_ends() {
        let probes = Arc::default();
        let mut probe = run_in(&probes, "q");
        let mut other = run_in(&probes, "other");
        assert!(probe.ask_to_wait(missed("pay")).is_none());
        assert!(probe.ask_to_wait(missed("pay")).is_none());

        probe.note_reach("mail");
        assert!(matches!(
            other.ask_to_wait(missed("ship")),
            Some(Departure::AfterProbe)
        ));
        let without_patch = MissedStep {
            unknown_patch: None,
            ..missed("ship")
        };
        assert!(other.ask_to_wait(without_patch).is_none());

        drop(probe);
        assert!(other.ask_to_wait(missed("ship")).is_none());
    }

    #[test]
    fn cp_22_a_handover_applies_only_to_the_same_step_of_the_same_queue() {
        let probes = Arc::default();
        let mut probe = run_in(&probes, "q");
        assert!(probe.ask_to_wait(missed("pay")).is_none());
        probe.note_miss();

        let ask = |queue, step| run_in(&probes, queue).ask_to_wait(missed(step));
        assert!(ask("q", "ship").is_none() && ask("other", "pay").is_none());
        assert!(matches!(ask("q", "pay"), Some(Departure::HandOver(_))));
    }
}
