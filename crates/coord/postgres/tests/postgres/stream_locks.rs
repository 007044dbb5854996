//! Transactions with more streams than the server has locks (CS-23).

use esker_testing::poll_while;
use futures_util::future::join_all;
use tokio_postgres::Client;

use crate::support::Database;

const OWN_LOCKS: &str =
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";

const WAITING_SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity \
    WHERE datname = current_database() AND wait_event IN ('advisory', 'transactionid', 'tuple')";

fn publish(function: &str, last: i32) -> String {
    format!("SELECT esker.{function}(n::text, 'x') FROM generate_series(1, {last}) n;")
}

async fn count(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// Opens a transaction that has run these statements.
async fn begin(database: &Database, sql: &str) -> Client {
    let client = database.client().await;
    client.batch_execute(&format!("BEGIN; {sql}")).await.unwrap();
    client
}

/// Appends to the streams from `first` to `last` as a group commit does, and returns those left out.
async fn skipped(client: &Client, first: i32, last: i32) -> Vec<i32> {
    let sql = "SELECT ARRAY(SELECT u.name::int FROM unnest(names, esker.publish(NULL, 'skip', names, counts, \
            '{}', '{}', '{}', '{}', '{}', NULL)) AS u (name, base) WHERE base IS NULL ORDER BY 1) \
        FROM (SELECT array_agg(n::text ORDER BY n::text) AS names, array_agg(0::bigint) AS counts \
            FROM generate_series($1::int, $2::int) n) s";
    client.query_one(sql, &[&first, &last]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_23_a_transaction_holds_exactly_its_streams_with_few_advisory_locks() {
    let database = Database::with_tables();
    let other = database.client().await;

    // The last two streams are new each time, and the others exist from the second time on.
    for (last, locks) in [(64, 64), (65, 65), (300, 65)] {
        let holder = begin(&database, &publish("publish_event", last).repeat(2)).await;
        assert_eq!(count(&holder, OWN_LOCKS).await, locks);

        assert_eq!(skipped(&other, 0, 1).await, [1]);
        assert_eq!(skipped(&other, last, last + 1).await, [last]);
        assert_eq!(skipped(&other, last - 1, last + 100).await, [last - 1, last]);

        holder.batch_execute("ROLLBACK").await.unwrap();
        assert!(skipped(&other, 1, last).await.is_empty());
    }
    assert_eq!(count(&other, OWN_LOCKS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_23_a_commit_and_a_group_commit_take_few_advisory_locks() {
    let database = Database::with_tables();
    let at_commit = publish("publish_event_at_commit", 1000) + "SET CONSTRAINTS ALL IMMEDIATE";
    let client = begin(&database, &at_commit).await;
    assert_eq!(count(&client, OWN_LOCKS).await, 1);
    client.batch_execute("COMMIT; BEGIN").await.unwrap();
    assert_eq!(
        count(&client, "SELECT count(*) FROM esker.stream_events").await,
        1000
    );

    assert!(skipped(&client, 1, 2000).await.is_empty());
    assert_eq!(count(&client, OWN_LOCKS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_23_publishers_of_held_streams_wait_in_order_and_delay_no_others() {
    let database = Database::with_tables();
    let store = database.open().await;
    let observer = database.client().await;
    observer
        .batch_execute(&publish("publish_event", 102))
        .await
        .unwrap();
    let holder = begin(&database, &publish("publish_event", 100)).await;

    // Without the flag, two of these would occupy both batches.
    let mut waiting = Vec::new();
    for name in ["98", "99"] {
        let stream = store.stream(name).unwrap();
        waiting.push(tokio::spawn(async move { stream.publish("x").await.unwrap() }));
        let sessions = i64::try_from(waiting.len()).unwrap();
        poll_while!(
            count(&observer, WAITING_SESSIONS).await < sessions,
            tokio::task::yield_now().await
        );
    }

    // A commit that waits for "97" must not keep "101" meanwhile.
    let mut transaction = store.begin().await.unwrap();
    transaction.publish_at_commit("101", "x").await.unwrap();
    transaction.publish_at_commit("97", "x").await.unwrap();
    let committing = tokio::spawn(transaction.commit());

    poll_while!(
        count(&observer, WAITING_SESSIONS).await < 3,
        tokio::task::yield_now().await
    );

    for (name, offset) in [("101", 2), ("102", 2), ("new", 1)] {
        assert_eq!(store.stream(name).unwrap().publish("x").await.unwrap(), offset);
    }

    holder.batch_execute("COMMIT").await.unwrap();
    committing.await.unwrap().unwrap();
    for offset in join_all(waiting).await {
        assert_eq!(offset.unwrap(), 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_25_a_transaction_holds_exactly_its_consumers_with_few_advisory_locks() {
    let database = Database::with_tables();
    let read = |first: i32, last: i32| {
        format!("SELECT esker.get_offset(n::text, 'c') FROM generate_series({first}, {last}) n;")
    };
    let other = database.client().await;
    let is_free = async |number: i32| {
        let attempt = format!("SET lock_timeout = '100ms'; {}", read(number, number));
        other.batch_execute(&attempt).await.is_ok()
    };

    for (last, locks) in [(64, 64), (65, 65), (300, 65)] {
        let holder = begin(&database, &read(1, last).repeat(2)).await;
        assert_eq!(count(&holder, OWN_LOCKS).await, locks);
        assert!(!is_free(1).await && !is_free(last).await && is_free(last + 1).await);

        let reader = begin(
            &database,
            &format!("SET TRANSACTION READ ONLY; {}", read(1001, 1100)),
        )
        .await;
        assert_eq!(count(&reader, OWN_LOCKS).await, 64);
        for transaction in [reader, holder] {
            transaction.batch_execute("COMMIT").await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_06_publishers_that_wait_for_one_transaction_stop_neither_transactions_nor_each_other() {
    const WAITERS: i32 = 12;
    let database = Database::with_tables();
    let store = database.open().await;
    let (long, short, observer) = (
        database.client().await,
        database.client().await,
        database.client().await,
    );
    let create = publish("publish_event", WAITERS) + "SELECT esker.publish_event('brief', 'x');";
    observer.batch_execute(&create).await.unwrap();
    long.batch_execute(&format!("BEGIN; {}", publish("publish_event", WAITERS)))
        .await
        .unwrap();
    short
        .batch_execute("BEGIN; SELECT esker.publish_event('brief', 'x')")
        .await
        .unwrap();

    let publisher = |name: &str| {
        let stream = store.stream(name).unwrap();
        tokio::spawn(async move { stream.publish("x").await.unwrap() })
    };
    let waiters: Vec<_> = (1..=WAITERS)
        .map(|number| publisher(&number.to_string()))
        .collect();
    poll_while!(count(&observer, WAITING_SESSIONS).await < 3);
    let brief = publisher("brief");

    let transactions = join_all((0..4).map(|_| store.begin())).await;
    for transaction in transactions {
        let mut transaction = transaction.unwrap();
        transaction.publish("free", "x").await.unwrap();
        transaction.commit().await.unwrap();
    }
    short.batch_execute("COMMIT").await.unwrap();
    assert_eq!(brief.await.unwrap(), 3);
    assert_eq!(count(&observer, WAITING_SESSIONS).await, 3);

    long.batch_execute("COMMIT").await.unwrap();
    for waiter in waiters {
        assert_eq!(waiter.await.unwrap(), 3);
    }
}
