//! Compaction: returns the space of deleted rows to the file system, while others read and write.
//!
//! `VACUUM` makes the space of deleted rows reusable, and truncates the free end of a table. `REINDEX CONCURRENTLY`
//! rebuilds each index beside the old one. Free space in the middle of a table stays for new rows, because only
//! `VACUUM FULL` returns it, and that locks the table.

use tokio_postgres::types::Type;

use crate::{Database, Error, connections::Connections};

/// The tables of the schema `$1`, smallest first.
const TABLES: &str = "SELECT c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = $1 AND c.relkind = 'r' ORDER BY pg_total_relation_size(c.oid)";

/// The size of those tables, with their indexes.
const BYTES: &str = "SELECT coalesce(sum(pg_total_relation_size(c.oid)), 0)::bigint FROM pg_class c \
    JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1 AND c.relkind = 'r'";

/// The invalid indexes that an interrupted `REINDEX CONCURRENTLY` has left. Postgres ends their names with `_ccnew` or
/// `_ccold`. An index that is still being built is left out.
const UNFINISHED: &str = "SELECT c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_index i ON i.indexrelid = c.oid WHERE n.nspname = $1 AND NOT i.indisvalid AND c.relname ~ '_cc(new|old)[0-9]*$' \
    AND NOT EXISTS (SELECT FROM pg_stat_progress_create_index p WHERE p.index_relid = c.oid)";

/// A parallel vacuum would reserve more shared memory than a container has (DB-81).
const VACUUM: &str = "VACUUM (INDEX_CLEANUP ON, TRUNCATE ON, PARALLEL 0)";

impl Database {
    /// Returns the space of deleted rows to the file system, as far as that blocks nobody. `report` gets the number of
    /// tables that are done, and their total. Returns the size of the schema's tables and indexes before and after, in bytes.
    ///
    /// The largest index temporarily needs twice its space. The role must own the tables.
    pub async fn compact(&self, mut report: impl FnMut(u64, u64) + Send) -> Result<(u64, u64), Error> {
        let connections = &self.shared().connections;
        let before = schema_bytes(connections).await?;

        for index in select_names(connections, UNFINISHED).await? {
            run_on_relation(connections, "DROP INDEX CONCURRENTLY IF EXISTS", &index).await?;
        }

        let tables = select_names(connections, TABLES).await?;
        for (done, table) in (1..).zip(&tables) {
            run_on_relation(connections, VACUUM, table).await?;
            run_on_relation(connections, "REINDEX TABLE CONCURRENTLY", table).await?;
            report(done, tables.len() as u64);
        }
        Ok((before, schema_bytes(connections).await?))
    }
}

async fn select_names(connections: &Connections, sql: &str) -> Result<Vec<String>, Error> {
    let rows = connections
        .read(sql, &[(&connections.schema(), Type::TEXT)])
        .await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

async fn schema_bytes(connections: &Connections) -> Result<u64, Error> {
    let rows = connections
        .read(BYTES, &[(&connections.schema(), Type::TEXT)])
        .await?;
    Ok(rows
        .first()
        .map_or(0, |row| u64::try_from(row.get::<_, i64>(0)).unwrap_or_default()))
}

async fn run_on_relation(connections: &Connections, command: &str, name: &str) -> Result<(), Error> {
    // These commands cannot run in a transaction. Doubling a quote escapes it in an identifier.
    let name = name.replace('"', "\"\"");
    connections
        .run_outside_transaction(&format!("{command} {{schema}}.\"{name}\""))
        .await
}
