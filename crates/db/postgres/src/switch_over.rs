//! Follows a *switch-over*: another server becomes the primary, and the same host name leads to it (DB-16).
//!
//! Connections to the former primary stay open, but can only read. Once one is found read-only, new connections are
//! tried. As soon as one of them can write, all old connections are replaced. Until then, the old ones serve reads.
//!
//! The same steps help after an operator has turned `default_transaction_read_only` off again for a database or a role,
//! because only new sessions see that change.

use std::time::Duration;

use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::{Error, connections::Connections, target::Target};

/// The shortest time between two attempts, however many writes are refused.
const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// The state that the pool, the connection for `LISTEN` and [`follow`] share.
#[derive(Default)]
pub(crate) struct SwitchOver {
    read_only_reported: Notify,
    generation: watch::Sender<u64>,
}

impl SwitchOver {
    /// Starts the search for the new primary.
    pub(crate) fn report_read_only(&self) {
        self.read_only_reported.notify_one();
    }

    /// The number of switch-overs so far. Connections of an earlier generation are closed instead of being used again.
    pub(crate) fn generation(&self) -> u64 {
        *self.generation.borrow()
    }

    /// Returns a receiver that sees each later switch-over.
    pub(crate) fn generations(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    async fn is_reported_within(&self, time: Duration) -> bool {
        timeout(time, self.read_only_reported.notified()).await.is_ok()
    }
}

/// Counts up the generation after each switch-over, which makes the pool and the listening connection reconnect. It
/// also checks a pooled connection once in each `heartbeat`, so that a process that never writes notices too.
pub(crate) async fn follow(connections: Connections, target: Target, heartbeat: Duration) {
    let state = connections.switch_over();
    loop {
        if !state.is_reported_within(heartbeat).await && !connections.probe_read_only().await {
            continue;
        }

        while !is_writable(&connections, &target).await {
            sleep(MIN_ATTEMPT_INTERVAL).await;
            // The next attempt follows the next report, or a heartbeat without one.
            state.is_reported_within(heartbeat).await;
        }

        tracing::info!("Postgres accepts writes on new connections; replacing the read-only ones");
        state.generation.send_modify(|generation| *generation += 1);
        sleep(MIN_ATTEMPT_INTERVAL).await;
        // This discards any pending report, which was about the replaced connections.
        state.is_reported_within(Duration::ZERO).await;
    }
}

/// Returns `true` if a new connection can write.
pub(crate) async fn is_writable(connections: &Connections, target: &Target) -> bool {
    let asking = async {
        let (client, connection) = Box::pin(target.connect()).await?;
        // Dropping the client ends the connection in good order, so that the server logs no error.
        let (answer, _ended) = tokio::join!(async move { is_read_only(&client).await }, connection);
        answer
    };
    matches!(connections.with_timeout(Box::pin(asking)).await, Ok(false))
}

pub(crate) async fn is_read_only(client: &Client) -> Result<bool, Error> {
    is_read_only_after("", client).await
}

/// Runs a statement, and asks in the same round trip whether the session is read-only.
pub(crate) async fn is_read_only_after(statement: &str, client: &Client) -> Result<bool, Error> {
    let answer = client
        .simple_query(&format!("{statement}; SHOW transaction_read_only"))
        .await?;
    Ok(answer
        .iter()
        .any(|message| matches!(message, SimpleQueryMessage::Row(row) if row.get(0) == Some("on"))))
}
