//! Opens the connection to the relay, and schedules a new one when it is lost.

use std::time::Duration;

use esker_events_api::Backoff;
use tokio::time::Instant;

use crate::{
    CONNECT_ATTEMPTS, Error, Failure, Phase, Progress, Synchronisation, connection::check_url, mode::Mode,
    peer::Session, state::State,
};

/// The pauses before a new connection.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(1));
/// A connection that lasts this long resets the back-off.
const STABLE_AFTER: Duration = Duration::from_mins(1);

pub(super) struct ConnectionTiming {
    /// `None` if the URL is invalid, so that no attempt can succeed.
    pub(super) next_attempt: Option<Instant>,
    backoff: Backoff,
    /// The number of consecutive failures to connect.
    failed_attempts: u32,
    /// The time at which the latest connection was opened.
    opened_at: Instant,
}

impl ConnectionTiming {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            next_attempt: Some(now),
            backoff: RECONNECT,
            failed_attempts: 0,
            opened_at: now,
        }
    }
}

impl State {
    /// Drops the connection, if there is one, and makes the next one due at once (SYNC-14).
    pub(crate) fn reconnect(&mut self) {
        self.drop_connection();
        self.timing.connection.backoff.reset();
        self.timing.connection.next_attempt = Some(Instant::now());
        self.status.phase = Phase::CatchingUp;
    }

    fn drop_connection(&mut self) {
        self.peer.session = None;
        self.catch_up.lose_connection();
        self.subscription.reopen();
        self.outbox.lose_connection();
    }
}

impl Synchronisation<'_> {
    /// Makes one attempt to connect. After a failure, a mirror always retries. A one-shot sync fails at once if it has
    /// never been connected, and otherwise after `CONNECT_ATTEMPTS` attempts.
    pub(super) async fn connect(&mut self) -> Result<(), Failure> {
        // An invalid URL stops a mirror's attempts.
        if self.mode.is_continuous()
            && self.state.peer.dials_url
            && let Err(error) = check_url(&self.state.peer.url)
        {
            tracing::error!(%error, "a mirror cannot connect, and does not retry");
            self.state.timing.connection.next_attempt = None;
            self.state.status.phase = Phase::Interrupted(error.to_string());
            return Ok(());
        }

        let connecting = (self.state.peer.connect)();
        match self.state.peer.reconnect_requests.interrupt(connecting).await? {
            Ok(connection) => {
                self.state.peer.session = Some(Session::new(connection));
                self.state.timing.connection.opened_at = Instant::now();
                self.state.timing.connection.failed_attempts = 0;
                self.state.status.phase = Phase::CatchingUp;
                if let Mode::Client(client) = &mut self.mode {
                    client.retry_refused(&mut self.state);
                }
                // A mirror must fetch the events that it missed while disconnected. That is normally planned once the
                // subscription is open. If it counts as open already, there is nothing to subscribe to.
                if self.mode.is_continuous() && self.state.subscription.is_open() {
                    self.mode.plan_missed_events(&mut self.state, &self.options);
                }
                self.state.peer.has_connected = true;
                Ok(())
            }
            Err(error) => {
                self.state.timing.connection.failed_attempts += 1;
                if self.mode.is_continuous()
                    || self.state.timing.connection.failed_attempts < CONNECT_ATTEMPTS
                        && self.state.peer.has_connected
                {
                    return Err(Failure::Lost(error.to_string()));
                }
                if !self.state.peer.has_connected {
                    return Err(error.into());
                }

                let reason = error.to_string();
                Err(Error::Lost { reason }.into())
            }
        }
    }

    /// Drops the connection, and plans the next one.
    pub(crate) fn lose_connection(&mut self, reason: String) -> Result<(), Error> {
        let timing = &mut self.state.timing;
        let was_stable = timing.connection.opened_at.elapsed() > STABLE_AFTER;
        // A mirror's pass always makes progress, so progress resets the back-off only in a one-shot sync.
        let has_progressed = !self.mode.is_continuous() && timing.progress_at >= timing.connection.opened_at;
        if self.state.peer.session.is_some() && (was_stable || has_progressed) {
            timing.connection.backoff.reset();
            if let Mode::Client(client) = &mut self.mode {
                client.short_connections = 0;
            }
        }
        let pause = timing.connection.backoff.pause();
        timing.connection.next_attempt = Some(Instant::now() + pause);
        self.state.drop_connection();

        if self.mode.is_continuous() {
            tracing::warn!(error = reason, "a mirror was interrupted; reconnecting");
        }
        self.reporter.tell(Progress::Reconnecting(&reason, pause))?;
        self.state.last_refusal = Some(reason.clone());
        self.state.status.phase = Phase::Interrupted(reason);
        Ok(())
    }
}
