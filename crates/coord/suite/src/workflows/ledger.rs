//! What the handlers have done so far. It fails the test when one does what no undisturbed run could.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use esker_coord_runtime::{Attempt, CancellationToken, Payload, Step, StepHistory};

/// Something that happens while a step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mishap {
    Crash,
    Stop,
    Timeout,
    /// All signals of its job arrive.
    Signal,
}

#[derive(Default)]
pub(super) struct Ledger(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    jobs: BTreeMap<i64, OfJob>,
    /// The keys of the jobs whose handlers run. Each has a limit of one.
    running: Vec<Payload>,
    /// A mishap, the number of steps that run before it, and the token that brings about a crash or a stop.
    plan: Option<(Mishap, usize, CancellationToken)>,
    /// True from a crash or a timeout until the end of that round.
    is_disturbed: bool,
}

#[derive(Default)]
struct OfJob {
    results: BTreeMap<String, usize>,
    /// How often the work of each step has begun.
    begun: BTreeMap<String, usize>,
    /// The steps that may run again.
    excused: BTreeSet<String>,
    signals: BTreeSet<String>,
    /// What the latest run waits for. `None` if it has returned or was cut off.
    awaited: Option<BTreeSet<String>>,
    is_finished: bool,
}

/// A run of a handler.
pub(super) struct Run<'l> {
    ledger: &'l Ledger,
    job: i64,
    key: Payload,
}

impl Run<'_> {
    pub(super) fn end(self, is_done: bool) {
        self.ledger
            .of(self.job, |job| (job.awaited, job.is_finished) = (None, is_done));
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        let mut entries = self.ledger.entries();
        entries.running.retain(|key| *key != self.key);
        if entries.is_disturbed {
            let job = entries.jobs.entry(self.job).or_default();
            job.excused.extend(
                job.begun
                    .keys()
                    .filter(|name| !job.results.contains_key(*name))
                    .cloned(),
            );
            job.awaited = None;
        }
    }
}

impl Ledger {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn of<T>(&self, job: i64, work: impl FnOnce(&mut OfJob) -> T) -> T {
        work(self.entries().jobs.entry(job).or_default())
    }

    pub(super) fn plan(&self, mishap: Mishap, after: usize) -> CancellationToken {
        self.entries()
            .plan
            .insert((mishap, after, CancellationToken::new()))
            .2
            .clone()
    }

    pub(super) fn calm_down(&self) {
        let mut entries = self.entries();
        (entries.plan, entries.is_disturbed) = (None, false);
    }

    /// Returns the planned mishap, if its time has come.
    pub(super) fn strike(&self) -> Option<Mishap> {
        let mut entries = self.entries();
        let (mishap, after, trigger) = entries.plan.take()?;
        if after > 0 {
            entries.plan = Some((mishap, after - 1, trigger));
            return None;
        }
        entries.is_disturbed = matches!(mishap, Mishap::Crash | Mishap::Timeout);
        if matches!(mishap, Mishap::Crash | Mishap::Stop) {
            trigger.cancel();
        }
        Some(mishap)
    }

    pub(super) fn begin_run(&self, job: &Attempt) -> Run<'_> {
        let key = job.payload.clone();
        let mut entries = self.entries();
        assert!(
            key.as_bytes().is_empty() || !entries.running.contains(&key),
            "two jobs of {key:?} run"
        );
        entries.running.push(key.clone());
        entries.jobs.entry(job.id).or_default().awaited = Some(BTreeSet::new());
        Run {
            ledger: self,
            job: job.id,
            key,
        }
    }

    /// Returns how often the step has begun before.
    pub(super) fn begin_step(&self, id: i64, name: &str) -> usize {
        self.of(id, |job| {
            let begun = job.begun.entry(name.to_owned()).or_default();
            assert!(
                job.excused.remove(name) || *begun == 0,
                "step {name} of job {id} runs again without a reason"
            );
            *begun += 1;
            *begun - 1
        })
    }

    pub(super) fn excuse(&self, job: i64, name: &str) {
        self.of(job, |job| job.excused.insert(name.to_owned()));
    }

    pub(super) fn note_result(&self, id: i64, name: &str, result: usize) {
        self.end_waits(id, name);
        self.of(id, |job| {
            job.excused.remove(name);
            assert_eq!(
                *job.results.entry(name.to_owned()).or_insert(result),
                result,
                "{name} of job {id} has another result"
            );
        });
    }

    pub(super) fn note_awaited(&self, job: i64, name: &str) {
        self.of(job, |job| {
            job.awaited.get_or_insert_default().insert(name.to_owned())
        });
    }

    /// Notes that a part has returned, and so has dropped all waits inside it.
    pub(super) fn end_waits(&self, job: i64, part: &str) {
        self.of(job, |job| {
            job.awaited
                .get_or_insert_default()
                .retain(|name| !name.starts_with(part));
        });
    }

    pub(super) fn awaited(&self, job: i64) -> Option<BTreeSet<String>> {
        self.of(job, |job| job.awaited.clone())
    }

    pub(super) fn note_signal(&self, job: i64, name: &str) {
        self.of(job, |job| job.signals.insert(name.to_owned()));
    }

    pub(super) fn has_signal(&self, job: i64, name: &str) -> bool {
        self.of(job, |job| job.signals.contains(name))
    }

    /// After a redrive from a step, only what the store still has must stay the same.
    pub(super) fn forget_all_but(&self, job: i64, steps: &[Step]) {
        let kept: BTreeSet<String> = StepHistory::group(steps.to_vec())
            .into_iter()
            .filter(|step| {
                step.outcome
                    .as_ref()
                    .is_some_and(|outcome| outcome.children.is_none())
            })
            .map(|step| step.name)
            .collect();
        let is_kept = |name: &String| kept.contains(name);
        self.of(job, |job| {
            job.results.retain(|name, _| is_kept(name));
            job.signals.retain(is_kept);
            job.excused
                .extend(job.begun.keys().filter(|name| !is_kept(name)).cloned());
        });
    }

    pub(super) fn finished(&self) -> usize {
        self.entries().jobs.values().filter(|job| job.is_finished).count()
    }
}
