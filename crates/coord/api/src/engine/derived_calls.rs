//! The calls of [`Engine`](crate::Engine) that are special cases of the internal ones.
//!
//! A storage engine implements two interfaces: the public trait `Engine`, and the more general internal traits that
//! `FullEngine` combines. Esker's engines implement only the internal form of these calls, and this macro writes the
//! public one. `Engine` documents what each call does.
//!
//! `claim` and `claim_marked` become an `exchange`, which acknowledges and claims jobs in one round trip. A *suspect*
//! is a job on its last attempt that may have crashed its worker. `Admission::UpToSuspect` ends the claim with the
//! first one, and `into_marked` returns the jobs together with a flag that says so. `claim` admits all jobs, and drops
//! that flag.
//!
//! `retry`, `fail`, `release` and `snooze` become `end_claim`. Its last argument is `None`, because they record no
//! crash.

/// Implements those calls inside the `impl Engine` of a [`FullEngine`](crate::internal::FullEngine). It may change in
/// any release.
#[doc(hidden)]
#[macro_export]
macro_rules! derived_engine_calls {
    () => {
        fn into_full(
            self: ::std::sync::Arc<Self>,
        ) -> Option<::std::sync::Arc<dyn $crate::internal::FullEngine>> {
            Some(self)
        }

        fn enqueue(
            &self,
            queue: $crate::Name,
            jobs: Vec<$crate::CheckedJob>,
        ) -> $crate::BoxFuture<'_, $crate::Result<Vec<i64>>> {
            $crate::internal::QueueEngine::enqueue_full(self, queue, $crate::internal::FullJob::plain(jobs))
        }

        fn claim(
            &self,
            queue: $crate::Name,
            worker: $crate::LocalName,
            token: i64,
            n: usize,
        ) -> $crate::BoxFuture<'_, $crate::Result<Vec<$crate::Claimed>>> {
            let admission = $crate::internal::Admission::All;
            let exchange = $crate::internal::Exchange::claim(queue, worker, token, n, admission);
            let reply = $crate::internal::QueueEngine::exchange(self, exchange);
            Box::pin(async { Ok(reply.await?.into_marked().0) })
        }

        fn claim_marked(
            &self,
            queue: $crate::Name,
            worker: $crate::LocalName,
            token: i64,
            n: usize,
        ) -> $crate::BoxFuture<'_, $crate::Result<(Vec<$crate::Claimed>, bool)>> {
            let admission = $crate::internal::Admission::UpToSuspect;
            let exchange = $crate::internal::Exchange::claim(queue, worker, token, n, admission);
            let reply = $crate::internal::QueueEngine::exchange(self, exchange);
            Box::pin(async { Ok(reply.await?.into_marked()) })
        }

        fn retry(
            &self,
            queue: $crate::Name,
            claim: $crate::Claim,
            error: Option<String>,
            delay: i64,
        ) -> $crate::BoxFuture<'_, $crate::Result<bool>> {
            let end = $crate::internal::ClaimEnd::Retry { error, delay };
            $crate::internal::QueueEngine::end_claim(self, queue, claim, end, None)
        }

        fn fail(
            &self,
            queue: $crate::Name,
            claim: $crate::Claim,
            error: Option<String>,
        ) -> $crate::BoxFuture<'_, $crate::Result<bool>> {
            $crate::internal::QueueEngine::end_claim(
                self,
                queue,
                claim,
                $crate::internal::ClaimEnd::Fail(error),
                None,
            )
        }

        fn release(
            &self,
            queue: $crate::Name,
            claim: $crate::Claim,
        ) -> $crate::BoxFuture<'_, $crate::Result<bool>> {
            $crate::internal::QueueEngine::end_claim(
                self,
                queue,
                claim,
                $crate::internal::ClaimEnd::Release,
                None,
            )
        }

        fn snooze(
            &self,
            queue: $crate::Name,
            claim: $crate::Claim,
            delay: i64,
        ) -> $crate::BoxFuture<'_, $crate::Result<bool>> {
            $crate::internal::QueueEngine::end_claim(
                self,
                queue,
                claim,
                $crate::internal::ClaimEnd::Snooze(delay),
                None,
            )
        }

        fn next_work(
            &self,
            queue: $crate::Name,
        ) -> $crate::BoxFuture<'_, $crate::Result<Option<$crate::NextTime>>> {
            let polls = $crate::internal::QueueEngine::poll_queues(self, vec![queue]);
            Box::pin(async { Ok(polls.await?[0].next_work()) })
        }

        fn redrive(&self, queue: $crate::Name, id: i64) -> $crate::BoxFuture<'_, $crate::Result<bool>> {
            $crate::internal::WorkflowEngine::redrive_from(
                self,
                queue,
                id,
                $crate::internal::StepReset::default(),
            )
        }

        fn configure(
            &self,
            queue: $crate::Name,
            change: $crate::SettingsChange,
        ) -> $crate::BoxFuture<'_, $crate::Result<$crate::QueueSettings>> {
            $crate::internal::QueueEngine::edit_settings(
                self,
                queue,
                $crate::internal::SettingsEdit::Configure(change),
            )
        }

        fn schedule(&self, schedule: $crate::CheckedSchedule) -> $crate::BoxFuture<'_, $crate::Result<i64>> {
            $crate::internal::ScheduleEngine::schedule_full(
                self,
                schedule,
                $crate::internal::JobExtras::default(),
            )
        }
    };
}
