//! Jobs that cannot run again, because the transaction of a lost worker still locks them (CI-28).
//!
//! After a claim expires, another worker may take its job. But if the handler has written the job's row in a transaction that is
//! still open, the row stays locked, and no worker can claim it.

use esker_db_postgres::{Database, Error, is_behind_pooler, tokio_postgres::error::SqlState};

use super::{Check, Finding};

pub(super) const LOCKED_JOBS: Check = Check("locked jobs");

/// Finds the locked jobs whose claims expired more than ten seconds ago, each with the session that locks it.
///
/// PostgreSQL does not list row locks, so the statement tries to lock the jobs itself. That is a write, so it also
/// keeps its commit from waiting for a standby. The session is unknown if it locked the job after a savepoint.
///
/// `overdue` has the running jobs with expired claims, and `xmax` is the transaction that has locked a row. `free` has
/// those that the statement could lock. The `set_config` condition is always true, and is there for its effect.
const LOCKED: &str = "WITH overdue AS MATERIALIZED (SELECT id, queue, xmax AS locker FROM {schema}.jobs \
        WHERE (state = 'processing' OR state = 'final_attempt') AND claim_expires_at < date_part('epoch', now())::bigint - 10 \
        ORDER BY claim_expires_at LIMIT 100), \
    free AS MATERIALIZED (SELECT id FROM {schema}.jobs WHERE id = ANY (ARRAY(SELECT id FROM overdue)) FOR UPDATE SKIP LOCKED) \
    SELECT o.id, o.queue, (SELECT min(l.pid) FROM pg_locks l WHERE l.transactionid = o.locker AND l.granted) FROM overdue o \
    WHERE set_config('synchronous_commit', 'local', true) <> '' AND o.id NOT IN (SELECT id FROM free) ORDER BY o.id";

/// Whether the role's sessions have an idle timeout. It reads `reset_val`, because Esker's own sessions override it.
const IDLE_TIMEOUT: &str =
    "SELECT reset_val <> '0' FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'";

const SET_TIMEOUT: &str = "run `ALTER ROLE APP_ROLE SET idle_in_transaction_session_timeout = '1min'` for your \
    application's role, with a time above the longest pause in its transactions";

pub(super) async fn check(database: &Database) -> Finding {
    match examine(database).await {
        Ok(finding) => finding,
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
            LOCKED_JOBS.skipped("the store has no tables for jobs")
        }
        Err(error) => LOCKED_JOBS.skipped(error.to_string()),
    }
}

/// Warns of a job that is blocked now. If there is none, reports whether the server would end a lost transaction.
async fn examine(database: &Database) -> Result<Finding, Error> {
    let locked = database.read(LOCKED, &[]).await?;
    if let Some(job) = locked.first() {
        let id: i64 = job.get(0);
        let queue: &str = job.get(1);
        let session: Option<i32> = job.get(2);

        let others = match locked.len() - 1 {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        let session = session.map_or_else(|| "PID".to_owned(), |pid| pid.to_string());
        return Ok(LOCKED_JOBS
            .warning(format!(
                "an open transaction blocks job {id} of the queue {queue} past its visibility timeout{others}"
            ))
            .remedy(format!(
                "if its worker is gone, run `SELECT pg_terminate_backend({session})`; to prevent this, {SET_TIMEOUT}"
            )));
    }

    let rows = database.read(IDLE_TIMEOUT, &[]).await?;
    Ok(if rows.first().is_some_and(|row| row.get(0)) {
        LOCKED_JOBS.ok("none is overdue, and the server ends idle transactions of this role")
    } else if is_behind_pooler(database) {
        LOCKED_JOBS
            .warning("behind a pooler, the server cannot notice a lost worker, whose open transaction would block its job")
            .remedy(SET_TIMEOUT)
    } else {
        LOCKED_JOBS.ok(
            "none is overdue; if a worker freezes, or is lost behind a proxy, only \
             `idle_in_transaction_session_timeout` frees its job, and that is off for this role",
        )
    })
}
