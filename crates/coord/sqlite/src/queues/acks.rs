//! Acknowledges jobs: deletes those of valid claims, with their payloads and keys (CQ-03).

use esker_coord_api::{Claim, Name, channels};
use rusqlite::{Connection, params};

use super::{
    has_begun, idempotency,
    jobs::{DELETE_PAYLOAD, features_in_use, find_queue},
    keys::leave_keys,
    settings,
};
use crate::{Error, Savepoint, workflows::steps};

/// Deletes the job of a valid claim. It leaves a job with an idempotency key to [`idempotency::ack`], so that
/// the others need only this statement.
pub(crate) const ACK: &str = "DELETE FROM esker_jobs \
     WHERE id = ?1 AND queue_id = ?2 AND token = ?3 AND worker = ?4 AND claim_expires_at >= ?5 \
     AND (options IS NULL OR NOT instr(options, '\"idempotency_key\"'))";
/// Copies the job of a valid claim to the done jobs, through the trigger of a view. It has the parameters of `ACK`.
const KEEP_DONE: &str = "INSERT INTO esker_keep_done SELECT id, ?5 FROM esker_jobs \
     WHERE id = ?1 AND queue_id = ?2 AND token = ?3 AND worker = ?4 AND claim_expires_at >= ?5";

/// Deletes the jobs of valid claims. Returns for each claim whether its job was deleted (CQ-03).
pub(crate) fn ack(
    tx: &mut Savepoint<'_>,
    queue: &Name,
    claims: &[Claim],
    now: i64,
) -> Result<Vec<bool>, Error> {
    let DeletedClaims {
        acked,
        unblocks_others,
    } = delete_claimed(tx.connection(), queue, claims, now)?;
    if unblocks_others {
        tx.wake(&channels::queue(queue));
    }
    Ok(acked)
}

pub(crate) struct DeletedClaims {
    /// For each claim, whether its job was deleted.
    pub(crate) acked: Vec<bool>,
    /// True if jobs that wait for a place or for the queue's concurrency limit may now start.
    unblocks_others: bool,
}

/// Deletes the jobs of valid claims.
pub(crate) fn delete_claimed(
    conn: &Connection,
    queue: &Name,
    claims: &[Claim],
    now: i64,
) -> Result<DeletedClaims, Error> {
    let Some(queue_id) = find_queue(conn, queue)? else {
        return Ok(DeletedClaims {
            acked: vec![false; claims.len()],
            unblocks_others: false,
        });
    };

    // One check for the whole batch saves each job the statements for features that nobody uses.
    let in_use = features_in_use(conn)?;
    let settings = in_use
        .settings
        .then(|| settings::gate(conn, queue_id))
        .transpose()?
        .unwrap_or_default()
        .settings;

    let mut unblocks_others = false;
    let mut ack = conn.prepare_cached(ACK)?;
    let mut delete_payload = conn.prepare_cached(DELETE_PAYLOAD)?;
    let mut acked = Vec::with_capacity(claims.len());
    for claim in claims {
        let values = params![claim.id, queue_id, claim.token, claim.worker.as_str(), now];
        // A job with steps is kept as done, even if its queue keeps no other done jobs.
        if settings.keep_done_s.is_some() || in_use.steps && has_begun(conn, claim.id)? {
            conn.prepare_cached(KEEP_DONE)?.execute(values)?;
        }
        let deleted = ack.execute(values)? > 0 || idempotency::ack(conn, values)?;

        if deleted && in_use.payloads {
            delete_payload.execute([claim.id])?;
        }
        if deleted && in_use.keys {
            unblocks_others |= leave_keys(conn, queue_id, claim.id)?;
        }
        if deleted && in_use.steps {
            steps::end(conn, claim.id, "done", now)?;
        }
        unblocks_others |= deleted && settings.concurrency.is_some();
        acked.push(deleted);
    }
    Ok(DeletedClaims {
        acked,
        unblocks_others,
    })
}
