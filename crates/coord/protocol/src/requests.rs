//! Handles a program's requests: jobs, streams, notifications and locks (WORK-05), and the test clock
//! (WORK-06).
//!
//! - A program's requests run concurrently, so their replies can come in any order.
//! - A request is open until its last reply. A lock, a listener and a subscription reply several times, until the
//!   program sends `close` with their tag.
//! - When the program ends, all of its open requests are closed, which releases its locks.
//!
//! The *program* is an app in another language, and the `Link` is the connection to it. A *tag* is the number that
//! the program gives a request, and that each reply repeats.
//!
//! Two commands serve programs:
//!
//! - `esker connect` serves the program that has started it, and needs no greeting. It calls the function `serve`.
//! - `esker worker` serves programs that run jobs, and that it has started or that have started it. Such a program
//!   must first send `hello`, which says what it can run. The worker handles that request, and this module the rest.
//!
//! The store has *queues* of jobs, and *streams*: logs of events, each at an *offset*. A *consumer* is a named reader
//! of a stream, which saves its offset. A *subscription* follows a stream, and sends the next events whenever the
//! program asks for `more`. A *run* is the program's handling of one attempt of a job, or of one batch of a consumer's
//! events.

use std::{cell::Cell, collections::HashMap, pin::pin, rc::Rc, sync::Arc, time::Duration};

use anyhow::Context as _;
use esker_coord_runtime::{Attempt, Clock, JobPage, Queue, SettingsChange, Store};
use esker_coord_runtime::{Observers, fire_due_schedules, work_ready_observed};
use esker_db_api::allow_blocking;
use futures_util::{
    StreamExt as _,
    future::{Either, LocalBoxFuture},
    stream::FuturesUnordered,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    consumers::{BatchForwarder, consumers_of},
    failures::{FailureReport, ReportSender, WorkerObserver},
    link::{AnswerSize, Incoming, Link, OnHang, Parsed},
    messages::{Hello, Json, Outgoing, Request, to_json},
    options::{QueueSpec, ceil_seconds, duration},
    run::Forwarder,
    schedules::{self, ListedSchedule},
    setup::{declare, remove_undeclared},
    status::{outcome, status},
};

/// The most requests that a program may have open, apart from its subscriptions.
const MAX_REQUESTS: usize = 10_000;

/// The most open subscriptions. They have their own limit, so that a program with many readers of streams can still
/// make other requests.
const MAX_SUBSCRIPTIONS: usize = 100_000;

/// The time that open requests have to finish after their program has ended.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// One program, and the store that it uses.
pub(crate) struct Session<'a> {
    pub(crate) store: &'a Store,
    pub(crate) link: &'a Arc<Link>,
    /// The store's clock, if a test moves it.
    pub(crate) clock: Option<&'a Clock>,
    /// True if the thread runs no jobs and serves no other program.
    pub(crate) has_own_thread: bool,
}

impl Request {
    /// Returns `true` if the request may stay open until the program sends another line, so that it must not keep Esker
    /// from reading. Such a request holds only names.
    fn awaits_program(&self) -> bool {
        matches!(
            self,
            Self::Lock { .. } | Self::Listen { .. } | Self::Read(_) | Self::RunReady { .. }
        )
    }

    /// Returns `true` if the answer may have stored data, such as payloads or results.
    fn has_large_answer(&self) -> bool {
        matches!(
            self,
            Self::Jobs(_)
                | Self::ListJobs(_)
                | Self::Outcome { .. }
                | Self::Status { .. }
                | Self::GetSchedule { .. }
                | Self::ListSchedules(_)
                | Self::Read(_)
        )
    }

    /// Returns `true` if each answer takes one short commit (DB-80).
    fn is_short_write(&self) -> bool {
        matches!(
            self,
            Self::Enqueue(_)
                | Self::EnqueueOrFind(_)
                | Self::Publish { .. }
                | Self::Notify { .. }
                | Self::Lock { .. }
                | Self::Signal { .. }
                | Self::Send { .. }
                | Self::SaveOffset { .. }
                | Self::AdvanceOffset(_)
        )
    }
}

/// Serves a program on standard input and output until it closes its side. `clock` is the store's clock, if a test
/// moves it.
#[inline(never)]
pub fn serve<'a>(store: &'a Store, clock: Option<&'a Clock>) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        let session = |link| Session {
            store,
            link,
            clock,
            has_own_thread: true,
        };

        // Non-blocking pipes and sockets need no threads of their own. Dropping `_restore` makes them blocking again.
        #[cfg(unix)]
        let direct_link = Arc::new(Link::with_direct_answers());
        let link = Arc::new(Link::default());
        #[cfg(unix)]
        if super::stdio::can_be_nonblocking()
            && let Ok((input, output, _restore)) = super::stdio::nonblocking()
        {
            return match super::stdio::reverse_of_input() {
                Some(direct_output) => {
                    let session = session(&direct_link);
                    tokio::join!(biased; session.serve(input, output, None), direct_link.write_direct(direct_output)).0
                }
                None => session(&link).serve(input, output, None).await,
            };
        }
        session(&link)
            .serve(tokio::io::stdin(), tokio::io::stdout(), None)
            .await;
    })
}

impl Session<'_> {
    /// Serves a program that has started Esker, until it closes its side. `take_requests` explains `hello_sender`.
    pub(super) async fn serve(
        &self,
        input: impl AsyncRead + Unpin,
        output: impl AsyncWrite + Unpin,
        hello_sender: Option<oneshot::Sender<Parsed<Hello>>>,
    ) {
        let answering = async {
            let cleanup = self.take_requests(input, hello_sender).await;
            self.link.end("it has closed its connection".to_owned());
            cleanup.await;
            self.link.close();
        };
        tokio::join!(biased; answering, self.link.write(output));
    }

    /// Handles requests until the program closes its side or the link ends.
    ///
    /// Under `esker worker`, `hello_sender` gets the program's first request, parsed as `hello`, or else an error.
    /// Under `esker connect`, it is `None`.
    ///
    /// Returns a future that finishes the open requests, which releases the program's locks.
    pub(super) async fn take_requests(
        &self,
        input: impl AsyncRead + Unpin,
        mut hello_sender: Option<oneshot::Sender<Parsed<Hello>>>,
    ) -> impl Future<Output = ()> {
        let (sender, mut requests) = mpsc::channel(64);
        // The open requests. Each future resolves to its tag after its last reply.
        let mut open = FuturesUnordered::new();
        // Each open request has a token, which `close` cancels. A subscription also has a signal for `more`.
        let mut close_tokens = HashMap::<u64, CancellationToken>::new();
        let mut subscriptions = HashMap::<u64, Arc<Notify>>::new();

        let mut lines = pin!(async {
            tokio::select! {
                () = self.link.read(input, sender) => {}
                _ = self.link.ended() => {}
            }
        });
        let mut is_reading = true;
        // With one open request, nothing else needs the thread: no other lock is renewed, and no reader waits.
        let has_one_request = Rc::new(Cell::new(false));

        loop {
            has_one_request.set(close_tokens.len() == 1 && requests.is_empty());
            let Incoming { tag, request, charge } = tokio::select! {
                // The input has ended. The loop goes on until it has taken the requests that are still queued.
                () = &mut lines, if is_reading => {
                    is_reading = false;
                    requests.close();
                    continue;
                }
                Some(tag) = open.next() => {
                    close_tokens.remove(&tag);
                    subscriptions.remove(&tag);
                    continue;
                }
                request = requests.recv() => match request {
                    Some(request) => request,
                    None => break,
                },
            };

            if let Some(hello_sender) = hello_sender.take() {
                let _stopped = hello_sender.send(request.and_then(|request| match request {
                    Request::Hello(body) => Hello::parse(tag, &body),
                    _ => Err("its first request is not `hello`".to_owned()),
                }));
                continue;
            }

            match request {
                Ok(Request::Close {}) => match close_tokens.get(&tag) {
                    Some(closed) => closed.cancel(),
                    // The request has just ended, and its last answer has taken the usual way.
                    None if self.link.awaits_direct_answer(tag) => self.reply(tag, Ok(to_json(&()))),
                    None => {}
                },
                Ok(Request::More {}) => subscriptions.get(&tag).map_or((), |more| more.notify_one()),
                Ok(_) if close_tokens.contains_key(&tag) => {
                    self.reply(tag, Err(anyhow::anyhow!("this request is open already")));
                }
                Ok(Request::Subscribe(_)) if subscriptions.len() == MAX_SUBSCRIPTIONS => {
                    self.reply(
                        tag,
                        Err(anyhow::anyhow!("{MAX_SUBSCRIPTIONS} subscriptions are open")),
                    );
                }
                Ok(Request::Subscribe(request)) => {
                    let closed = close_tokens.entry(tag).or_default().clone();
                    let more = Arc::clone(subscriptions.entry(tag).or_default());
                    open.push(Either::Left(async move {
                        self.reply(tag, self.subscribe(tag, &request, &more, &closed).await);
                        tag
                    }));
                }
                // Every open request has a close token, so the difference counts those that are no subscriptions.
                Ok(_) if close_tokens.len() - subscriptions.len() == MAX_REQUESTS => {
                    self.reply(tag, Err(anyhow::anyhow!("{MAX_REQUESTS} requests are open")));
                }
                Ok(request) => {
                    let closed = close_tokens.entry(tag).or_default().clone();
                    let charge = (!request.awaits_program()).then_some(charge);
                    let is_short = self.has_own_thread && request.is_short_write();
                    let has_one_request = Rc::clone(&has_one_request);
                    // This future is large, and would otherwise set the size of each subscription.
                    open.push(Either::Right(Box::pin(async move {
                        let may_block = || is_short && has_one_request.get();
                        allow_blocking(may_block, pin!(self.answer(tag, request, &closed))).await;
                        drop(charge);
                        tag
                    })));
                }
                Err(reason) => self.reply(tag, Err(anyhow::anyhow!(reason))),
            }
        }

        // No more requests arrive, so close the open ones. `count` polls them all to their end.
        has_one_request.set(false);
        close_tokens.values().for_each(CancellationToken::cancel);
        async move { drop(timeout(CLEANUP_TIMEOUT, open.count()).await) }
    }

    /// Carries out a request, and sends its last reply.
    async fn answer(&self, tag: u64, request: Request, closed: &CancellationToken) {
        let is_large = request.has_large_answer();
        // A `read` may wait for events, and takes its turn only afterwards.
        let takes_turn = is_large && !request.awaits_program();
        let handling = pin!(self.handle(tag, request, closed));
        let result = if takes_turn {
            self.link.read_large(handling).await
        } else {
            handling.await
        };

        match result {
            Ok(value) if is_large => self.reply_large(tag, value),
            result => self.reply(tag, result),
        }
    }

    /// Sends one small reply to the request with this tag.
    pub(super) fn reply(&self, tag: u64, result: anyhow::Result<Json>) {
        let message = result.map_or_else(
            |error| Outgoing::Error {
                text: format!("{error:#}"),
            },
            |value| Outgoing::Ok { value },
        );
        self.link.answer(tag, &message, AnswerSize::Small);
    }

    /// Sends a reply that has waited for room on the link.
    pub(super) fn reply_large(&self, tag: u64, value: Json) {
        self.link.answer(tag, &Outgoing::Ok { value }, AnswerSize::Large);
    }

    /// Returns the queue with this stored name. That may be the queue of an outbox, which holds deliveries to external
    /// systems.
    fn queue(&self, name: &str) -> Result<Queue, esker_coord_runtime::Error> {
        self.store.inspected_queue(name)
    }

    /// Carries out a request, and returns its last reply. `closed` is cancelled when the program closes the request.
    async fn handle(&self, tag: u64, request: Request, closed: &CancellationToken) -> anyhow::Result<Json> {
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
            // A redrive makes dead jobs pending again.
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
            } => to_json(&status(&self.queue(&queue)?, id, progress, payload).await?),
            Request::Cancel { queue, id, children } => to_json(&self.cancel(&queue, id, children).await?),
            // `Signal` gives one value to a job's `wait` call. `Send` adds a value for its `receive` calls.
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
            Request::PauseConsumer(pause) => to_json(&pause.run(store).await?),
            Request::Seek(seek) => to_json(&seek.run(store).await?),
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
            // Removes the stored entries, such as schedules, that the app's code no longer declares.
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
        // The forwarder sends a job to the program. `OnHang::Wait` leaves the program alive if it ignores a
        // cancellation.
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
        while let Ok(report) = reports.try_recv() {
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
