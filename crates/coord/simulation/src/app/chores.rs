//! The app's jobs without steps.

use std::future::pending;

use esker_coord_runtime::{Attempt, JobError, Task};
use esker_db_api::random;
use fastrand::Rng;
use serde::{Deserialize, Serialize};

use super::{App, Limit};
use crate::history::{Event, RunId};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chore {
    /// The longest time that its work takes.
    pub(crate) most_ms: u64,
    pub(crate) ending: Ending,
    /// Its serial key, which is also that key's limit.
    pub(crate) serial: Option<u8>,
    /// Its tenant, which is also that tenant's limit.
    pub(crate) tenant: Option<u8>,
    pub(crate) expires: bool,
    pub(crate) is_delayed: bool,
}

impl Task for Chore {
    const QUEUE: &'static str = "chores";
}

/// A chore in another queue, which not every worker serves. It has the same serial keys and tenants.
#[derive(Serialize, Deserialize)]
pub(crate) struct Errand(pub(crate) Chore);

impl Task for Errand {
    const QUEUE: &'static str = "errands";
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ending {
    #[default]
    Succeeds,
    FailsOnce,
    TimesOutOnce,
    MaySnooze,
    AcksInTransaction,
}

/// The job of the schedule.
#[derive(Serialize, Deserialize)]
pub(crate) struct Tick;

impl Task for Tick {
    const QUEUE: &'static str = "ticks";
}

impl App {
    pub(super) async fn tick(&self, job: &Attempt) -> Result<(), JobError> {
        self.run(job, Vec::new(), async |_| Ok(())).await
    }

    pub(super) async fn do_chore(&self, chore: Chore, job: &Attempt) -> Result<(), JobError> {
        let groups = [
            ("serial key", chore.serial.map(usize::from)),
            ("tenant", chore.tenant.map(usize::from)),
            (
                "queue",
                self.chore_limit.filter(|_| job.queue.as_str() == Chore::QUEUE),
            ),
        ];
        let limit = |(kind, most): (&str, Option<usize>)| {
            most.map(|most| Limit {
                group: format!("{kind} {most}"),
                most,
            })
        };
        let limits = groups.into_iter().filter_map(limit).collect();

        let handler = async |run| {
            self.pause(chore.most_ms).await;
            self.end_chore(chore.ending, job, run).await
        };
        self.run(job, limits, handler).await
    }

    async fn end_chore(&self, ending: Ending, job: &Attempt, run: RunId) -> Result<(), JobError> {
        match ending {
            Ending::FailsOnce if job.attempts == 1 => Err(JobError::retry("the first attempt fails")),
            Ending::TimesOutOnce if job.attempts == 1 => {
                job.set_timeout(self.pace.millis(2000));
                pending().await
            }
            Ending::MaySnooze if random(Rng::bool) => Err(JobError::snooze_for(self.pace.duration(3))),
            Ending::AcksInTransaction => {
                let mut transaction = self.store.begin().await?;
                job.ack_in(&mut transaction).await?;

                // The commit lets the next job start before this handler hears of it.
                self.record(Event::RunSucceeded(run));
                self.record(Event::RunEnded(run));
                Ok(transaction.commit().await?)
            }
            _ => Ok(()),
        }
    }
}
