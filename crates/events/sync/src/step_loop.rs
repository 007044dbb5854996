//! The main loop, in which subscribing, sending and catching up take turns on one connection.
//!
//! Each iteration collects the new events of both sides, publishes the status, and then takes the step that is due or
//! waits for one. A step sends only a few requests, and can be repeated after any failure.

mod connecting;
mod reporting;

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::time::{Instant, sleep_until};

use self::connecting::ConnectionTiming;
use crate::{Error, Failure, Synchronisation, mode::Mode, reporter::REPORT_INTERVAL, state::State};

/// The time without progress after which a one-shot sync ends, and reports what is left.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// The time between two saves of the sync position, while there is work and once there is none.
const SAVE_WHEN_BUSY: Duration = Duration::from_secs(5);
const SAVE_WHEN_IDLE: Duration = Duration::from_secs(1);
/// The most live messages that are read between two steps.
const MAX_LIVE_BURST: usize = 1_000;

/// The timing of the loop.
pub(crate) struct LoopTiming {
    /// The time of the last progress, from which `STALL_TIMEOUT` counts.
    progress_at: Instant,
    /// The time at which the sync position was last saved.
    saved_at: Instant,
    connection: ConnectionTiming,
    /// True if the last step was an upload, so that sending and catching up can alternate.
    has_sent_last: bool,
    /// Set once a connection was lost during authentication. Later connections authenticate before any
    /// step, so that a step which makes the relay hang up is recognised as the cause.
    authenticates_first: bool,
}

impl LoopTiming {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self {
            progress_at: now,
            saved_at: now,
            connection: ConnectionTiming::new(now),
            has_sent_last: false,
            authenticates_first: false,
        }
    }
}

/// A unit of the loop's work.
#[derive(Clone, Copy)]
enum Step {
    Connect,
    /// Opens the subscription.
    Subscribe,
    /// Uploads a batch from the outbox.
    Send,
    /// Advances the current task of the catch-up.
    CatchUp,
}

impl State {
    pub(crate) fn has_due_step(&mut self) -> bool {
        self.schedule_step().is_some_and(|(_, at)| at <= Instant::now())
    }

    /// Returns the step that is due first, and its time. It postpones the uploads that would block downloads.
    fn schedule_step(&mut self) -> Option<(Step, Instant)> {
        if self.peer.session.is_none() {
            return self.timing.connection.next_attempt.map(|at| (Step::Connect, at));
        }

        let now = Instant::now();
        let send = self.outbox.next_due(now).map(|at| (Step::Send, at));

        // A full outbox must not hold up downloads, so the uploads are left to a later pass.
        let mut is_blocked = self.catch_up.needs_free_slots() && self.outbox.free_slots() == 0;
        if is_blocked && self.catch_up.has_downloads() && send.is_none_or(|(_, at)| at > now) {
            self.catch_up.postpone_uploads();
            is_blocked = false;
        }
        let catch_up = (!self.catch_up.is_done() && !is_blocked)
            .then_some((Step::CatchUp, self.catch_up.retries.not_before));

        // Sending and catching up alternate. `now.max` makes all steps that are already due tie, and the first of them
        // in the list wins.
        let (first, second) = if self.timing.has_sent_last {
            (catch_up, send)
        } else {
            (send, catch_up)
        };
        let steps = [
            self.subscription
                .due(self.catch_up.is_done())
                .map(|at| (Step::Subscribe, at)),
            first,
            second,
        ];
        steps.into_iter().flatten().min_by_key(|(_, at)| now.max(*at))
    }

    /// Restarts the time after which a one-shot sync gives up.
    pub(crate) fn made_progress(&mut self) {
        self.timing.progress_at = Instant::now();
    }
}

impl Synchronisation<'_> {
    /// Takes steps until a one-shot sync has none left, or the store fails.
    ///
    /// The future is boxed, so that it is compiled in this crate, and not in each caller's.
    pub(crate) fn take_steps(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.step_loop())
    }

    async fn step_loop(&mut self) -> Result<(), Error> {
        self.state.timing.progress_at = Instant::now();
        loop {
            self.collect_changes().await?;

            let pass_due = self.end_or_begin_catch_up().await?;

            self.publish_status();
            if !self.mode.is_continuous() && self.state.catch_up.is_done() && self.state.outbox.len() == 0 {
                return Ok(());
            }

            let now = Instant::now();
            let next = self.state.schedule_step();
            let due = next.filter(|(_, at)| *at <= now).map(|(step, _)| step);

            let save_interval = if due.is_some() {
                SAVE_WHEN_BUSY
            } else {
                SAVE_WHEN_IDLE
            };
            let save_check_due = self.save_if_due(now, save_interval).await?;

            let result = match due {
                Some(step) => Box::pin(self.take_step(step)).await,
                // A one-shot sync gives up if no step becomes due within `STALL_TIMEOUT` of its last progress.
                None if !self.mode.is_continuous()
                    && next.is_none_or(|(_, at)| at > self.state.timing.progress_at + STALL_TIMEOUT) =>
                {
                    return Ok(());
                }
                None => {
                    let until = [
                        next.map(|(_, at)| at),
                        pass_due,
                        self.state.catch_up.late_answer_deadline(),
                        Some(save_check_due),
                    ];
                    self.idle(until.into_iter().flatten().min().unwrap_or(now)).await
                }
            };
            self.handle_failure(result).await?;

            // A step may finish without ever waiting, and the loop would then starve other tasks.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Saves the sync position if the last save is at least `interval` old. Returns the time at which to check again.
    async fn save_if_due(&mut self, now: Instant, interval: Duration) -> Result<Instant, Error> {
        let save_due = self.state.timing.saved_at + interval;
        if save_due > now {
            return Ok(save_due);
        }
        self.save_sync_position().await?;
        self.state.timing.saved_at = Instant::now();
        // Right after a save there is nothing new to save.
        Ok(now + REPORT_INTERVAL)
    }

    /// Ends a catch-up that has no tasks left, and begins a pass if one is due. Returns the time of the next pass, if
    /// only a pause delays it.
    async fn end_or_begin_catch_up(&mut self) -> Result<Option<Instant>, Error> {
        // A catch-up without tasks ends once its last events are stored.
        if self.state.is_catching_up && self.state.catch_up.is_done() {
            self.store_arrived().await?;
            match &mut self.mode {
                Mode::OneShot => {}
                Mode::Mirror(mirror) => mirror.end_catch_up(&mut self.state, self.options.clock.now()),
                // An app may exit as soon as it is up to date.
                Mode::Client(_) => self.save_sync_position().await?,
            }
        }
        // No pass begins while `is_catching_up` is set.
        if self.state.catch_up.is_done() {
            self.state.is_catching_up = false;
        }
        let pass_due = self.mode.plan_pass(&mut self.state, &self.options);
        if !self.state.catch_up.is_done() {
            self.state.is_catching_up = true;
        }
        Ok(pass_due)
    }

    /// Takes in the relay's live events, an app's calls, and the store's new events.
    async fn collect_changes(&mut self) -> Result<(), Error> {
        // List the events whose delivery the app awaits before reading its settings and the store. Every event and
        // setting from before the app's call is then known when `queue_awaited` decides whether to send it.
        let awaited = match &self.mode {
            Mode::Client(client) => Some(client.awaited_deliveries()),
            Mode::OneShot | Mode::Mirror(_) => None,
        };

        self.take_live_events().await?;
        if let Mode::Client(client) = &mut self.mode {
            let applied = client
                .follow_settings(&*self.store, &mut self.state, &self.options.clock)
                .await;
            self.handle_failure(applied).await?;
        }
        self.follow_store().await?;

        if let (Mode::Client(client), Some(awaited)) = (&self.mode, awaited) {
            client
                .queue_awaited(&*self.store, &mut self.state.outbox, awaited)
                .await?;
        }
        Ok(())
    }

    async fn take_step(&mut self, step: Step) -> Result<(), Failure> {
        if !matches!(step, Step::Subscribe) {
            self.state.timing.has_sent_last = matches!(step, Step::Send);
        }
        match step {
            Step::Connect => {
                self.connect().await?;
                if self.state.timing.authenticates_first {
                    self.authenticate().await?;
                }
                Ok(())
            }
            Step::Subscribe => self.subscribe().await,
            Step::Send => self.send_batch().await,
            Step::CatchUp => {
                self.catch_up_step().await?;
                if self.mode.is_client() {
                    // A user waits for these events, so they do not wait for a full batch.
                    self.begin_storing().await?;
                }
                Ok(())
            }
        }
    }

    /// Waits for a time, or for anything that needs attention.
    async fn idle(&mut self, until: Instant) -> Result<(), Failure> {
        self.begin_storing().await?;
        let is_connected = self.state.peer.session.is_some();
        let has_free_slots = !self.state.outbox.is_full();

        tokio::select! {
            () = sleep_until(until) => {}
            () = self.mode.wait(has_free_slots) => {}
            stored = self.state.receiver.next_stored() => self.count_stored(stored?)?,
            message = self.state.peer.receive(), if is_connected => {
                // `receive` keeps live events for `take_live_events`. Other messages are ignored,
                // because no request is open.
                message?;
                for _ in 0..MAX_LIVE_BURST {
                    let Some(message) = self.state.peer.receive().now_or_never() else { break };
                    message?;
                }
            }
        }
        Ok(())
    }

    /// Deals with the failure of a step, so that it can be repeated. A challenge is answered, and a lost connection
    /// is replaced. Only a final failure ends the loop.
    async fn handle_failure(&mut self, mut result: Result<(), Failure>) -> Result<(), Error> {
        if matches!(result, Err(Failure::Challenged)) {
            result = self.authenticate().await.map(drop);
            self.state.timing.authenticates_first |= matches!(result, Err(Failure::Lost(_)));
        }

        match result {
            Err(Failure::Final(error)) => Err(error),
            Err(Failure::Lost(reason)) => self.lose_connection(reason),
            _ => Ok(()),
        }
    }

    /// Answers the relay's challenge, and returns whether there was one. The subscription is then reopened,
    /// because an unauthenticated one would miss private events.
    pub(crate) async fn authenticate(&mut self) -> Result<bool, Failure> {
        let has_authenticated = self.state.peer.authenticate(&self.options.clock).await?;
        if has_authenticated {
            self.state.peer.unsubscribe();
            self.state.subscription.reopen();
        }
        Ok(has_authenticated)
    }
}
