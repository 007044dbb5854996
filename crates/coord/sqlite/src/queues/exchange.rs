//! Acknowledgements and claims in one commit (CQ-20).

use std::{
    collections::HashSet,
    sync::{Arc, Mutex, PoisonError},
};

use esker_coord_api::{Exchange, ExchangeReply, Name, Result};
use rusqlite::Connection;

use super::{claims, polls};
use crate::{Error, Savepoint, SqliteEngine, queues};

/// Carries out an exchange. It writes nothing if there is nothing to acknowledge and no queue has work.
pub(crate) async fn run(engine: &SqliteEngine, exchange: Exchange) -> Result<ExchangeReply> {
    let requests = &exchange.claims;
    let is_idle = exchange.acks.is_empty()
        && !requests
            .iter()
            .any(|request| engine.busy_queues.contains(&request.queue));

    // An idle worker checks with a read first, so that it never takes the write lock (CQ-08).
    if is_idle {
        let queues: Vec<Name> = requests.iter().map(|request| request.queue.clone()).collect();
        if !engine
            .read_at(move |snapshot, now| any_has_work(snapshot.connection(), &queues, now))
            .await?
        {
            return Ok(exchange.empty_reply());
        }
    }

    // The write reads the clock again, because the wait for the lock can be long. With the earlier time, a
    // claim could have expired before the worker gets it.
    let busy = engine.busy_queues.clone();
    engine
        .write_at(move |tx, now| write(tx, &exchange, &busy, now))
        .await
}

fn any_has_work(conn: &Connection, queues: &[Name], now: i64) -> Result<bool, Error> {
    for queue in queues {
        if polls::has_work(conn, queue, now)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Acknowledges before it claims, so that the finished jobs no longer count against a queue's concurrency limit.
fn write(
    tx: &mut Savepoint<'_>,
    exchange: &Exchange,
    busy: &BusyQueues,
    now: i64,
) -> Result<ExchangeReply, Error> {
    let mut reply = ExchangeReply::default();
    for (queue, claims) in exchange.acks_by_queue() {
        reply.acked.extend(queues::acks::ack(tx, queue, &claims, now)?);
    }

    for request in &exchange.claims {
        let claimed = claims::claim(tx.connection(), request, &exchange.worker, exchange.token, now)?;
        busy.note(&request.queue, claimed.jobs.len() >= request.count);
        reply.claims.push(claimed);
    }
    Ok(reply)
}

/// The queues whose last claim got as many jobs as it asked for. The next claim then takes the write lock
/// without checking for work first. This is a hint: a wrong one costs one needless check or one empty commit.
#[derive(Debug, Clone, Default)]
pub(crate) struct BusyQueues(Arc<Mutex<HashSet<Name>>>);

impl BusyQueues {
    const MAX_QUEUES: usize = 1024;

    fn contains(&self, queue: &Name) -> bool {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .contains(queue)
    }

    fn note(&self, queue: &Name, busy: bool) {
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !busy {
            queues.remove(queue);
        } else if queues.len() < Self::MAX_QUEUES {
            queues.insert(queue.clone());
        }
    }
}
