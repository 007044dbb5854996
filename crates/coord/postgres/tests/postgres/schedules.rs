//! Schedules on Postgres: the size of a transaction is limited, even if much is due.

use esker_coord_postgres::Options;
use esker_coord_runtime::{
    AdminEngine as _, Budget, CancellationToken, Clock, Firing, Lock, MAX_FIRED, Name, ScheduleEngine as _,
    ScheduleQuery, Store,
};
use esker_testing::poll_while;
use tokio_postgres::{
    Client,
    types::{ToSql, Type},
};

use crate::support::{Database, engine, rows_read};

const NOW: i64 = 1_700_000_000;

/// Fires until nothing is due. Returns the number of jobs of each transaction.
async fn fire_all(store: &Store, lock: &Lock) -> Vec<u64> {
    let mut fired = Vec::new();
    loop {
        let name = Name::new(lock.name()).unwrap();
        let Firing::Fired { jobs, next, .. } =
            engine(store).fire_schedules(name, lock.fence()).await.unwrap()
        else {
            panic!("the lock is held");
        };
        fired.push(jobs);
        let next = next.unwrap();
        // The runner does not sleep while schedules are due.
        if !next.wait.is_zero() {
            return fired;
        }
        assert!(jobs > 0);
    }
}

/// The boundaries of a queue's jobs, in the order in which they were enqueued.
async fn boundaries(client: &Client, queue: &str) -> Vec<i64> {
    let sql = "SELECT boundary FROM esker.jobs WHERE queue = $1 ORDER BY id";
    let rows = client.query_typed(sql, &[(&queue, Type::TEXT)]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

async fn open(database: &Database, clock: &Clock) -> Store {
    let options = Options {
        clock: Some(clock.clone()),
        ..Options::default()
    };
    database.open_with(options).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cd_03_large_payloads_are_fired_schedule_by_schedule_oldest_first_and_none_twice() {
    const EACH: usize = 1 << 17;
    let database = Database::with_tables();
    let clock = Clock::manual(NOW);
    let store = open(&database, &clock).await;
    for name in ["a", "b"] {
        store
            .schedule(name, "@every 10s", name, vec![7; EACH])
            .await
            .unwrap();
    }
    // A payload larger than the limit of one transaction.
    let huge = vec![7; Budget::BYTES + 1];
    store.schedule("huge", "@every 700s", "huge", huge).await.unwrap();

    clock.set(NOW + 1000);
    let lock = store.try_lock("l", "runner", 10_000).await.unwrap().unwrap();
    let fired = fire_all(&store, &lock).await;
    assert_eq!(fired, [64, 64, 1]);

    let client = database.client().await;
    let newest: Vec<i64> = (37..=100).map(|n| NOW + n * 10).collect();
    for queue in ["a", "b"] {
        assert_eq!(boundaries(&client, queue).await, newest);
    }
    assert_eq!(boundaries(&client, "huge").await, [NOW + 700]);

    // The boundaries stay the same afterwards.
    clock.set(NOW + 1010);
    assert_eq!(fire_all(&store, &lock).await, [2]);
    assert_eq!(boundaries(&client, "a").await.last(), Some(&(NOW + 1010)));
}

/// Adds schedules by their names, specifications and boundaries in SQL, of which `n` is the number and `$1` is [`NOW`].
async fn add_many(client: &Client, schedules: &str, count: i64) {
    let many = format!(
        "INSERT INTO esker.schedules (name, spec, next_at, queue, priority, max_attempts, visibility_timeout_s, backoff_base_s, \
            payload) SELECT {schedules}, 'q', 0, 3, 300, 5, 'job' FROM generate_series(1, $2) n"
    );
    let parameters: [(&(dyn ToSql + Sync), Type); 2] = [(&NOW, Type::INT8), (&count, Type::INT8)];
    client.execute_typed(&many, &parameters).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cd_03_a_runner_fires_thousands_of_schedules_without_a_pause() {
    const SCHEDULES: i64 = 2500;
    let database = Database::with_tables();
    let clock = Clock::manual(NOW);
    let store = open(&database, &clock).await;
    let client = database.client().await;
    add_many(&client, "'s' || n, '@every 100s', $1 - n % 7", SCHEDULES).await;
    let lock = store.try_lock("l", "runner", 10_000).await.unwrap().unwrap();
    let fired = fire_all(&store, &lock).await;
    assert_eq!(fired.iter().sum::<u64>(), u64::try_from(SCHEDULES).unwrap());
    let most = MAX_FIRED as u64;
    assert!(fired.iter().all(|jobs| *jobs <= most), "{fired:?}");

    // Again with a runner, while the clock stands still: a runner that sleeps would never wake.
    clock.set(NOW + 100);
    let (stop, runner) = (CancellationToken::new(), store.clone());
    let running = tokio::spawn({
        let stop = stop.clone();
        async move { runner.run_schedules(stop).await }
    });
    let count = "SELECT count(*) FROM esker.jobs";
    poll_while!(
        client.query_one(count, &[]).await.unwrap().get::<_, i64>(0) < 2 * SCHEDULES,
        tokio::task::yield_now().await
    );
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_13_schedules_in_unknown_time_zones_do_not_block_the_others() {
    // More than one transaction fires, and due before the others.
    let unknown = i64::try_from(MAX_FIRED).unwrap() + 10;
    let database = Database::with_tables();
    let clock = Clock::manual(NOW);
    let store = open(&database, &clock).await;
    let client = database.client().await;
    add_many(
        &client,
        "'unknown ' || n, '0 3 * * * Europe/Atlantis', $1 - 10",
        unknown,
    )
    .await;
    store.schedule("known", "@every 10s", "q", "job").await.unwrap();
    clock.set(NOW + 10);
    let lock = store.try_lock("l", "runner", 10_000).await.unwrap().unwrap();
    assert_eq!(fire_all(&store, &lock).await, [1]);
    assert_eq!(boundaries(&client, "q").await, [NOW + 10]);
    // They fire when a host leads that knows their time zone.
    let mend = "UPDATE esker.schedules SET spec = '@every 1d' WHERE name <> 'known'";
    client.execute(mend, &[]).await.unwrap();
    let fired = fire_all(&store, &lock).await;
    assert_eq!(fired.iter().sum::<u64>(), u64::try_from(unknown).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cd_11_an_idle_runner_and_a_page_do_not_read_50_000_schedules() {
    let database = Database::with_tables();
    let later = "'s' || n, '@every 100s', $1 + 9000000000 + n";
    add_many(&database.client().await, later, 50_000).await;

    let idle = async |store: &Store| {
        let lock = store.try_lock("l", "runner", 100).await.unwrap().unwrap();
        assert_eq!(fire_all(store, &lock).await.iter().sum::<u64>(), 0);
        assert!(engine(store).owners().await.unwrap().schedules.is_empty());
        assert_eq!(
            store
                .schedules(ScheduleQuery::default().after("s4").limit(5))
                .await
                .unwrap()
                .len(),
            5
        );
    };
    let read = rows_read(&database, idle).await;
    assert!((5..50).contains(&read), "{read} rows");
}
