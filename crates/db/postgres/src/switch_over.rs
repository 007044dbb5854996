//! Follows the primary when it moves behind one name (DB-16).
//!
//! Connections to the former primary stay open, but can only read. Once one is found read-only, new
//! connections are tried, and the first that can write replaces all others. Until then, the old ones serve
//! reads. This also ends a read-only period whose setting applies to new sessions only.

use std::time::Duration;

use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::{Error, connections::Connections, target::Target};

/// The shortest time between two attempts, however many writes are refused.
const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// The state that the pool, the listening connection and [`follow`] share.
#[derive(Default)]
pub(crate) struct SwitchOver {
    read_only: Notify,
    generation: watch::Sender<u64>,
}

impl SwitchOver {
    /// Reports that a connection is read-only.
    pub(crate) fn suspect(&self) {
        self.read_only.notify_one();
    }

    /// The number of switch-overs so far. Connections of an earlier generation are closed instead of being used again.
    pub(crate) fn generation(&self) -> u64 {
        *self.generation.borrow()
    }

    pub(crate) fn generations(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Returns `true` if a read-only connection is reported within this time.
    async fn is_suspected_within(&self, time: Duration) -> bool {
        timeout(time, self.read_only.notified()).await.is_ok()
    }
}

/// Replaces the connections after each switch-over. A handle that never writes notices it at a heartbeat.
pub(crate) async fn follow(connections: Connections, target: Target, heartbeat: Duration) {
    let state = connections.switch_over();
    loop {
        if !state.is_suspected_within(heartbeat).await && !connections.is_read_only().await {
            continue;
        }

        while !is_writable(&connections, &target).await {
            sleep(MIN_ATTEMPT_INTERVAL).await;
            state.is_suspected_within(heartbeat).await;
        }

        tracing::info!("Postgres accepts writes on new connections; replacing the read-only ones");
        state.generation.send_modify(|generation| *generation += 1);
        sleep(MIN_ATTEMPT_INTERVAL).await;
        // Reports up to here were about the replaced connections.
        state.is_suspected_within(Duration::ZERO).await;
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
    matches!(connections.in_time(Box::pin(asking)).await, Ok(false))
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
