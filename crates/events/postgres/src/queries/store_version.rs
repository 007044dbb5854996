//! Two requests that read the present state of the store from the primary server.
//!
//! `VersionRequest` tells whether the cached heads are still current.
//! `RouteRequest` tells whether a replica is recent enough to answer a query.
//!
//! Concurrent requests share one statement: a `Batcher` collects them, and passes them to one `Call::run`. That
//! statement starts after each of them was made, so none gets a stale answer.

use esker_db_postgres::{Call, Database, Error};

use super::source::GENERATION;
use crate::{heads::StoreVersion, log, replicas::LogEnd};

/// A request for the current version. The answer is `None` if the store has not recorded a generation yet.
pub(crate) struct VersionRequest;

impl Call for VersionRequest {
    type Answer = Option<StoreVersion>;

    /// One statement runs at a time, and the requests that arrive meanwhile share the next.
    const IN_FLIGHT: usize = 1;

    /// A request adds no work to the statement, so a batch may have any number of them.
    fn weight(&self) -> usize {
        0
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Option<StoreVersion>>, Error> {
        let sql = format!("SELECT {GENERATION}, last_offset FROM {{schema}}.event_log");
        let rows = log::read_row(database, &sql).await?;
        let row = log::only_row(&rows)?;

        let generation: Option<i64> = row.get(0);
        let offset: i64 = row.get(1);
        Ok(vec![
            generation
                .map(|generation| StoreVersion { generation, offset });
            calls.len()
        ])
    }
}

/// A request for the state that a replica must have reached before it may answer a query in the primary's place.
///
/// The statement mixes (`#` is XOR) the table's OID into the log's epoch, so that a restored dump counts as another
/// log.
pub(crate) struct RouteRequest;

/// The answer to a [`RouteRequest`].
#[derive(Clone, Copy)]
pub(crate) struct PrimaryState {
    /// The end of the primary's change log, which a replica must have reached.
    pub(super) end: LogEnd,
    /// `None` if the store has not recorded a generation yet.
    pub(super) generation: Option<i64>,
    /// True after a fail-over or a restore, until the log has skipped the offsets of the commits that may have been
    /// lost.
    pub(super) has_new_timeline: bool,
}

impl Call for RouteRequest {
    type Answer = PrimaryState;

    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        0
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<PrimaryState>, Error> {
        // `timeline()` changes with each fail-over and restore, and the column `timeline` is the value that the log has
        // recorded. `IS TRUE` turns a null into `false`.
        let sql = format!(
            "SELECT epoch # tableoid::bigint, last_offset, resumed_at, {GENERATION}, \
             (timeline <> {{schema}}.timeline()) IS TRUE FROM {{schema}}.event_log"
        );
        let rows = log::read_row(database, &sql).await?;
        let row = log::only_row(&rows)?;

        let state = PrimaryState {
            end: LogEnd {
                epoch: row.get(0),
                offset: row.get(1),
                resumed_at: row.get(2),
            },
            generation: row.get(3),
            has_new_timeline: row.get(4),
        };
        Ok(vec![state; calls.len()])
    }
}
