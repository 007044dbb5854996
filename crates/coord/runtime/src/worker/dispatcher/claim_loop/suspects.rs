//! Keeps suspects apart from other jobs.
//!
//! Each last attempt holds one of the process's [`Permits`](isolation::Permits), and a suspect holds all (CJ-21). A
//! claim's [`Admission`] says at which last attempt or suspect it stops, and the reply reports that job as a
//! [`RiskyJob`].

use std::{pin::pin, time::Duration};

use esker_db_api::{Instant, sleep};
use futures_util::future::select;
use tokio_util::sync::CancellationToken;

use super::ClaimLoop;
use crate::{
    Admission, Result, RiskyJob,
    worker::{dispatcher::claim_planner::QueueQuota, isolation},
};

/// How long a dispatcher leaves a suspect unclaimed while its own jobs end. Meanwhile, the suspect holds up
/// the queue's other workers too.
const SUSPECT_WAIT: Duration = Duration::from_secs(5);

/// A job that a claim has met, and that must run alone.
pub(super) struct Suspect {
    pub(super) queue: usize,
    pub(super) job: RiskyJob,
    /// If the job is claimed already, it waits to start until this token is cancelled.
    pub(super) start: CancellationToken,
}

impl ClaimLoop<'_> {
    /// Claims the jobs that may start beside the running ones. Returns the suspect at which a claim has stopped, if
    /// any.
    pub(super) async fn claim(&mut self, quotas: &[QueueQuota]) -> Result<Option<Suspect>> {
        if !self.dispatcher.isolates_suspects {
            return self.exchange(quotas, Admission::All, None).await;
        }
        // Any claimed job may be a last attempt, so reserve a permit for each. This fails while a suspect of another
        // dispatcher runs or waits.
        let permits = isolation::try_reserve(quotas.iter().map(|quota| quota.count).sum());
        if permits.is_some() {
            self.last_attempts_wait_until = None;
        }

        // Without permits, leave last attempts in the queue, but only for a limited time. The other dispatcher's
        // suspect may itself be waiting for one of those jobs.
        let has_waited = self
            .last_attempts_wait_until
            .is_some_and(|end| Instant::now() >= end);
        let admission = if permits.is_some() || has_waited {
            Admission::NoSuspects
        } else {
            Admission::NoLastAttempts
        };
        self.exchange(quotas, admission, permits).await
    }

    /// Runs a suspect alone, and claims nothing else until its end (CJ-21).
    pub(super) async fn isolate(&mut self, mut suspect: Suspect) -> Result<()> {
        let stopping = &self.dispatcher.stopping;
        // Wait a limited time for the other jobs to end, and then for all permits. A suspect that is already claimed
        // occupies one slot itself.
        let preparing = async {
            select(
                pin!(self.slots.drain_to(suspect.job.is_claimed.into())),
                pin!(sleep(SUSPECT_WAIT)),
            )
            .await;
            self.slots
                .pause_for(isolation::reserve_all(suspect.job.longest_wait()))
                .await
        };
        // `permits` is `None` if the wait for them has timed out. The suspect then runs without them.
        let Some(mut permits) = stopping
            .run_until_cancelled(preparing)
            .await
            .filter(|_| !stopping.is_cancelled())
        else {
            return Ok(());
        };

        if !suspect.job.is_claimed {
            // Claim up to and including the suspect. More urgent jobs may have got in front of it, or another worker
            // may have taken it.
            let count = self.free_slots(suspect.queue).max(1);
            let quota = QueueQuota {
                count,
                ..QueueQuota::first_job(suspect.queue)
            };
            let own_permits = permits.as_mut().and_then(|permits| permits.split(count));
            match self
                .exchange(&[quota], Admission::UpToSuspect, own_permits)
                .await?
            {
                Some(claimed) => suspect = claimed,
                None => return Ok(()),
            }
        }

        // The one slot that stays occupied is the suspect's. Cancelling the token lets it start.
        self.slots.drain_to(1).await;
        suspect.start.cancel();
        self.slots.drain_to(0).await;
        Ok(())
    }
}
