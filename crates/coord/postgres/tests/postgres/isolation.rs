//! A database whose default isolation level is not READ COMMITTED (CX-13).

use std::{
    collections::BTreeSet,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use esker_coord::postgres::Join as _;
use esker_coord_postgres::{Options, PostgresEngine};
use esker_coord_runtime::{
    Attempt, CancellationToken, Error, NewJob, QueueOptions, Repeat, Store, WorkOptions,
};
use esker_testing::{postgres::Pooler, thorough::scaled};
use futures_util::future::join_all;
use tokio_postgres::{IsolationLevel, types::Type};

use crate::support::{Database, engine};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL, PgBouncer; slow"]
async fn cx_13_keys_hold_and_workers_go_on_under_any_default_level() {
    let jobs: usize = scaled(32, 120);
    for (level, is_pooled) in [
        ("repeatable read", false),
        ("serializable", false),
        ("repeatable read", true),
        ("serializable", true),
    ] {
        let database = Database::new();
        database.default_to(level).await;
        let pooler = is_pooled.then(|| Pooler::start(&database));
        let url = pooler.as_ref().map_or_else(|| database.url(), Pooler::url);
        let options = Options {
            listener_url: Some(database.url()),
            pool_size: 6,
            ..Options::default()
        };
        let stores = join_all(
            (0..3).map(async |_| Store::new(PostgresEngine::open(&url, options.clone()).await.unwrap())),
        )
        .await;
        let found = engine(&stores[0])
            .database()
            .write(
                "SELECT current_setting($1)",
                &[(&"transaction_isolation", Type::TEXT)],
            )
            .await;
        assert_eq!(found.unwrap()[0].get::<_, &str>(0), "read committed");

        let queues: Vec<_> = stores
            .iter()
            .map(|store| store.queue("q", QueueOptions::default()).unwrap())
            .collect();
        let (stop, running, done) = (
            CancellationToken::new(),
            Mutex::new(BTreeSet::new()),
            AtomicUsize::new(0),
        );
        let handler = async |job: &Attempt| {
            let key: usize = job.payload_as()?;
            let was_free = running.lock().unwrap().insert(key);
            tokio::task::yield_now().await;
            running.lock().unwrap().remove(&key);
            if done.fetch_add(1, SeqCst) + 1 == jobs {
                stop.cancel();
            }
            assert!(was_free);
            Ok(())
        };
        let enqueue = async {
            for n in 0..jobs {
                let unique = || {
                    NewJob::new("x")
                        .unique(n.to_string(), Repeat::Skip)
                        .start(esker_coord_runtime::Start::After(1000))
                };
                let ids = join_all(
                    queues
                        .iter()
                        .map(async |queue| queue.enqueue(unique()).await.unwrap()),
                )
                .await;
                assert_eq!(ids, [ids[0]; 3]);
                queues[n % 3]
                    .enqueue(NewJob::new((n % 4).to_string()).serial((n % 4).to_string(), 1))
                    .await
                    .unwrap();
            }
        };
        let work = join_all(
            queues
                .iter()
                .map(|queue| queue.work(WorkOptions::default(), &handler, stop.clone())),
        );
        let acked: u64 = tokio::join!(work, enqueue)
            .0
            .into_iter()
            .map(|report| report.unwrap().acked)
            .sum();
        assert_eq!(usize::try_from(acked), Ok(jobs), "{level}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cx_13_a_unique_key_that_an_apps_snapshot_lacks_is_a_conflict() {
    let database = Database::new();
    let (store, mut client) = (database.open().await, database.client().await);
    let jobs = store.queue("q", QueueOptions::default()).unwrap();
    for (key, level) in [
        ("a", IsolationLevel::RepeatableRead),
        ("b", IsolationLevel::Serializable),
    ] {
        let mut transaction = client
            .build_transaction()
            .isolation_level(level)
            .start()
            .await
            .unwrap();
        transaction.batch_execute("SELECT 1").await.unwrap();
        let new = || NewJob::new("x").unique(key, Repeat::Skip);
        jobs.enqueue(new()).await.unwrap();
        let second = jobs
            .enqueue_in(&mut store.join(&mut transaction).unwrap(), new())
            .await;
        assert!(matches!(second, Err(Error::Conflict(_))), "{second:?}");
    }
}
