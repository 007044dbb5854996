//! Streams on Postgres: commit order is offset order, and appends share commits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use esker_coord_postgres::Options;
use esker_coord_runtime::{Error, Name, Outcome, Store, StreamEngine as _};
use esker_testing::poll_while;
use futures_util::future::join_all;
use tokio::sync::Barrier;
use tokio_postgres::error::SqlState;

use crate::support::{Database, engine, stats};

const PUBLISHERS: u64 = 16;
const EACH: u64 = 40;
const READERS: usize = 8;

/// A pseudo-random number, the same in every run.
fn mix(seed: u64) -> u64 {
    let mixed = (seed ^ (seed >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 29)
}

/// Publishes in four ways: without a transaction, in one that holds the stream, in one that does not, and in one that reads
/// the stream and therefore holds it too. Some transactions are dropped, all stay open for a while.
async fn publish(store: Store, publisher: u64) -> u64 {
    let stream = store.stream("fire").unwrap();
    let mut committed = 0;
    for number in 0..EACH {
        let payload = format!("{publisher}/{number}");
        let chance = mix(publisher * 1000 + number);
        let pause = Duration::from_micros(chance % 3000);
        match chance % 4 {
            0 => {
                stream.publish(payload).await.unwrap();
                committed += 1;
            }
            kind => {
                let mut transaction = store.begin().await.unwrap();
                if kind == 1 {
                    transaction.publish("fire", payload).await.unwrap();
                } else {
                    transaction.publish_at_commit("fire", payload).await.unwrap();
                }
                if kind == 3 {
                    let read = transaction.read_since("fire", 0, 1).await.unwrap();
                    assert_eq!(read.len(), 1);
                }
                tokio::time::sleep(pause).await;
                if chance.is_multiple_of(5) {
                    drop(transaction);
                } else {
                    transaction.commit().await.unwrap();
                    committed += 1;
                }
            }
        }
    }
    committed
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_04_every_reader_sees_each_committed_event_once_in_offset_order() {
    let database = Database::with_tables();
    let stores = [database.open().await, database.open().await];
    // Another transaction in the database has written, and stays open.
    let idle = database.client().await;
    idle.batch_execute("CREATE TABLE elsewhere (n int); BEGIN; INSERT INTO elsewhere VALUES (1)")
        .await
        .unwrap();

    let begin = Arc::new(Barrier::new(READERS + usize::try_from(PUBLISHERS).unwrap()));
    let end = "end".to_owned();
    let readers: Vec<_> = (0..READERS)
        .map(|reader| {
            let (store, begin, end) = (stores[reader % 2].clone(), begin.clone(), end.clone());
            tokio::spawn(async move {
                let mut events = store
                    .stream("fire")
                    .unwrap()
                    .subscribe(&format!("reader {reader}"))
                    .await
                    .unwrap();
                begin.wait().await;
                let (mut seen, mut last) = (Vec::new(), 0);
                loop {
                    let event = events.recv().await.unwrap().unwrap();
                    assert_eq!(
                        event.offset,
                        last + 1,
                        "an event was skipped, repeated or out of order"
                    );
                    last = event.offset;
                    let payload = String::from_utf8(event.payload.as_bytes().to_vec()).unwrap();
                    if payload == end {
                        return seen;
                    }
                    seen.push(payload);
                }
            })
        })
        .collect();
    let publishers: Vec<_> = (0..PUBLISHERS)
        .map(|publisher| {
            let (store, begin) = (
                stores[usize::try_from(publisher % 2).unwrap()].clone(),
                begin.clone(),
            );
            tokio::spawn(async move {
                begin.wait().await;
                publish(store, publisher).await
            })
        })
        .collect();
    let mut committed = 0;
    for publisher in publishers {
        committed += publisher.await.unwrap();
    }
    stores[0].stream("fire").unwrap().publish(end).await.unwrap();
    for reader in readers {
        let seen = reader.await.unwrap();
        assert_eq!(seen.len() as u64, committed);
        // The events of each publisher are in its order.
        let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
        for payload in &seen {
            let (publisher, number) = payload.split_once('/').unwrap();
            let number = number.parse().unwrap();
            assert!(
                newest
                    .insert(publisher, number)
                    .is_none_or(|earlier| earlier < number)
            );
        }
    }
    for store in &stores {
        assert_eq!(stats(store).reconnects, 0);
    }
    idle.batch_execute("ROLLBACK").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_04_a_transaction_that_publishes_at_its_commit_blocks_no_publisher() {
    let database = Database::with_tables();
    let store = database.open().await;
    let (a, b) = (store.stream("a").unwrap(), store.stream("b").unwrap());
    let mut held = store.begin().await.unwrap();
    held.publish_at_commit("a", "late").await.unwrap();
    held.publish_at_commit("b", "late").await.unwrap();
    let mut other = store.begin().await.unwrap();
    other.publish_at_commit("b", "early").await.unwrap();
    other.publish_at_commit("a", "early").await.unwrap();
    assert_eq!(a.publish("first").await.unwrap(), 1);
    other.commit().await.unwrap();
    held.commit().await.unwrap();
    for (stream, expected) in [(a, &["first", "early", "late"][..]), (b, &["early", "late"][..])] {
        let events = stream.read_since(0, 10).await.unwrap();
        let payloads: Vec<_> = events.iter().map(|event| event.payload.as_bytes()).collect();
        assert_eq!(
            payloads,
            expected.iter().map(|text| text.as_bytes()).collect::<Vec<_>>()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_04_transactions_with_the_same_streams_in_another_order_do_not_deadlock() {
    let database = Database::with_tables();
    let store = database.open().await;
    let transactions = (0..24).map(|number| {
        let store = store.clone();
        async move {
            let mut transaction = store.begin().await?;
            let streams = if number % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
            for stream in streams {
                transaction.publish_at_commit(stream, "event").await?;
            }
            transaction.commit().await
        }
    });
    for committed in join_all(transactions).await {
        committed.unwrap();
    }
    assert_eq!(
        store.stream("a").unwrap().read_since(23, 10).await.unwrap().len(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_01_publishes_that_wait_together_share_a_commit() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let stream = store.stream("shared").unwrap();
    stream.publish("makes the counter").await.unwrap();
    let before = stats(&store);

    let client = database.client().await;
    client
        .batch_execute("BEGIN; SELECT * FROM esker.streams WHERE name = 'shared' FOR UPDATE")
        .await
        .unwrap();
    let mut publishes = Box::pin(join_all((0..64).map(|_| stream.publish("one of many"))));
    // All calls are submitted, and none can be answered.
    assert!(futures_util::poll!(&mut publishes).is_pending());
    client.batch_execute("COMMIT").await.unwrap();
    let mut offsets: Vec<i64> = publishes.await.into_iter().map(Result::unwrap).collect();

    let after = stats(&store);
    let batches = after.batches - before.batches;
    assert!(batches <= 4, "64 publishes took {batches} commits");
    // One more may belong to the first publish.
    assert!(after.notifications - before.notifications <= batches + 1);
    offsets.sort_unstable();
    assert_eq!(offsets, (2..=65).collect::<Vec<_>>());
}

/// On one thread, calls that are polled together share a statement.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cs_01_each_call_gets_its_own_offsets_beside_a_batch_for_a_held_stream() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let mut holder = store.begin().await.unwrap();
    holder.publish("held", "first").await.unwrap();

    let calls: Vec<(&str, Vec<String>)> = [("held", 2), ("free", 1), ("held", 1), ("free", 3), ("held", 3)]
        .repeat(4)
        .into_iter()
        .enumerate()
        .map(|(call, (stream, count))| {
            (
                stream,
                (0..count).map(|event| format!("{call}.{event}")).collect(),
            )
        })
        .collect();
    let publishes = join_all(calls.iter().map(async |(stream, payloads)| {
        let stream = store.stream(stream).unwrap();
        stream.publish_batch(payloads.clone()).await.unwrap()
    }));
    let commit_after_the_free_calls = async {
        let free = store.stream("free").unwrap();
        poll_while!(
            free.read_since(0, 100).await.unwrap().len() < 16,
            tokio::task::yield_now().await
        );
        holder.commit().await.unwrap();
    };
    let (answers, ()) = tokio::join!(publishes, commit_after_the_free_calls);

    let mut expected = BTreeMap::from([(("held", 1), b"first".to_vec())]);
    for ((stream, payloads), offsets) in calls.into_iter().zip(answers) {
        assert_eq!(offsets.len(), payloads.len());
        for (offset, payload) in offsets.into_iter().zip(payloads) {
            assert_eq!(expected.insert((stream, offset), payload.into_bytes()), None);
        }
    }
    let mut stored = BTreeMap::new();
    for stream in ["held", "free"] {
        for event in store.stream(stream).unwrap().read_since(0, 100).await.unwrap() {
            stored.insert((stream, event.offset), event.payload.as_bytes().to_vec());
        }
    }
    assert_eq!(stored, expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_01_a_failed_publish_does_not_fail_others_in_its_batch() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let (full, other) = (store.stream("full").unwrap(), store.stream("other").unwrap());
    full.publish("first").await.unwrap();
    let client = database.client().await;
    client
        .batch_execute(
            "UPDATE esker.streams SET last_offset = 9223372036854775807; INSERT INTO esker.streams VALUES ('held', 0); \
             BEGIN; SELECT * FROM esker.streams WHERE name = 'held' FOR UPDATE",
        )
        .await
        .unwrap();
    // Two publishes that wait occupy both batches, so that the next two share one. A second connection observes them, because
    // within a transaction the server's view of its connections does not change.
    let observer = database.client().await;
    let locked =
        "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()";
    let mut waiting = Vec::new();
    for number in 1..=2 {
        let stream = store.stream("held").unwrap();
        waiting.push(tokio::spawn(async move { stream.publish("waits").await }));
        poll_while!(
            observer.query(locked, &[]).await.unwrap().len() < number,
            tokio::task::yield_now().await
        );
    }
    let before = stats(&store).batches;
    let mut both = Box::pin(futures_util::future::join(
        full.publish("no room"),
        other.publish("room"),
    ));
    assert!(futures_util::poll!(&mut both).is_pending());
    client.batch_execute("COMMIT").await.unwrap();
    let (refused, published) = both.await;
    assert_eq!(stats(&store).batches - before, 1, "they went together");
    let refused = refused.unwrap_err();
    assert!(
        matches!(
            refused,
            Error::Database {
                outcome: Outcome::Aborted,
                ..
            }
        ),
        "{refused:?}"
    );
    assert!(refused.report().contains("22003"), "{refused}");
    assert_eq!(published.unwrap(), 1);
    for waited in waiting {
        waited.await.unwrap().unwrap();
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cs_12_the_sql_function_advances_an_offset_only_from_the_stored_one() {
    let database = Database::with_tables();
    let stream = database.open().await.stream("s").unwrap();
    stream.publish_batch(["x"; 9]).await.unwrap();
    let client = database.client().await;

    for (from, to, is_saved) in [
        (1, 3, false),
        (0, 3, true),
        (2, 5, false),
        (4, 5, false),
        (3, 3, false),
    ] {
        let advance = format!("SELECT esker.advance_offset('s', 'c', {from}, {to})");
        assert_eq!(
            client.batch_execute(&advance).await.is_ok(),
            is_saved,
            "{advance}"
        );
    }
    assert_eq!(stream.get_offset("c").await.unwrap(), 3);

    // The arguments are the old offset, the new one and the version (CS-28).
    for (arguments, is_saved) in [
        ("3, 5, 2", false),
        ("3, 5, 1", true),
        ("NULL, 4", false),
        ("NULL, 5", false),
        ("NULL, 6", true),
        ("6, 10", false),
    ] {
        let advance = format!("SELECT esker.advance_offset('s', 'c', {arguments})");
        assert_eq!(
            client.batch_execute(&advance).await.is_ok(),
            is_saved,
            "{advance}"
        );
    }
    assert_eq!(stream.get_offset("c").await.unwrap(), 6);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_12_an_advance_fails_if_a_plain_save_commits_after_its_read() {
    let database = Database::with_tables();
    let store = database.open().await;
    let stream = store.stream("s").unwrap();
    stream.publish_batch(["x"; 9]).await.unwrap();
    stream.save_offset("c", 1).await.unwrap();
    let saver = database.client().await;
    let sql_client = database.client().await;

    let commit_once_awaited = async || {
        let waiting = "SELECT FROM pg_locks WHERE NOT granted AND transactionid = pg_current_xact_id()::xid";
        poll_while!(saver.query(waiting, &[]).await.unwrap().is_empty());
        saver.batch_execute("COMMIT").await.unwrap();
    };
    let begin_save = async |offset: i64| {
        let save = format!("BEGIN; UPDATE esker.consumers SET saved_offset = {offset}");
        saver.batch_execute(&save).await.unwrap();
    };

    begin_save(2).await;
    let mut transaction = store.begin().await.unwrap();
    let (advanced, ()) = tokio::join!(transaction.advance_offset("s", "c", 1, 9), commit_once_awaited());
    assert!(matches!(advanced, Err(Error::OffsetMoved { found: 2, .. })));
    transaction.rollback().await.unwrap();

    begin_save(3).await;
    let advancing = sql_client.batch_execute("SELECT esker.advance_offset('s', 'c', 2, 9)");
    let (advanced, ()) = tokio::join!(advancing, commit_once_awaited());
    advanced.unwrap_err();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cs_24_each_sql_function_publishes_all_events_of_a_batch_or_none() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;

    for function in ["publish_events", "publish_events_at_commit"] {
        for payload_type in ["text", "bytea"] {
            let name = format!("{function} {payload_type}");
            let publish = async |payloads: &str, keys: &str| {
                let call =
                    format!("SELECT esker.{function}('{name}', '{payloads}'::{payload_type}[], {keys})");
                client.batch_execute(&call).await
            };

            publish("{}", "NULL").await.unwrap();
            publish("{a,NULL}", "NULL").await.unwrap_err();
            publish("{a,b}", "'{k}'").await.unwrap_err();
            publish("{a}", "'{k,l}'").await.unwrap_err();
            publish("{a}", "ARRAY[repeat('k', 2049)]").await.unwrap_err();
            publish("{a,b}", r#"'{k,""}'"#).await.unwrap_err();
            let stored = client
                .query("SELECT FROM esker.streams WHERE name = $1", &[&name])
                .await;
            assert!(stored.unwrap().is_empty(), "{name}");

            publish("{a}", "NULL").await.unwrap();
            publish("{b,c}", "'{NULL,k}'").await.unwrap();
            let events = store.stream(&name).unwrap().read_since(0, 9).await.unwrap();
            let found = events
                .iter()
                .map(|event| (event.offset, event.payload.as_bytes()[0], event.key.as_deref()));
            assert_eq!(
                found.collect::<Vec<_>>(),
                [(1, b'a', None), (2, b'b', None), (3, b'c', Some("k"))],
                "{name}"
            );

            // The last argument is the time. A backslash in a key comes back as it was.
            publish("{d}", r"ARRAY[repeat('k', 2047) || '\'], 77")
                .await
                .unwrap();
            let events = store.stream(&name).unwrap().read_since(3, 9).await.unwrap();
            assert_eq!(events[0].key, Some("k".repeat(2047) + "\\"), "{name}");
            assert_eq!(events[0].created_at, 77, "{name}");

            for arguments in [
                format!("' ', '{{a}}'::{payload_type}[]"),
                format!("'s', NULL::{payload_type}[]"),
            ] {
                let call = format!("SELECT esker.{function}({arguments})");
                let refused = client.batch_execute(&call).await.unwrap_err();
                assert_eq!(refused.code(), Some(&SqlState::INVALID_PARAMETER_VALUE), "{call}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cs_32_concurrent_polls_of_streams_share_a_statement() {
    let database = Database::with_tables();
    let store = database.open_ready(Options::default()).await;
    let name = |number: i64| Name::new(&format!("s{}", number % 4)).unwrap();
    for number in [1, 2, 2, 3, 3, 3] {
        let stream = store.stream(name(number).as_str()).unwrap();
        stream.publish("event").await.unwrap();
    }

    let before = stats(&store).batches;
    let polls = (0..500).map(|number| engine(&store).newest_offset(name(number)));
    let offsets: Vec<_> = join_all(polls).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(offsets, (0..500).map(|number| number % 4).collect::<Vec<_>>());
    let statements = stats(&store).batches - before;
    assert!((1..=10).contains(&statements), "{statements}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cs_33_a_publish_does_not_read_the_earlier_events_of_its_transaction() {
    let database = Database::with_tables();
    let client = database.client().await;
    let entries_read = "SELECT pg_stat_get_xact_tuples_returned('esker.late_events_transaction'::regclass)";

    for (late, at_once) in [("same", "same"), ("one", "other")] {
        client.batch_execute("BEGIN").await.unwrap();
        let before: i64 = client.query_one(entries_read, &[]).await.unwrap().get(0);
        let pairs = format!(
            "DO $$ BEGIN FOR n IN 1 .. 200 LOOP
                PERFORM esker.publish_event_at_commit('{late}', 'late');
                PERFORM esker.publish_event('{at_once}', 'at once');
            END LOOP; END $$"
        );
        client.batch_execute(&pairs).await.unwrap();
        let read = client
            .query_one(entries_read, &[])
            .await
            .unwrap()
            .get::<_, i64>(0)
            - before;
        assert_eq!(read, if late == at_once { 200 } else { 0 });
        client.batch_execute("COMMIT").await.unwrap();
    }

    // A rollback to a savepoint gives the events back to the next publish.
    let undone = "BEGIN; SELECT esker.publish_event_at_commit('undone', 'late'); SAVEPOINT s;
        SELECT esker.publish_event('undone', 'lost'); ROLLBACK TO s;
        SELECT esker.publish_event('undone', 'at once'); COMMIT";
    client.batch_execute(undone).await.unwrap();

    let events = "SELECT string_agg(convert_from(payload, 'UTF8'), ',' ORDER BY event_offset) || ','
        FROM esker.stream_events WHERE stream = $1";
    for (stream, wanted) in [
        ("same", "late,at once,".repeat(200)),
        ("one", "late,".repeat(200)),
        ("undone", "late,at once,".to_owned()),
    ] {
        let found: String = client.query_one(events, &[&stream]).await.unwrap().get(0);
        assert_eq!(found, wanted);
    }
}
