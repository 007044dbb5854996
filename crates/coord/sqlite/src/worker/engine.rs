//! The engine's calls for a worker's registration and maintenance.

use esker_coord_api::{Activity, BoxFuture, Name, NextTime, Result, WorkerEngine};

use crate::{
    SqliteEngine,
    worker::{maintenance, presence},
};

impl WorkerEngine for SqliteEngine {
    fn register_worker(&self, id: i64, description: String) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| presence::register(tx.connection(), id, &description, now))
    }

    fn unregister_worker(&self, id: i64) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| presence::unregister(tx.connection(), id))
    }

    fn registered_workers(&self) -> BoxFuture<'_, Result<Vec<(String, i64)>>> {
        self.read_at(|snapshot, now| presence::list(snapshot.connection(), now))
    }

    fn add_activity(&self, queue: Name, activity: Activity) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| maintenance::add_activity(tx.connection(), &queue, activity, now))
    }

    fn prune_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<NextTime>>> {
        Box::pin(async move {
            let mut times = Vec::new();
            for queue in queues {
                times.push(prune(self, queue).await?);
            }
            Ok(times)
        })
    }
}

/// Deletes some of the rows that a queue no longer keeps, and returns the time at which to do so again.
async fn prune(engine: &SqliteEngine, queue: Name) -> Result<NextTime> {
    // A read comes first, so that a queue with nothing to delete takes no write lock.
    let of = queue.clone();
    let next = engine
        .read_at(move |snapshot, now| maintenance::next_if_nothing_old(snapshot.connection(), &of, now));
    if let Some(next) = next.await? {
        return Ok(next);
    }

    engine
        .write_at(move |tx, now| maintenance::prune(tx.connection(), &queue, now))
        .await
}
