//! Vacuums tables in which updates and deletes have left many dead row versions.
//!
//! A worker looks for its next job at the start of an index, where the entries of finished jobs gather. Each such
//! search scans them until a vacuum has removed them. The server's own vacuum runs once a minute at best, and a busy
//! queue finishes a million jobs in that time. So each handle counts the rows that it makes
//! obsolete, and vacuums in a background task.
//!
//! Only the table's owner may vacuum it (from Postgres 17 also a role with `MAINTAIN`). Other roles depend on the
//! server's own vacuum.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{Error, connections::Connections, error::CommitPhase, stats::Counters};

/// The number of dead row versions that starts a vacuum. Scanning their index entries takes some 0.1 ms.
const DEAD_ROW_THRESHOLD: u64 = 40_000;

/// The pause after a vacuum, as a multiple of its duration. A vacuum of a large table reads its indexes completely, and
/// removes nothing while an older transaction stays open.
const PAUSE_FACTOR: u32 = 3;

/// The caller appends the table's name. The statement skips a table that is locked, and blocks neither readers nor
/// writers. It always cleans the indexes, which the searches scan. It never truncates the table, because that would
/// cancel a dump on a standby (DB-52). A parallel vacuum would reserve more shared memory than a container has (DB-81).
const VACUUM: &str = "VACUUM (SKIP_LOCKED, INDEX_CLEANUP ON, TRUNCATE OFF, PARALLEL 0) {schema}.";

/// The row versions of each table that this handle made obsolete since the table's last vacuum. Each handle counts its own,
/// so that several together vacuum as often as one would.
#[derive(Default)]
pub(crate) struct DeadRows {
    tables: Mutex<BTreeMap<&'static str, u64>>,
    threshold_reached: Notify,
}

impl DeadRows {
    pub(crate) fn add(&self, table: &'static str, rows: u64) {
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let dead = tables.entry(table).or_default();
        *dead += rows;
        if *dead >= DEAD_ROW_THRESHOLD {
            self.threshold_reached.notify_one();
        }
    }

    /// Returns a table that needs a vacuum, and resets its count.
    fn take(&self) -> Option<&'static str> {
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let (table, dead) = tables.iter_mut().find(|(_, dead)| **dead >= DEAD_ROW_THRESHOLD)?;
        *dead = 0;
        Some(table)
    }
}

/// Vacuums each table with enough dead rows, until the handle ends.
pub(crate) async fn run(
    dead_rows: Arc<DeadRows>,
    connections: Connections,
    stats: Arc<Counters>,
    stop: CancellationToken,
) {
    loop {
        let Some(table) = dead_rows.take() else {
            tokio::select! {
                () = dead_rows.threshold_reached.notified() => continue,
                () = stop.cancelled() => return,
            }
        };

        let begun = Instant::now();
        match vacuum(&connections, table, &stop).await {
            Ok(()) => stats.vacuums.increment(),
            Err(Error::Closed) => return,
            Err(error) => tracing::warn!(%error, table, "cannot vacuum the table"),
        }

        tokio::select! {
            () = sleep(begun.elapsed() * PAUSE_FACTOR) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Vacuums once, on a connection of its own; cancelled when the handle ends.
async fn vacuum(connections: &Connections, table: &str, stop: &CancellationToken) -> Result<(), Error> {
    let client = connections.detached_connection().await?;
    let sql = connections.sql(VACUUM) + table;
    tokio::select! {
        vacuumed = client.batch_execute(&sql) => vacuumed.map_err(|error| Error::statement(error, CommitPhase::Commit)),
        () = stop.cancelled() => {
            connections.cancel(client);
            Err(Error::Closed)
        }
    }
}
