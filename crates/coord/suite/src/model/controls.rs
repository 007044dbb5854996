//! The steps of a history that use queue settings, snoozes, and the steps of jobs.

use esker_coord_runtime::{
    Claim, ClaimEnd, Crash, Engine, JobExtras, JobList, JobListing, JobQuery, JobState, Name,
    QueueEngine as _, Result, SettingsChange, SettingsEdit, StepAction, StepCall, StepReply, StepReset,
    Timer, WorkflowEngine as _,
};
use esker_testing::random::Random;

use super::{
    read::in_queue,
    run::{Run, both, equal},
    same::{Verdict, answered, same},
    step::{NewJobStep, QUEUES, SCHEDULES},
};
use crate::{
    Shortcuts as _,
    world::{name, secs},
};

#[derive(Clone, Debug)]
pub(crate) enum Control {
    Configure(&'static str, SettingsChange),
    PauseSchedule(&'static str, bool),
    List(JobQuery),
    /// Takes the first place that other queues leave unused.
    TakePlace(&'static str),
    /// Acts with a claim, counted from the newest, on the step with a name.
    Act(usize, &'static str, Act),
}

#[derive(Clone, Debug)]
pub(crate) enum Act {
    Snooze(i64),
    /// Ends the claim with a crash, after which the job is ready at once.
    Crash(Crash),
    CountAttemptsPerStep,
    /// Notes that the step's error is fatal, fails the job and redrives it.
    DieAndRedrive,
    Read,
    Save(u8),
    Signal(u8),
    Send(u8),
    Reopen,
    MarkUnreadable,
    RunNow,
    CancelWithChildren,
    Prune,
    /// Waits, and sleeps unless there is a value, as a handler does.
    Wait(i64),
    Spawn(&'static str, Vec<NewJobStep>),
}

fn any_query(random: &mut Random, queue: &str) -> JobQuery {
    let mut query = if random.once_in(2) {
        in_queue(queue)
    } else {
        JobQuery::default()
    };
    query.tenant = random
        .pick(&[None, None, Some("t"), Some("T")])
        .map(str::to_owned);
    query.key = random
        .pick(&[None, None, None, Some("s"), Some("k")])
        .map(str::to_owned);
    query.is_oldest_first = random.once_in(2);
    for _ in 0..random.below(3) {
        query = query.state(random.pick(&JobList::ALL));
    }
    query.limit(random.pick(&[0, 2, 100]))
}

impl Control {
    pub(crate) fn generate(random: &mut Random) -> Self {
        let (queue, change) = (random.pick(&QUEUES), SettingsChange::new());
        let act = match random.below(35) {
            0..5 => {
                let limits = [
                    change.concurrency(2),
                    change.concurrency(None),
                    change.rate_per(3, secs(2)),
                    change.rate_per(1, secs(7)),
                    change.no_rate(),
                    change.keep_done(secs(10)).keep_dead(secs(10)),
                ];
                let flags = [
                    change.fair(true),
                    change.fair(true),
                    change.fair(false),
                    change.isolate(false),
                    change.keep_done(None),
                    change.paused(random.once_in(2)),
                ];
                return Self::Configure(queue, random.pick(&[limits, flags].concat()));
            }
            5 => return Self::PauseSchedule(random.pick(&SCHEDULES), random.once_in(2)),
            6 | 30 | 31 => return Self::List(any_query(random, queue)),
            32..35 => return Self::TakePlace(queue),
            7..9 => Act::Snooze(random.pick(&[1, 20, i64::MAX])),
            9 => Act::Read,
            10 => Act::Save(random.pick(&[1, 2])),
            11..13 => Act::Signal(random.pick(&[3, 4])),
            13..17 => Act::Wait(random.pick(&[-1, 0, 10, 50, i64::MAX])),
            17 => Act::Send(5),
            18 => random.pick(&[Act::Reopen, Act::MarkUnreadable, Act::MarkUnreadable]),
            19 => Act::RunNow,
            20 => Act::CancelWithChildren,
            21 => Act::Prune,
            22..25 => Act::Crash(random.pick(&[Crash::Worker, Crash::Worker, Crash::Process])),
            25 => Act::CountAttemptsPerStep,
            26 => Act::DieAndRedrive,
            _ => {
                let mut children: Vec<_> = (0..random.below(3))
                    .map(|_| NewJobStep::generate(random))
                    .collect();
                for child in &mut children {
                    child.keys.unique_key = None;
                }
                Act::Spawn(queue, children)
            }
        };
        Self::Act(
            random.pick(&[0, 0, 0, 1, 2, 5]),
            random.pick(&["a", "a", "B"]),
            act,
        )
    }
}

impl Run {
    pub(crate) async fn control(&mut self, handle: usize, control: &Control) -> Verdict {
        match control {
            Control::Configure(queue, change) => equal!("settings", self, handle, |side| side
                .edit_settings(name(queue), SettingsEdit::Configure(*change)))?,
            Control::PauseSchedule(schedule, paused) => equal!("paused", self, handle, |side| side
                .pause_schedule(name(schedule), *paused))?,
            Control::List(query) => {
                let (engine, memory) = both!(self, handle, |side| side.list_jobs(query.clone()));
                let rest = |found: &JobListing| {
                    let facts = found
                        .jobs
                        .iter()
                        .map(|job| (job.state, job.done_at, job.progress.clone()));
                    (facts.collect::<Vec<_>>(), found.counts, found.next.is_some())
                };
                same("the listing", &rest(&engine), &rest(&memory))?;
                let jobs = |found: JobListing| {
                    found
                        .jobs
                        .into_iter()
                        .map(|listed| listed.job)
                        .collect::<Vec<_>>()
                };
                self.ids.same_jobs("listed", jobs(engine), &jobs(memory))?;
            }
            Control::TakePlace(queue) => {
                let (engine, memory) = both!(self, handle, |side| side.unused_places(name(queue)));
                same("the number of unused places", &engine.len(), &memory.len())?;
                let first = |holders: Vec<i64>| Vec::from_iter(holders.into_iter().min());
                let engine = self.engine(handle).take_places(name(queue), first(engine)).await;
                let memory = self.memory.take_places(name(queue), first(memory)).await;
                same(
                    "taken",
                    &answered("the engine", engine)?,
                    &answered("memory", memory)?,
                )?;
            }
            Control::Act(back, step, act) => {
                let Some(held) = self.held(*back) else {
                    return Ok(());
                };
                let engine = answered(
                    "the engine",
                    run(self.engine(handle), &held.queue, &held.engine, step, act).await,
                )?;
                let memory = answered(
                    "memory",
                    run(&self.memory, &held.queue, &held.memory, step, act).await,
                )?;
                same("the reply", &engine.0, &memory.0)?;
                self.ids.given(&engine.1, &memory.1)?;
            }
        }
        equal!("controls", self, handle, |side| side.controls())
    }

    /// Compares when jobs are next ready, which lets an engine wake those that it had left for later, and the steps of claimed jobs.
    pub(crate) async fn same_steps(&self) -> Verdict {
        for queue in QUEUES {
            self.same_next(0, queue).await?;
        }
        for held in (0..3).filter_map(|back| self.held(back)) {
            let engine = self
                .engine(0)
                .steps(held.queue.clone(), held.engine.id, String::new())
                .await;
            let memory = self
                .memory
                .steps(held.queue.clone(), held.memory.id, String::new())
                .await;
            same(
                "steps",
                &answered("the engine", engine)?,
                &answered("memory", memory)?,
            )?;
        }
        Ok(())
    }
}

/// Any other answer, in the form of a reply.
fn told(answer: impl std::fmt::Display) -> StepReply {
    StepReply::Stored(Some(answer.to_string()))
}

/// Returns the reply, and the ids of new jobs.
async fn run(
    engine: &dyn Engine,
    queue: &Name,
    claim: &Claim,
    step: &str,
    act: &Act,
) -> Result<(StepReply, Vec<i64>)> {
    let call = |action| StepCall::new(queue.clone(), claim.id, name(step), action);
    let mut ids = Vec::new();
    let reply = match act {
        Act::Snooze(delay)
            if engine
                .end(queue.clone(), claim.clone(), ClaimEnd::Snooze(*delay))
                .await? =>
        {
            StepReply::Stored(None)
        }
        Act::Snooze(_) => StepReply::Refused,
        Act::Crash(crash) => {
            let end = ClaimEnd::Retry {
                error: None,
                delay: 0,
            };
            let ending = engine.end_claim(queue.clone(), claim.clone(), end, Some(*crash));
            told(ending.await? == Some(JobState::Pending))
        }
        Act::CountAttemptsPerStep => {
            let options = JobExtras {
                attempts_per_step: true,
                ..JobExtras::default()
            };
            engine.add_options(queue.clone(), claim.clone(), options).await?;
            StepReply::Stored(None)
        }
        Act::DieAndRedrive => {
            let mut note = call(StepAction::Save(claim.clone(), "true".into()));
            note.name = name(&format!("{step} (fatal)"));
            engine.step(note).await?;
            engine
                .end(queue.clone(), claim.clone(), ClaimEnd::Fail(None))
                .await?;
            told(
                engine
                    .redrive(queue.clone(), claim.id, StepReset::default())
                    .await?,
            )
        }
        Act::Read => engine.step(call(StepAction::Read)).await?,
        Act::Save(value) => {
            engine
                .step(call(StepAction::Save(claim.clone(), value.to_string().into())))
                .await?
        }
        Act::Signal(value) => {
            engine
                .step(call(StepAction::Signal(value.to_string().into())))
                .await?
        }
        Act::Send(value) => {
            engine
                .step(call(StepAction::Send(value.to_string().into())))
                .await?
        }
        Act::Reopen => engine.step(call(StepAction::Reopen(claim.clone()))).await?,
        Act::MarkUnreadable => {
            engine
                .step(call(StepAction::MarkUnreadable(claim.clone())))
                .await?
        }
        Act::RunNow => told(engine.run_now(queue.clone(), claim.id).await?),
        Act::CancelWithChildren => told(engine.cancel_with_children(queue.clone(), claim.id).await?),
        Act::Prune => told(engine.prune(queue.clone()).await?.at),
        Act::Wait(seconds) => {
            let mut wait = call(StepAction::Wait(claim.clone(), *seconds));
            (wait.order, wait.delivers_value) = (Some(*seconds % 100), *seconds != 0);
            wait.timer = (*seconds == 50).then_some(Timer::Sleep);
            let mut sleep = call(StepAction::Sleep(claim.clone()));
            sleep.also_awaited.push(name("B"));
            match engine.step(wait).await? {
                StepReply::Open => engine.step(sleep).await?,
                reply => reply,
            }
        }
        Act::Spawn(of, children) => {
            let mut transaction = engine.begin().await?;
            let reply = transaction.step(call(StepAction::Spawn(claim.clone()))).await?;
            if matches!(reply, StepReply::Stored(_)) && !children.is_empty() {
                let children = children.iter().map(|child| child.checked_job(true)).collect();
                ids = transaction.enqueue(name(of), children).await?;
                transaction.step(call(StepAction::Adopt(ids.clone()))).await?;
            }
            transaction.commit().await?;
            reply
        }
    };
    Ok((reply, ids))
}
