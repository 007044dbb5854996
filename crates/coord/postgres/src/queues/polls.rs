//! Polls many queues in one statement (CQ-07, CQ-20).

use esker_coord_api::{Name, QueuePoll};
use esker_db_postgres::Database;
use tokio_postgres::{Row, types::Type};

use super::{bookmarks::SnapshotWatch, next_time};
use crate::Error;

/// Polls with this function, and adds `behind_tenant_from` for each queue without a ready job.
macro_rules! poll_with {
    ($function:literal) => {
        concat!(
            "SELECT t.*, p.* FROM {schema}.",
            $function,
            " WITH ORDINALITY p LEFT JOIN LATERAL (SELECT * FROM {schema}.behind_tenant_from($1, $2[p.ordinality]) \
                WHERE (p.wait_ms = 0 AND p.ready_at IS NOT NULL) IS NOT TRUE OFFSET 0) t ON true"
        )
    };
}
const POLL: &str = poll_with!("poll_queues($1, $2)");
const POLL_BOOKMARKS: &str = poll_with!("poll_bookmarks($1, $2, $3)");

/// Returns for each queue the highest priority of its ready jobs, or when to poll it again.
///
/// It claims nothing, but may write. Commits leave some work in the table `unsettled_keys`, such as unblocking the next
/// of several jobs that must run in order. The poll does that work, because it can make a job ready.
pub(crate) async fn poll(
    database: &Database,
    snapshots: &SnapshotWatch,
    queues: &[Name],
) -> Result<Vec<QueuePoll>, Error> {
    let queues: Vec<&str> = queues.iter().map(Name::as_str).collect();
    let rows = if let Some(bookmarks) = snapshots.bookmarks(database, 0).await {
        let parameters = [
            (&database.now() as _, Type::INT8),
            (&queues as _, Type::TEXT_ARRAY),
            (&bookmarks.get(&queues) as _, Type::TEXT_ARRAY),
        ];
        let rows = database.read(POLL_BOOKMARKS, &parameters).await?;
        for (queue, row) in queues.iter().zip(&rows) {
            bookmarks.set(queue, row.get("bookmark"));
        }
        rows
    } else {
        let parameters = [
            (&database.now() as _, Type::INT8),
            (&queues as _, Type::TEXT_ARRAY),
        ];
        database.read(POLL, &parameters).await?
    };

    let read = |row: &Row| {
        let behind_tenant_from = next_time(row.get(0), row.get(1));
        let next_work = next_time(row.get(2), row.get(3));
        let priority = row.get(4);
        QueuePoll::new(next_work, priority).or_behind_tenant(behind_tenant_from)
    };
    Ok(rows.iter().map(read).collect())
}
