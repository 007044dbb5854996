//! Opens the listening connection, and finds out whether notifications arrive on it.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use esker_db_api::Backoff;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tokio_postgres::types::Type;

use super::{ListenRequest, ListenerTask, PROBE, WakeMode, session::ListeningSession};
use crate::{
    Error, presence,
    timeouts::{self, SettingScope},
};

impl ListenerTask {
    /// Opens a connection, and sets the mode. Returns `None` if the handle must poll.
    pub(super) async fn connect(&self) -> Result<Option<ListeningSession>, Error> {
        let connections = &self.shared.connections;
        let is_standby = self.refresh_is_standby().await?;
        if is_standby {
            self.mode.send_replace(WakeMode::Polling);
            return Ok(None);
        }

        let mut switch_overs = connections.switch_over().generations();
        let mut session = ListeningSession::open(self).await?;
        let has_arrived = self.send_probe(&mut session, &mut switch_overs).await?;
        if !has_arrived {
            self.mode.send_replace(WakeMode::Polling);
            return Ok(None);
        }

        // A notification has arrived, so no pooler shares this session with other clients, and its settings may be
        // changed.
        connections.with_timeout(self.configure(&session)).await?;
        self.forget_unused();
        connections
            .with_timeout(session.listen(self.channels.names()))
            .await?;
        self.mode.send_replace(WakeMode::Listening);
        Ok(Some(session))
    }

    /// Asks the server whether it is a standby, and records and returns the answer.
    async fn refresh_is_standby(&self) -> Result<bool, Error> {
        let connections = &self.shared.connections;
        let recovery = connections.read("SELECT pg_is_in_recovery()", &[]).await?;
        let is_standby = recovery.first().is_some_and(|row| row.get(0));
        let was_standby = self.shared.is_standby.swap(is_standby, Relaxed);
        if is_standby != was_standby {
            // The pool may now have connections to both the former and the new primary.
            connections.switch_over().report_read_only();
        }
        Ok(is_standby)
    }

    /// Sends a test notification, and returns whether it has reached the session in time.
    async fn send_probe(
        &self,
        session: &mut ListeningSession,
        switch_overs: &mut watch::Receiver<u64>,
    ) -> Result<bool, Error> {
        let connections = &self.shared.connections;
        connections
            .with_timeout(session.listen(vec![self.probe_channel.clone()]))
            .await?;

        let limit = self.shared.options.probe_timeout;
        // The probe uses another connection, as a pooler may deliver a notification only to its sender.
        connections
            .write(PROBE, &[(&self.probe_channel, Type::TEXT)])
            .await?;
        let arrival = tokio::select! {
            arrival = timeout(limit, session.probe_arrived.notified()) => arrival,
            // After a switch-over, the probe may have gone to another server than the one this connection listens to.
            // The switch-over also ends the polling, so the next attempt follows at once.
            _ = switch_overs.changed() => return Ok(false),
        };
        if arrival.is_err() {
            tracing::warn!(
                ?limit,
                "no notification arrived, so waiters fall back to polling; set `listener` to a URL that \
                 connects directly to Postgres"
            );
        }
        Ok(arrival.is_ok())
    }

    /// Tells the server to keep the session while it is idle, but to end it if this process goes silent. The session
    /// also takes the lock that shows the store to be in use.
    async fn configure(&self, session: &ListeningSession) -> Result<(), Error> {
        let connections = &self.shared.connections;
        let announce = presence::announce(connections.schema());
        let script = format!("{}; {announce}", timeouts::STAY_OPEN);
        session.client.batch_execute(&script).await?;
        connections
            .silence()
            .apply(&session.client, SettingScope::Session)
            .await?;
        Ok(())
    }

    /// Reconnects until it succeeds. Requests are completed at once meanwhile, because every listener is woken
    /// afterwards. Returns `None` if the handle must poll.
    pub(super) async fn reconnect(
        &self,
        requests: &mut mpsc::Receiver<ListenRequest>,
    ) -> Option<ListeningSession> {
        self.mode.send_if_modified(|mode| {
            let lost = *mode == WakeMode::Listening;
            if lost {
                *mode = WakeMode::Reconnecting;
            }
            lost
        });

        let mut wait = Duration::ZERO;
        let mut backoff = Backoff::default();
        loop {
            let pause = sleep(wait);
            let attempt = async {
                pause.await;
                self.connect().await
            };
            tokio::pin!(attempt);
            let connected = loop {
                tokio::select! {
                    connected = &mut attempt => break connected,
                    Some(request) = requests.recv() => self.complete_without_listening(request),
                }
            };

            // Channels that were requested meanwhile are listened to before anybody is woken.
            let connected = match connected {
                Ok(Some(mut session)) => {
                    let listening = session.listen(self.channels.names());
                    let listening = self.shared.connections.with_timeout(listening).await;
                    listening.map(|()| Some(session))
                }
                other => other,
            };

            match connected {
                Ok(session) => return session,
                Err(error) => tracing::warn!(%error, "cannot open the listening connection"),
            }
            wait = backoff.pause();
        }
    }
}
