//! Carries out a program's requests: jobs, streams, notifications and locks (WORK-05), and the test clock (WORK-06).
//!
//! In the methods of each topic, `tag` identifies the request, `closed` is cancelled when the program closes the
//! request or ends, and the return value is the last reply.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use esker_coord_runtime::{Attempt, JobPage, Queue, SettingsChange};
use esker_coord_runtime::{Observers, fire_due_schedules, work_ready_observed};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    consumers::{BatchForwarder, consumers_of},
    failures::{FailureReport, ReportSender, WorkerObserver},
    link::OnHang,
    messages::{Json, Request, to_json},
    options::{QueueSpec, ceil_seconds, duration},
    run::Forwarder,
    schedules::{self, ListedSchedule},
    session::Session,
    setup::{declare, remove_undeclared},
    status::{StatusExtras, outcome, status},
};

impl Session<'_> {
    /// Returns the queue with this stored name, which may be that of an outbox.
    fn queue(&self, name: &str) -> Result<Queue, esker_coord_runtime::Error> {
        self.store.inspected_queue(name)
    }

    /// Carries out a request, and returns its last reply.
    pub(super) async fn handle(
        &self,
        tag: u64,
        request: Request,
        closed: &CancellationToken,
    ) -> anyhow::Result<Json> {
        let store = self.store;
        Ok(match request {
            Request::Enqueue(job) => to_json(&job.enqueue(store).await?),
            Request::EnqueueOrFind(job) => job.enqueue_or_find(store).await?,
            Request::EnqueueJobs(batch) => to_json(&batch.enqueue(store).await?),
            Request::Find(find) => to_json(&find.job_id(store).await?),
            Request::Jobs(listing) => to_json(&listing.page(store).await?),
            Request::ListJobs(listing) => to_json(&listing.page(store).await?),
            Request::Pause { queue } => self.set_paused(&queue, true).await?,
            Request::Resume { queue } => self.set_paused(&queue, false).await?,
            Request::Redrive { queue, id, force } => to_json(&self.redrive(&queue, id, force).await?),
            Request::Outcome { queue, id, waiter } => to_json(&outcome(store, &queue, id, waiter).await?),
            Request::DeleteDead { queue, id } => to_json(&self.queue(&queue)?.delete_dead(id).await?),
            Request::RedriveAll { queue } => {
                to_json(&self.queue(&queue)?.redrive_in_slices().await?.finish().await?)
            }
            Request::Schedule(schedule) => to_json(&schedule.store(store).await?),
            Request::PrepareSchedule(schedule) => to_json(&schedule.prepare(store).await?),
            Request::ListSchedules(listing) => to_json(&listing.page(store).await?),
            Request::GetSchedule { name } => {
                to_json(&store.get_schedule(&name).await?.map(ListedSchedule::from))
            }
            Request::PauseSchedule { name } => to_json(&store.pause_schedule(&name).await?),
            Request::ResumeSchedule { name } => to_json(&store.resume_schedule(&name).await?),
            Request::Unschedule { name } => to_json(&store.unschedule(&name).await?),
            Request::Status {
                queue,
                id,
                progress,
                payload,
            } => to_json(&status(&self.queue(&queue)?, id, StatusExtras { progress, payload }).await?),
            Request::Cancel { queue, id, children } => to_json(&self.cancel(&queue, id, children).await?),
            Request::Signal {
                queue,
                id,
                name,
                value,
            } => to_json(&self.queue(&queue)?.signal(id, &name, &value).await?),
            Request::Send {
                queue,
                id,
                name,
                value,
            } => to_json(&self.queue(&queue)?.send(id, &name, &value).await?),
            Request::Clear { queue, schedules } => to_json(&self.clear(&queue, schedules).await?),
            Request::Publish { stream, payload, key } => {
                let (stream, payload) = (store.stream(&stream)?, payload.get().to_owned());
                to_json(&stream.publish_with_key(key.as_deref(), payload).await?)
            }
            Request::PublishEvents(events) => to_json(&events.publish(store).await?),
            Request::Read(read) => read.answer(self, closed).await?,
            Request::Subscribe(_) | Request::More {} => unreachable!("`take_requests` has these"),
            Request::SaveOffset {
                stream,
                consumer,
                offset,
            } => to_json(&store.stream(&stream)?.save_offset(&consumer, offset).await?),
            Request::NewestOffset { stream } => to_json(&store.stream(&stream)?.newest_offset().await?),
            Request::SavedOffset { stream, consumer } => {
                to_json(&store.stream(&stream)?.get_offset(&consumer).await?)
            }
            Request::PauseConsumer(pause) => to_json(&pause.apply(store).await?),
            Request::Seek(seek) => to_json(&seek.apply(store).await?),
            Request::Rewind { stream, consumer } => to_json(&store.stream(&stream)?.rewind(&consumer).await?),
            Request::Skip {
                stream,
                consumer,
                offset,
            } => to_json(&store.stream(&stream)?.skip(&consumer, offset).await?),
            Request::Trim { stream, offset } => {
                let mut trim = store.stream(&stream)?.trim_in_slices(offset).await?;
                to_json(&trim.finish().await?)
            }
            Request::TrimConsumed { stream } => to_json(&store.stream(&stream)?.trim_consumed().await?),
            Request::DeleteConsumer { stream, consumer } => {
                to_json(&store.stream(&stream)?.delete_consumer(&consumer).await?)
            }
            Request::DeleteStream { stream } => to_json(&store.stream(&stream)?.delete().await?),
            Request::Notify { channel } => to_json(&store.notify(&channel, "").await?),
            Request::Listen { channel } => self.listen(tag, &channel, closed).await?,
            Request::Lock { name, ttl, seconds } => {
                self.hold_lock(tag, &name, duration(ttl), seconds, closed).await?
            }
            Request::AdvanceOffset(advance) => to_json(&advance.save(store).await?),
            Request::RemoveUndeclared { app, queues } => {
                to_json(&remove_undeclared(store, app.as_deref(), &queues).await?)
            }
            Request::RunReady {
                app,
                queues,
                failures,
            } => self.run_ready(app.as_deref(), &queues, failures).await?,
            Request::Direct {} => to_json(&self.link.has_direct_answers()),
            Request::Advance { seconds } => self.advance_clock(seconds)?,
            // Only a misplaced `hello` gets here: `take_requests` handles `close`, and the link handles `retire`.
            Request::Hello(_) | Request::Close {} | Request::Retire {} => {
                anyhow::bail!("`hello` is the first request of a process of `esker worker`")
            }
        })
    }

    /// Moves the test clock forward, and returns the new time.
    fn advance_clock(&self, seconds: f64) -> anyhow::Result<Json> {
        let clock = self
            .clock
            .context("the clock moves only with `esker connect --manual-clock`")?;
        clock.advance(ceil_seconds(seconds));
        Ok(to_json(&clock.now()))
    }

    async fn set_paused(&self, queue: &str, is_paused: bool) -> anyhow::Result<Json> {
        self.queue(queue)?
            .configure(SettingsChange::new().paused(is_paused))
            .await?;
        Ok(to_json(&()))
    }

    async fn redrive(&self, queue: &str, id: i64, is_forced: bool) -> anyhow::Result<bool> {
        let queue = self.queue(queue)?;
        Ok(if is_forced {
            queue.force_redrive(id, None).await?
        } else {
            queue.redrive(id).await?
        })
    }

    async fn cancel(&self, queue: &str, id: i64, with_children: Option<bool>) -> anyhow::Result<bool> {
        let queue = self.queue(queue)?;
        Ok(match with_children {
            Some(false) => queue.cancel_without_children(id).await?,
            _ => queue.cancel(id).await?,
        })
    }

    /// Empties a queue, and returns the number of deleted jobs. Its schedules are removed first, so that they add no
    /// further job.
    async fn clear(&self, queue: &str, with_schedules: bool) -> anyhow::Result<u64> {
        let queue = self.queue(queue)?;
        if with_schedules {
            schedules::remove_all(self.store, &queue).await?;
        }
        clear(&queue).await
    }

    /// Fires the schedules that are due, and sends the program one job or batch at a time until none is ready. Returns
    /// the number of runs.
    ///
    /// An app's tests use this in place of a worker. `specs` describes the queues and consumers that the program
    /// handles. With `reports_failures`, the program also gets a report of each failure.
    async fn run_ready(
        &self,
        app: Option<&str>,
        specs: &[QueueSpec],
        reports_failures: bool,
    ) -> anyhow::Result<Json> {
        // Store the settings and schedules of the queues, as a worker does when it starts.
        let (queues, _) = declare(self.store, app, specs).await?;

        let (report_sender, mut reports) = ReportSender::channel();
        let forwarder = Forwarder {
            store: self.store,
            reports: reports_failures.then_some(&report_sender),
            on_hang: OnHang::Wait,
        };
        let observers = Observers {
            failures: forwarder.reports.map(WorkerObserver::reporting_to),
            metrics: None,
        };

        let mut consumers = consumers_of(self.store, specs)?;
        let this_program = async || Arc::clone(self.link);

        let mut runs = 0;
        fire_due_schedules(self.store).await?;
        loop {
            let runs_before = runs;
            for (spec, queue) in &queues {
                let handler = async |job: &Attempt| {
                    // A test may stand at a breakpoint.
                    job.set_timeout(Duration::MAX);
                    forwarder.forward(spec, job, self.link).await
                };
                runs += work_ready_observed(queue, &observers, handler).await?.claimed;
                self.deliver_all(&mut reports).await;
            }

            for (spec, consumer) in std::mem::take(&mut consumers) {
                let never_stopped = CancellationToken::new();
                let batches =
                    BatchForwarder::new(spec, this_program, forwarder.reports, OnHang::Wait, never_stopped);
                let ready = consumer.run_ready(&batches).await?;
                runs += ready.batches;
                self.deliver_all(&mut reports).await;

                // A consumer never gives up, so one that keeps failing would never let this loop end.
                if !ready.is_stuck {
                    consumers.push((spec, consumer));
                }
            }

            // A run may enqueue or publish further work, so only a pass without runs ends the loop.
            if runs == runs_before {
                return Ok(to_json(&runs));
            }
        }
    }

    /// Sends the program the reports of failures that have collected.
    async fn deliver_all(&self, reports: &mut mpsc::UnboundedReceiver<FailureReport>) {
        while let Ok(mut report) = reports.try_recv() {
            report.deliver(async { Some(Arc::clone(self.link)) }).await;
        }
    }
}

/// Deletes a queue's idempotency keys and its live and dead jobs, and returns the number of jobs.
async fn clear(queue: &Queue) -> anyhow::Result<u64> {
    let (engine, name) = esker_coord_runtime::engine_of(queue);
    engine.forget_idempotency_keys(name).await?;

    let mut page = JobPage::default();
    let mut deleted = 0;
    loop {
        let jobs = queue.jobs(page).await?;
        let Some(last) = jobs.last() else {
            return Ok(deleted + queue.purge_dead().await?);
        };

        page = page.after(last.id);
        for job in &jobs {
            deleted += u64::from(queue.cancel_without_children(job.id).await?);
        }
    }
}
