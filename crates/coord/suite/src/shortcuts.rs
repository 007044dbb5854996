//! Special cases of an engine's calls, for tests.

use esker_coord_runtime::{
    Admission, Claim, ClaimEnd, Claimed, Engine, Exchange, LocalName, Name, NextTime, Result,
};

/// Special cases of an engine's calls.
pub trait Shortcuts: Engine {
    /// Claims up to `n` jobs.
    fn claim(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
        n: usize,
    ) -> impl Future<Output = Result<Vec<Claimed>>> + Send {
        let reply = self.exchange(Exchange::claim(queue, worker, token, n, Admission::All));
        async { Ok(reply.await?.into_claim().jobs) }
    }

    /// Like `claim`, but stops after the first suspect, and says whether it did (CJ-21).
    fn claim_marked(
        &self,
        queue: Name,
        worker: LocalName,
        token: i64,
        n: usize,
    ) -> impl Future<Output = Result<(Vec<Claimed>, bool)>> + Send {
        let reply = self.exchange(Exchange::claim(queue, worker, token, n, Admission::UpToSuspect));
        async {
            let claim = reply.await?.into_claim();
            Ok((claim.jobs, claim.risky.is_some()))
        }
    }

    /// Ends a claim whose process has not crashed.
    fn end(&self, queue: Name, claim: Claim, end: ClaimEnd) -> impl Future<Output = Result<bool>> + Send {
        let ending = self.end_claim(queue, claim, end, None);
        async move { Ok(ending.await?.is_some()) }
    }

    /// Returns when a queue next has a job to claim or to mark as dead (CQ-07).
    fn next_work(&self, queue: Name) -> impl Future<Output = Result<Option<NextTime>>> + Send {
        let polls = self.poll_queues(vec![queue]);
        async { Ok(polls.await?[0].next_work()) }
    }
}

impl<E: Engine + ?Sized> Shortcuts for E {}
