//! The app's workflows. Some differ between its releases.

use std::{future::pending, sync::Arc, time::Duration};

use esker_coord_runtime::{JobContext, JobError, QueueOptions, Task, WorkflowContext, engine, sleep};
use esker_db_api::random;
use serde::{Deserialize, Serialize};

use super::{App, Chore, Release};
use crate::history::{Event, RunId};

/// The signal that the client sends.
pub(crate) const APPROVAL: &str = "approval";

/// The step that spawns children.
pub(crate) const PARCELS: &str = "parcels";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Flow {
    // These are the same in both releases.
    Sequence,
    Join,
    /// Two steps race, and the second follows other work.
    Race,
    /// A step races a branch that saves a result and goes on.
    LongRace,
    /// A failing step drops the other branch of a `try_join!`, and is compensated.
    Compensation,
    SignalOrDeadline,
    Children,
    /// A helper's step fails, and another step makes up for it.
    Fallback,
    /// A step fails, another undoes the first one, and the job dies.
    Refund,

    // The new release changes these.
    Renamed,
    MovedAndRenamed,
    Inserted,
    /// The change is guarded by a patch.
    Patched,
    /// The old release has that patch, and the new one retires it.
    Retired,
    /// The old release has retired it, and the new one lacks the call.
    Removed,
}

impl Flow {
    pub(crate) const ALL: [Self; 15] = [
        Self::Sequence,
        Self::Join,
        Self::Race,
        Self::LongRace,
        Self::Compensation,
        Self::SignalOrDeadline,
        Self::Children,
        Self::Fallback,
        Self::Refund,
        Self::Renamed,
        Self::MovedAndRenamed,
        Self::Inserted,
        Self::Patched,
        Self::Retired,
        Self::Removed,
    ];

    /// True if the releases differ without a patch.
    pub(crate) fn is_changed(self) -> bool {
        matches!(self, Self::Renamed | Self::MovedAndRenamed | Self::Inserted)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) flow: Flow,
    /// True if the handler first reads the store outside a step.
    pub(crate) looks_up: bool,
    /// True if the handler always has other work, such as a timeout around it.
    pub(crate) has_background: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Strict(pub(crate) Order);

impl Task for Strict {
    const QUEUE: &'static str = "strict";

    /// The client does not know these.
    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 4,
            ..QueueOptions::default()
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Lenient(pub(crate) Order);

impl Task for Lenient {
    const QUEUE: &'static str = "lenient";
}

type HandlerResult = Result<(), JobError>;

pub(super) async fn fulfil(order: Order, job: WorkflowContext<Arc<App>>) -> HandlerResult {
    let app = job.state();
    let handler = async |run| {
        let background = async {
            if order.has_background {
                sleep(Duration::MAX).await;
            }
            pending().await
        };

        let code = OrderRun { job: &job, app, run };
        tokio::select! {
            biased;
            done = code.follow(order) => done,
            never = background => never,
        }
    };
    app.run(&job, Vec::new(), handler).await
}

struct OrderRun<'a> {
    job: &'a WorkflowContext<Arc<App>>,
    app: &'a App,
    run: RunId,
}

impl OrderRun<'_> {
    async fn follow(&self, order: Order) -> HandlerResult {
        if order.looks_up {
            let _ignored = engine(&self.app.store)
                .get_job(self.job.queue.clone(), self.job.id)
                .await;
        }

        self.step("reserve").await?;
        match (order.flow, self.app.release) {
            (Flow::Sequence, _) => self.flaky_step("charge").await?,
            (Flow::Join, _) => self.join().await?,
            (Flow::Race, _) => self.race(self.slow_step("wallet")).await?,
            (Flow::LongRace, _) => self.race(self.slow_steps()).await?,
            (Flow::Compensation, _) => self.compensate().await?,
            (Flow::SignalOrDeadline, _) => self.await_approval().await?,
            (Flow::Children, _) => self.pack_parcels().await?,
            (Flow::Fallback, _) => self.fall_back().await?,
            (Flow::Refund, _) => return self.refund().await,

            (Flow::Renamed, Release::New) => self.steps(&["pay", "book"]).await?,
            (Flow::MovedAndRenamed, Release::New) => {
                self.step("book").await?;
                self.rest().await?;
                return self.steps(&["pay", "ship"]).await;
            }
            (Flow::Inserted, Release::New) => self.steps(&["check", "charge", "book"]).await?,
            (Flow::Retired, Release::New) | (Flow::Removed, Release::Old) => {
                self.job.retire_patch("pay").await?;
                self.steps(&["book", "pay"]).await?;
            }
            (Flow::Removed, Release::New) => self.steps(&["book", "pay"]).await?,
            (Flow::Patched, Release::New) | (Flow::Retired, Release::Old)
                if self.job.patched("pay").await? =>
            {
                self.steps(&["book", "pay"]).await?;
            }
            _ => self.steps(&["charge", "book"]).await?,
        }

        self.rest().await?;
        self.step("ship").await
    }

    async fn join(&self) -> HandlerResult {
        let slow = async {
            self.slow_step("pack").await?;
            self.step("label").await
        };
        tokio::try_join!(biased; slow, self.flaky_step("charge")).map(drop)
    }

    async fn race(&self, other: impl Future<Output = HandlerResult>) -> HandlerResult {
        // The winner decides which step follows, so a replay that takes the other branch looks changed.
        let next = tokio::select! {
            biased;
            done = self.step("card") => done.map(|()| "card receipt")?,
            done = other => done.map(|()| "other receipt")?,
        };
        self.step(next).await
    }

    async fn compensate(&self) -> HandlerResult {
        let declined = self.step_that("card", || Err(JobError::fail("declined")));
        match tokio::try_join!(biased; declined, self.slow_step("hotel")) {
            Ok(_) => Ok(()),
            Err(_) => self.step("cancel").await,
        }
    }

    async fn fall_back(&self) -> HandlerResult {
        let helper: &JobContext<Arc<App>> = self.job;
        let declined = async || {
            self.app.record(Event::StepBegan(self.run, "card"));
            HandlerResult::Err(JobError::fail("declined"))
        };
        helper.step("card", declined).await.unwrap_err();
        self.step("wallet").await
    }

    async fn refund(&self) -> HandlerResult {
        let shipped = self.step_that("ship", || Err(JobError::fail("sold out"))).await;
        self.step("refund").await?;
        shipped
    }

    async fn await_approval(&self) -> HandlerResult {
        let next = tokio::select! {
            biased;
            value = self.job.wait::<bool>(APPROVAL, Duration::MAX) => value.map(|_| "approve")?,
            done = self.job.sleep("deadline", self.app.pace.duration(15)) => done.map(|()| "remind")?,
        };
        self.step(next).await
    }

    async fn pack_parcels(&self) -> HandlerResult {
        let options = QueueOptions {
            visibility_timeout_s: self.app.pace.seconds(30),
            ..QueueOptions::default()
        };
        let chores = self.app.store.queue(Chore::QUEUE, options)?;
        let parcel = Chore::default().job()?;

        self.job.spawn(PARCELS, &chores, [parcel.clone(), parcel]).await?;
        self.job.join(PARCELS).await.map(drop)
    }

    async fn rest(&self) -> HandlerResult {
        self.job.sleep("rest", self.app.pace.duration(12)).await
    }

    async fn steps(&self, names: &[&'static str]) -> HandlerResult {
        for name in names {
            self.step(name).await?;
        }
        Ok(())
    }

    async fn slow_steps(&self) -> HandlerResult {
        self.slow_step("quote").await?;
        self.slow_step("wallet").await
    }

    /// A step after work outside of steps. That work takes another time in each run.
    async fn slow_step(&self, name: &'static str) -> HandlerResult {
        let most_ms = random(|rng| rng.choice([0, 100, 2500])).unwrap();
        self.app.pause(most_ms).await;
        self.step(name).await
    }

    async fn step(&self, name: &'static str) -> HandlerResult {
        self.step_that(name, || Ok(())).await
    }

    async fn flaky_step(&self, name: &'static str) -> HandlerResult {
        let outcome = || match random(|rng| rng.u8(..3)) {
            0 => Err(JobError::retry_in("busy", Duration::from_secs(1))),
            _ => Ok(()),
        };
        self.step_that(name, outcome).await
    }

    async fn step_that(&self, name: &'static str, outcome: fn() -> HandlerResult) -> HandlerResult {
        self.app.record(Event::StepReached(self.run, name));
        let work = async || {
            self.app.record(Event::StepBegan(self.run, name));
            self.app.pause(300).await;
            outcome()
        };
        Ok(self.job.step(name, work).await?)
    }
}
