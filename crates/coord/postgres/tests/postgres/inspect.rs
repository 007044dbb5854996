//! The cost of an inspection on Postgres, and the size of the store.

use std::time::Duration;

use esker_coord_postgres::Options;
use esker_coord_runtime::{Clock, JobQuery, NewJob, QueueOptions, SettingsChange, Start, Store};
use tokio_postgres::types::{ToSql, Type};

use crate::support::{Database, pages, rows_read};

async fn size(store: &Store) -> u64 {
    store.inspect().await.unwrap().size_bytes.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_01_the_stores_size_grows_with_its_contents() {
    const EACH: u32 = 1 << 16;
    let database = Database::new();
    let store = database.open_ready(Options::default()).await;
    let empty = size(&store).await;
    let stream = store.stream("s").unwrap();
    for number in 0_u32..16 {
        // Random bytes, which the server cannot compress.
        let mut seed = number;
        let noise: Vec<u8> = std::iter::repeat_with(|| {
            seed = (seed ^ 0x3d)
                .wrapping_mul(0x9e37_79b9)
                .rotate_left(13)
                .wrapping_add(1);
            seed.to_le_bytes()[3]
        })
        .take(EACH as usize)
        .collect();
        stream.publish(noise).await.unwrap();
    }
    let full = size(&store).await;
    assert!(full - empty >= u64::from(EACH) * 16, "{empty} bytes, then {full}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_01_counting_jobs_reads_the_indexes_not_the_jobs() {
    const READY: usize = 20_000;
    let database = Database::new();
    let clock = Clock::manual(1_700_000_000);
    let options = Options {
        clock: Some(clock.clone()),
        ..Options::default()
    };
    let store = database.open_ready(options).await;
    let client = database.client().await;
    let own = "ALTER TABLE esker.jobs SET (autovacuum_enabled = off)";
    client.batch_execute(own).await.unwrap();
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let job = NewJob::new(vec![7; 250]);
    let later = job.clone().start(Start::After(1000));
    let first = job.clone().priority(1);
    for (job, count) in [(job, READY), (later, 3), (first, 9)] {
        queue.enqueue_batch(vec![job; count]).await.unwrap();
    }
    let claimed = queue.claim_batch("worker", 9).await.unwrap();
    assert_eq!(claimed.len(), 9);
    for held in &claimed[..4] {
        assert!(held.heartbeat(1000).await.unwrap());
    }
    // Five claims expire, and the next claim finds them so. Inspections still count them as processing.
    clock.advance(301);
    let expire = "SELECT esker.expire_claims($1, 'q', 1000, 0)";
    let now = [(&clock.now() as &(dyn ToSql + Sync), Type::INT8)];
    client.query_typed(expire, &now).await.unwrap();
    // A vacuum marks pages as visible to all only if no older transaction is open, such as that of an automatic analysis.
    let all_visible = "SELECT relallvisible >= relpages FROM pg_class WHERE oid = 'esker.jobs'::regclass";
    esker_testing::poll_while!({
        client.batch_execute("VACUUM ANALYZE esker.jobs").await.unwrap();
        !client
            .query_one(all_visible, &[])
            .await
            .unwrap()
            .get::<_, bool>(0)
    });
    let seen = &store.inspect().await.unwrap().queues[0];
    assert_eq!(
        (seen.ready, seen.scheduled, seen.running, seen.oldest_ready_s),
        (READY as u64, 3, 9, Some(301))
    );

    let table = "SELECT pg_relation_size('esker.jobs') / 8192";
    let table: i64 = client.query_one(table, &[]).await.unwrap().get(0);
    let count = "SELECT * FROM esker.counts(1700000301)";
    // The first run also loads the session's caches.
    pages(&client, count).await;
    let read = pages(&client, count).await;
    assert!(read < table / 4, "{read} pages, of {table} with jobs");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_29_a_listing_by_tenant_or_key_reads_only_its_jobs() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let keep = SettingsChange::new().keep_done(Duration::from_hours(1));
    queue.configure(keep).await.unwrap();
    let job = |number: i32| {
        let owner = (number % 100).to_string();
        NewJob::new("x").tenant(&owner, 100).serial(owner, 100)
    };
    queue.enqueue_batch((0..900).map(job)).await.unwrap();
    let done = queue.claim_batch("w", 300).await.unwrap();
    assert_eq!(queue.ack_batch(&done).await.unwrap(), 300);
    for held in queue.claim_batch("w", 300).await.unwrap() {
        assert!(held.fail(None).await.unwrap());
    }
    store.close().await;
    drop((queue, done, store));
    let vacuum = "VACUUM ANALYZE esker.jobs, esker.dead_jobs, esker.done_jobs";
    database.client().await.batch_execute(vacuum).await.unwrap();

    for query in [JobQuery::default().tenant("7"), JobQuery::default().key("7")] {
        let list = async |store: &Store| assert_eq!(store.jobs(query).await.unwrap().jobs.len(), 9);
        let read = rows_read(&database, list).await;
        assert!((9..100).contains(&read), "{read} rows");
    }
}
