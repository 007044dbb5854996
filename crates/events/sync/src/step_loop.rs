//! The main loop of a `Synchronisation`, which transfers events between the local store and one relay, its `peer`.
//! Subscribing, sending and catching up take turns on one connection.
//!
//! Each iteration collects the new events of both sides, publishes the status, and then takes the step that is due or
//! waits for one. A step sends only a few requests, and can be repeated after any failure.
//!
//! There are three modes. A *single run* ends once it has caught up. A *mirror* (`self.following` is set) runs forever.
//! A *client* (`self.client` is set too) is the mirror of an app, which can change its settings and wait for the
//! *delivery* of an event to the relay.
//!
//! The *catch-up* finds the older events that only one side has, by a stack of *tasks*. A *pass* is a catch-up over all
//! matching events. The *outbox* holds the events that wait for upload, and the *receiver* stores the downloads in
//! batches. The *subscription* brings the relay's new, or *live*, events. The *sync position* is the unfinished work,
//! which is saved in the store to survive a restart. A *challenge* is the relay's request to authenticate (NIP-42).

use std::{future::pending, time::Duration};

use esker_events_api::Backoff;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

use crate::{
    CONNECT_ATTEMPTS, Error, Failure, Phase, Progress, Synchronisation, client::called_by_app,
    connection::check_url, peer::Session,
};

/// The time without progress after which a single run ends, and reports what is left.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// The pauses before a new connection.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(1));
/// The time between two saves of the sync position, while there is work and once there is none.
const SAVE_WHEN_BUSY: Duration = Duration::from_secs(5);
const SAVE_WHEN_IDLE: Duration = Duration::from_secs(1);
/// The time between two lines in the log about a mirror that is not up to date.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);
/// The most live messages that are read between two steps.
const MAX_LIVE_BURST: usize = 1_000;

/// The timing of the loop.
pub(crate) struct LoopTiming {
    /// The time of the last progress, from which `STALL_TIMEOUT` counts.
    progress_at: Instant,
    /// The time at which the sync position was last saved.
    saved_at: Instant,
    /// The growing pause before the next attempt to connect.
    reconnect: Backoff,
    /// The time of the next attempt to connect. `None` if the URL is invalid, so that no attempt can succeed.
    connect_at: Option<Instant>,
    /// The time at which the latest connection was opened.
    connected_at: Instant,
    /// The number of consecutive failed attempts to connect.
    failed_connects: u32,
    /// True if the last step was an upload, so that sending and catching up can alternate.
    has_sent_last: bool,
    /// Set once a connection was lost during authentication. Later connections authenticate before any
    /// step, so that a step which makes the relay hang up is recognised as the cause.
    authenticates_first: bool,
    /// The last status in the log, and its time.
    reported: Option<(String, Instant)>,
    /// True if the status in `reported` was "up to date".
    was_up_to_date: bool,
}

impl LoopTiming {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self {
            progress_at: now,
            saved_at: now,
            reconnect: RECONNECT,
            connect_at: Some(now),
            connected_at: now,
            failed_connects: 0,
            has_sent_last: false,
            authenticates_first: false,
            reported: None,
            was_up_to_date: false,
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

impl Synchronisation<'_> {
    /// Takes steps until a single run has none left, or the store fails.
    ///
    /// The future is boxed, so that it is compiled in this crate, and not in each caller's.
    pub(crate) fn take_steps(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.step_loop())
    }

    async fn step_loop(&mut self) -> Result<(), Error> {
        self.timing.progress_at = Instant::now();
        loop {
            // List the events whose delivery the app awaits before reading its settings and the store. Every event and
            // setting from before the app's call is then known when `queue_awaited` decides whether to send it.
            let awaited = self.awaited_deliveries();

            // Collect the relay's live events, the app's changed settings, and the store's new events.
            self.take_live_events().await?;
            let applied = self.follow_settings().await;
            self.handle(applied).await?;
            self.follow_store().await?;
            self.queue_awaited(awaited).await?;

            // A catch-up without tasks ends once its last events are stored.
            if self.is_catching_up && self.catch_up.is_done() {
                self.store_arrived().await?;
                self.end_catch_up();
                if self.client.is_some() {
                    // An app may exit as soon as it is up to date.
                    self.save_sync_position().await?;
                }
            }
            // `plan_pass` begins a pass if one is due, and otherwise returns when to ask again. It begins none while
            // `is_catching_up` is set, so the flag is cleared first if no task is left, and set again if there are new
            // ones.
            self.is_catching_up &= !self.catch_up.is_done();
            let pass_due = self.plan_pass();
            self.is_catching_up |= !self.catch_up.is_done();

            self.publish_status();
            if self.following.is_none() && self.catch_up.is_done() && self.outbox.len() == 0 {
                return Ok(());
            }

            let now = Instant::now();
            let next = self.next_step();
            let due = next.filter(|(_, at)| *at <= now).map(|(step, _)| step);

            let save_interval = if due.is_some() {
                SAVE_WHEN_BUSY
            } else {
                SAVE_WHEN_IDLE
            };
            let save_due = self.timing.saved_at + save_interval;
            let saves = save_due <= now;
            if saves {
                self.save_sync_position().await?;
                self.timing.saved_at = Instant::now();
            }

            let done = match due {
                Some(step) => Box::pin(self.take(step)).await,
                // A single run gives up if no step becomes due within `STALL_TIMEOUT` of its last progress.
                None if self.following.is_none()
                    && next.is_none_or(|(_, at)| at > self.timing.progress_at + STALL_TIMEOUT) =>
                {
                    return Ok(());
                }
                None => {
                    // Sleep until the next step, the next pass, the deadline for the relay's overdue answer to a
                    // reconciliation (NIP-77), or the next save. Right after a save there is nothing new to save, so
                    // `REPORT_INTERVAL` takes its place.
                    let until = [
                        next.map(|(_, at)| at),
                        pass_due,
                        self.probe_deadline(),
                        Some(if saves { now + REPORT_INTERVAL } else { save_due }),
                    ];
                    self.idle(until.into_iter().flatten().min().unwrap_or(now)).await
                }
            };
            self.handle(done).await?;

            // A step may finish without ever waiting, and the loop would then starve other tasks.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Returns `true` once a mirror has found that it can never connect.
    pub(crate) fn has_invalid_url(&self) -> bool {
        self.timing.connect_at.is_none()
    }

    pub(crate) fn has_due_step(&mut self) -> bool {
        self.next_step().is_some_and(|(_, at)| at <= Instant::now())
    }

    /// The step that is due first, and its time.
    fn next_step(&mut self) -> Option<(Step, Instant)> {
        if self.peer.session.is_none() {
            return self.timing.connect_at.map(|at| (Step::Connect, at));
        }

        let now = Instant::now();
        let send = self.outbox.next_due(now).map(|at| (Step::Send, at));

        // A full outbox must not hold up downloads, so the uploads are left to a later pass.
        let mut is_blocked = self.catch_up.needs_free_slots() && self.outbox.free_slots() == 0;
        if is_blocked && self.catch_up.has_downloads() && send.is_none_or(|(_, at)| at > now) {
            self.catch_up.postpone_uploads();
            is_blocked = false;
        }
        let catch_up =
            (!self.catch_up.is_done() && !is_blocked).then_some((Step::CatchUp, self.catch_up.not_before));

        // Sending and catching up alternate. `now.max` makes all steps that are already due tie, and the first of them
        // in the list wins.
        let (first, second) = if self.timing.has_sent_last {
            (catch_up, send)
        } else {
            (send, catch_up)
        };
        let steps = [
            self.subscription_due().map(|at| (Step::Subscribe, at)),
            first,
            second,
        ];
        steps.into_iter().flatten().min_by_key(|(_, at)| now.max(*at))
    }

    async fn take(&mut self, step: Step) -> Result<(), Failure> {
        if !matches!(step, Step::Subscribe) {
            self.timing.has_sent_last = matches!(step, Step::Send);
        }
        match step {
            Step::Connect => {
                self.connect().await?;
                if self.timing.authenticates_first {
                    self.authenticate().await?;
                }
                Ok(())
            }
            Step::Subscribe => self.subscribe().await,
            Step::Send => self.send_batch().await,
            Step::CatchUp => {
                self.catch_up_step().await?;
                if self.client.is_some() {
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
        let is_connected = self.peer.session.is_some();
        let has_free_slots = !self.outbox.is_full();
        let following = self.following.as_mut();
        // A mirror also wakes when the store has new events.
        let news = async {
            match following {
                Some(following) => following.wait(has_free_slots).await,
                None => pending().await,
            }
        };

        tokio::select! {
            () = sleep_until(until) => {}
            () = news => {}
            () = called_by_app(self.client.as_deref()) => {}
            stored = self.receiver.next_stored() => self.count_stored(stored?)?,
            message = self.peer.receive(), if is_connected => {
                // `receive` keeps live events for `take_live_events`. Other messages are ignored,
                // because no request is open.
                message?;
                for _ in 0..MAX_LIVE_BURST {
                    let Some(message) = self.peer.receive().now_or_never() else { break };
                    message?;
                }
            }
        }
        Ok(())
    }

    /// Deals with the failure of a step, so that it can be repeated. A challenge is answered, and a lost connection
    /// is replaced. Only a final failure ends the loop.
    async fn handle(&mut self, mut done: Result<(), Failure>) -> Result<(), Error> {
        if matches!(done, Err(Failure::Challenged)) {
            done = self.authenticate().await.map(drop);
            self.timing.authenticates_first |= matches!(done, Err(Failure::Lost(_)));
        }

        match done {
            Err(Failure::Final(error)) => Err(error),
            Err(Failure::Lost(reason)) => self.lose_connection(reason),
            _ => Ok(()),
        }
    }

    /// Answers the relay's challenge, and returns whether there was one. The subscription is then reopened,
    /// because an unauthenticated one would miss private events.
    pub(crate) async fn authenticate(&mut self) -> Result<bool, Failure> {
        let has_authenticated = self.peer.authenticate(&self.clock).await?;
        if has_authenticated {
            self.peer.unsubscribe();
            self.subscription.reopen();
        }
        Ok(has_authenticated)
    }

    /// Makes one attempt to connect. After a failure, a mirror always retries. A single run fails at once if it has
    /// never been connected, and otherwise after `CONNECT_ATTEMPTS` attempts.
    async fn connect(&mut self) -> Result<(), Failure> {
        // An invalid URL stops a mirror's attempts. `dials_url` is false if the caller supplies its own connections.
        if self.following.is_some()
            && self.peer.dials_url
            && let Err(error) = check_url(&self.peer.url)
        {
            tracing::error!(%error, "a mirror cannot connect, and does not retry");
            self.timing.connect_at = None;
            self.status.phase = Phase::Interrupted(error.to_string());
            return Ok(());
        }

        let connecting = (self.peer.connect)();
        match self.peer.reconnect_requests.interrupt(connecting).await? {
            Ok(connection) => {
                self.peer.session = Some(Session::new(connection));
                self.timing.connected_at = Instant::now();
                self.timing.failed_connects = 0;
                self.status.phase = Phase::CatchingUp;
                // A client retries what the relay has refused on earlier connections.
                self.retry_refused();
                // A mirror must fetch the events that it missed while disconnected. That is normally planned once the
                // subscription is open. If it counts as open already, there is nothing to subscribe to.
                if self.following.is_some() && self.subscription.is_open() {
                    self.plan_missed_events();
                }
                self.has_connected = true;
                Ok(())
            }
            Err(error) => {
                self.timing.failed_connects += 1;
                if self.following.is_some()
                    || self.timing.failed_connects < CONNECT_ATTEMPTS && self.has_connected
                {
                    return Err(Failure::Lost(error.to_string()));
                }
                if !self.has_connected {
                    return Err(error.into());
                }

                let reason = error.to_string();
                Err(Error::Lost { reason }.into())
            }
        }
    }

    /// Drops the connection, and plans the next one.
    pub(crate) fn lose_connection(&mut self, reason: String) -> Result<(), Error> {
        let timing = &mut self.timing;
        // A connection that lasted for a minute resets the back-off.
        let was_stable = timing.connected_at.elapsed() > REPORT_INTERVAL;
        // A mirror's pass always makes progress, so progress resets the back-off only in a single run.
        let has_progressed = self.following.is_none() && timing.progress_at >= timing.connected_at;
        if self.peer.session.is_some() && (was_stable || has_progressed) {
            timing.reconnect.reset();
            if let Some(client) = &mut self.client {
                // This count limits how often `retry_refused` retries on connections that keep failing.
                client.short_connections = 0;
            }
        }
        let pause = timing.reconnect.pause();
        timing.connect_at = Some(Instant::now() + pause);
        self.drop_connection();

        if self.following.is_some() {
            tracing::warn!(error = reason, "a mirror was interrupted; reconnecting");
        }
        (self.on_progress)(Progress::Reconnecting(&reason, pause))?;
        self.last_refusal = Some(reason.clone());
        self.status.phase = Phase::Interrupted(reason);
        Ok(())
    }

    /// Drops the connection, if there is one, and makes the next one due at once (SYNC-14).
    pub(crate) fn reconnect(&mut self) {
        self.drop_connection();
        self.timing.reconnect.reset();
        self.timing.connect_at = Some(Instant::now());
        self.status.phase = Phase::CatchingUp;
    }

    fn drop_connection(&mut self) {
        self.peer.session = None;
        self.catch_up.lose_connection();
        self.subscription.reopen();
        self.outbox.lose_connection();
    }

    /// Restarts the time after which a single run gives up.
    pub(crate) fn made_progress(&mut self) {
        self.timing.progress_at = Instant::now();
    }

    /// Passes the counts of transferred events to the progress callback.
    pub(crate) fn report_figures(&mut self) -> Result<(), Error> {
        Ok((self.on_progress)(Progress::Transferred(&self.status.figures))?)
    }

    /// Brings the status up to date, and tells those who watch it.
    pub(crate) fn publish_status(&mut self) {
        let possible_gaps = self
            .catch_up
            .possible_gaps
            .iter()
            .cloned()
            .chain(self.mirror_possible_gaps())
            .collect();
        // A mirror learns of the relay's new events if it is subscribed, or if it polls because the relay has refused
        // the subscription. Neither counts until the app's changed download filters are in use.
        let is_listening =
            (self.subscription.is_open() || self.subscription.refusal.is_some()) && !self.has_new_downloads();

        let status = &mut self.status;
        status.doubts = possible_gaps;
        status.waiting = (self.outbox.len() + self.catch_up.pending_uploads()) as u64;
        if status.waiting == 0 {
            status.waiting_reason = None;
        }
        if !matches!(status.phase, Phase::Interrupted(_)) {
            let has_caught_up = self.catch_up.is_done() && is_listening && self.peer.session.is_some();
            status.phase = if has_caught_up {
                Phase::CaughtUp
            } else {
                Phase::CatchingUp
            };
        }

        let Some(watchers) = &self.watchers else { return };
        watchers.send_if_modified(|published| {
            // A status is withheld if it predates the app's latest settings or its request to reconnect.
            let is_outdated = self.status.phase == Phase::CaughtUp && self.has_new_settings()
                || self.peer.reconnect_requests.is_pending();
            let is_news = *published != self.status && !is_outdated;
            if is_news {
                published.clone_from(&self.status);
            }
            is_news
        });
        self.report();
    }

    /// Logs a mirror's status when it catches up, and at most once a minute while it stays behind.
    fn report(&mut self) {
        let status = &self.status;
        let timing = &mut self.timing;

        let has_problem =
            status.phase != Phase::CaughtUp || status.is_incomplete() || status.waiting_reason.is_some();
        // True if the last line is old enough. A mirror that has logged nothing yet stays quiet until it has caught up.
        let may_log_again = timing
            .reported
            .as_ref()
            .map_or(status.phase == Phase::CaughtUp, |(_, at)| {
                at.elapsed() >= REPORT_INTERVAL
            });
        let became_up_to_date = status.is_up_to_date() && !timing.was_up_to_date;

        // A problem is logged once the interval has passed. It is logged at once if the mirror was up to date and is
        // still caught up, for example when an upload has to wait.
        if became_up_to_date
            || has_problem && (may_log_again || timing.was_up_to_date && status.phase == Phase::CaughtUp)
        {
            let line = status.to_string();
            if became_up_to_date {
                tracing::info!(status = line, "a mirror is up to date");
            } else if timing.reported.as_ref().is_none_or(|(last, _)| *last != line) {
                tracing::warn!(status = line, "a mirror is behind");
            }
            timing.reported = Some((line, Instant::now()));
            timing.was_up_to_date = became_up_to_date;
        }
    }
}
