//! Builds deferred indexes in the background, with `CREATE INDEX CONCURRENTLY`, so that writers are not blocked.
//!
//! Every process that opens the database tries this. One builds each index, and the others wait for it. An
//! interrupted build leaves an invalid index, which the next attempt drops first.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tokio_postgres::types::Type;
use tokio_util::sync::CancellationToken;

use crate::{Error, connections::Connections, stats::Counters};

/// An index that only maintenance or inspection needs. New tables get it at once. On existing tables it is built after
/// the handle has opened, without blocking writers. Until then, the work that needs it reads more rows.
#[derive(Debug, Clone, Copy)]
pub struct DeferredIndex {
    /// The index's name.
    pub name: &'static str,
    /// The table's name, and the columns and the condition that follow it in `CREATE INDEX`.
    pub on: &'static str,
}

/// The shortest pause before checking again on an index that another process builds.
const MIN_RECHECK_PAUSE: Duration = Duration::from_millis(100);

const VALID: i32 = 1;
const BEING_BUILT: i32 = 2;

/// Selects [`VALID`], [`BEING_BUILT`], or 0 after an interrupted build.
const INDEX_STATE: &str = "SELECT CASE WHEN i.indisvalid THEN 1 WHEN EXISTS \
    (SELECT 1 FROM pg_stat_progress_create_index p WHERE p.index_relid = c.oid) THEN 2 ELSE 0 END \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_index i ON i.indexrelid = c.oid \
    WHERE n.nspname = $1 AND c.relname = $2";

/// Builds the indexes that are missing or unusable, unless the handle ends before.
pub(crate) async fn build(
    connections: Connections,
    indexes: Vec<DeferredIndex>,
    stats: Arc<Counters>,
    stop: CancellationToken,
) {
    match stop.run_until_cancelled(build_all(&connections, &indexes)).await {
        Some(Ok(())) => stats.indexes_ready.store(true, Relaxed),
        Some(Err(Error::Closed)) | None => {}
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot build an index; the next process that opens the database will retry");
        }
    }
}

/// Resolves when every index is there.
pub(crate) fn build_all<'a>(
    connections: &'a Connections,
    indexes: &'a [DeferredIndex],
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        loop {
            match build_missing(connections, indexes).await {
                Ok(true) => return Ok(()),
                // Another process is building one of the indexes.
                Ok(false) => {}
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error),
            }
            // The pause is random, so that processes whose builds have conflicted do not try again together.
            sleep(MIN_RECHECK_PAUSE * fastrand::u32(1..=8)).await;
        }
    })
}

/// Builds the missing indexes. Returns `false` if another process is still building one.
async fn build_missing(connections: &Connections, indexes: &[DeferredIndex]) -> Result<bool, Error> {
    let schema = connections.schema();
    let mut ready = true;
    for DeferredIndex { name, on } in indexes {
        let found = connections
            .read(INDEX_STATE, &[(&schema, Type::TEXT), (name, Type::TEXT)])
            .await?;

        match found.first().map(|row| row.get::<_, i32>(0)) {
            Some(VALID) => continue,
            Some(BEING_BUILT) => {
                ready = false;
                continue;
            }
            // An interrupted build has left the index invalid.
            Some(_) => {
                connections
                    .run_outside_transaction(&format!("DROP INDEX CONCURRENTLY IF EXISTS {{schema}}.{name}"))
                    .await?;
            }
            None => {}
        }

        connections
            .run_outside_transaction(&format!(
                "CREATE INDEX CONCURRENTLY IF NOT EXISTS {name} ON {{schema}}.{on}"
            ))
            .await?;
        tracing::debug!(schema, index = name, "index built");
    }
    Ok(ready)
}
