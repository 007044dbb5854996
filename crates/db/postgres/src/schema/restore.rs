//! Notices that a store was restored from a dump.
//!
//! Clients may have seen offsets and fences that such a store has lost. So a restore changes the store's *timeline*
//! (`history.sql`), a number whose change makes those counters jump ahead.

use crate::{connections::Connections, pool::Connection};

/// Returns a row if the store was restored from a dump, and this role can record that.
///
/// The table `history` has one row. Its *place* is a hash of the table's oid and of the transaction that wrote the row.
/// The row records that place in a column. A restore copies the column, but writes the row in a new place.
const WAS_RESTORED: &str = "SELECT FROM {schema}.history WHERE place <> {schema}.place(tableoid, xmin) \
    AND current_setting('transaction_read_only') = 'off' AND has_table_privilege(tableoid, 'UPDATE')";
/// Records the row's present place. Otherwise a later dump could be restored to the same place on another new server,
/// and go unnoticed.
///
/// This must not change the timeline a second time. The timeline includes the XOR (`#`) of the column `salt`, the
/// recorded place and the present place. The two places become equal and cancel out, so `salt` takes over their XOR.
const RECORD_RESTORE: &str = "UPDATE {schema}.history SET salt = salt # place # {schema}.place(tableoid, xmin), \
    place = {schema}.place(tableoid, pg_current_xact_id()::xid)";

/// Records a restore, and warns of it. If that fails, a later start does it.
pub(super) async fn record_if_restored(connections: &Connections, client: &Connection) {
    let restored = client.query_typed(&connections.sql(WAS_RESTORED), &[]).await;
    if restored.is_ok_and(|rows| !rows.is_empty())
        && client
            .batch_execute(&connections.sql(RECORD_RESTORE))
            .await
            .is_ok()
    {
        tracing::warn!(
            "the store is a restored copy; later events, deletions, bans and jobs are missing, and offsets and fences jump ahead"
        );
    }
}
