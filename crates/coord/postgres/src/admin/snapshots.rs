//! Finds the holder of the oldest snapshot (CI-20).
//!
//! A transaction that stays open for long keeps PostgreSQL's vacuum from removing the rows of finished jobs. The
//! dashboard and `doctor` therefore report its holder.

use esker_coord_api::HeldSnapshot;
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use crate::Error;

const OLDEST: &str = include_str!("snapshots.sql");

/// Reads only the server's own views, so it needs no rights on the store.
pub(crate) async fn oldest(database: &Database) -> Result<Option<HeldSnapshot>, Error> {
    let rows = database.read(OLDEST, &[(&database.now(), Type::INT8)]).await?;
    Ok(rows.first().map(|row| HeldSnapshot {
        kind: row.get("kind"),
        holder: row.get("holder"),
        description: row.get("description"),
        remedy: row.get("remedy"),
        transactions: row.get("transactions"),
        seconds: row.get("seconds"),
    }))
}
