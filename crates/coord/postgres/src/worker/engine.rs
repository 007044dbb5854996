//! The engine's calls for a worker's registration and maintenance.

use esker_coord_api::{Activity, BoxFuture, Name, NextTime, Result, WorkerEngine};

use crate::{
    PostgresEngine,
    worker::{maintenance, presence},
};

impl WorkerEngine for PostgresEngine {
    fn register_worker(&self, id: i64, description: String) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { presence::register(&database, id, &description).await })
    }

    fn unregister_worker(&self, id: i64) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { presence::unregister(&database, id).await })
    }

    fn registered_workers(&self) -> BoxFuture<'_, Result<Vec<(String, i64)>>> {
        self.run(move |database| async move { presence::list(&database).await })
    }

    fn add_activity(&self, queue: Name, activity: Activity) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { maintenance::add_activity(&database, &queue, activity).await })
    }

    fn prune_queues(&self, queues: Vec<Name>) -> BoxFuture<'_, Result<Vec<NextTime>>> {
        self.run(move |database| async move { maintenance::prune(&database, &queues).await })
    }
}
