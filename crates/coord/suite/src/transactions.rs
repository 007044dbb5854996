//! CT-01 to CT-06: changes that commit together, and what others wait for meanwhile.

use std::future::{Future, ready};

use esker_coord_runtime::{
    Error, NewEvent, NewJob, Payload, QueueOptions, Start, Store, StreamEvent, Transaction,
};
use tokio::task::JoinHandle;

use crate::{
    World, skip,
    world::{claim, events, ids, job, queue, stream, texts},
};

/// Makes one change of each kind. Returns the ids of the job and of the delivery.
async fn everything(transaction: &mut Transaction) -> (i64, i64) {
    let id = transaction.enqueue("q", "job").await.unwrap();
    let delivery = transaction.outbox_enqueue("o", "delivery").await.unwrap();
    transaction.publish("s", "plain").await.unwrap();
    transaction
        .publish_at_commit("s", NewEvent::with_key("k", "keyed").unwrap())
        .await
        .unwrap();
    transaction.save_offset("s", "c", 2).await.unwrap();
    transaction.notify("n", "hint").await.unwrap();
    (id, delivery)
}

/// Asserts that none of these changes is visible.
async fn nothing_is_seen(store: &Store, (id, delivery): (i64, i64)) {
    assert_eq!(queue(store, "q").get_job(id).await.unwrap(), None);
    assert_eq!(queue(store, "q").next_ready_at().await.unwrap(), None);
    let outbox = store.outbox("o").unwrap();
    assert_eq!(outbox.queue().get_job(delivery).await.unwrap(), None);
    assert!(events(&stream(store, "s")).await.is_empty());
    assert_eq!(stream(store, "s").get_offset("c").await.unwrap(), 0);
    let seen = store.inspect().await.unwrap();
    let jobs = seen
        .queues
        .iter()
        .map(|queue| queue.ready + queue.scheduled + queue.running + queue.dead);
    assert_eq!(jobs.sum::<u64>(), 0);
    assert!(seen.streams.iter().all(|stream| stream.last == 0));
}

pub async fn ct_01_a_transaction_reads_its_own_writes(world: World) {
    world.stream("s").publish("before").await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    let (id, _) = everything(&mut transaction).await;
    let own = transaction.get_job("q", id).await.unwrap().expect("its own job");
    assert_eq!(own.payload.as_bytes(), b"job");
    assert!(transaction.get_job("other", id).await.unwrap().is_none());
    assert_eq!(transaction.get_offset("s", "c").await.unwrap(), 2);
    assert_eq!(transaction.get_offset("s", "d").await.unwrap(), 0);
    let read = transaction.read_since("s", 0, 9).await.unwrap();
    let expected = [(1, "before"), (2, "plain"), (3, "keyed")].map(|(n, text)| (n, text.to_owned()));
    assert_eq!(texts(&read), expected);
    assert_eq!(read[2].key.as_deref(), Some("k"));
    assert_eq!(
        texts(&transaction.read_since("s", 1, 1).await.unwrap()),
        expected[1..2]
    );
    assert_eq!(
        transaction.read_from_consumer("s", "d", 9).await.unwrap().len(),
        3
    );
    assert_eq!(
        transaction.read_from_consumer("s", "c", 9).await.unwrap().len(),
        1
    );
    for limit in [0, -1] {
        assert!(transaction.read_since("s", 0, limit).await.unwrap().is_empty());
    }
    // The next read sees events that are published after a read.
    transaction.publish("s", "more").await.unwrap();
    assert_eq!(transaction.read_since("s", 3, 9).await.unwrap().len(), 1);
    transaction.commit().await.unwrap();
    assert_eq!(events(&world.stream("s")).await.len(), 4);
}

pub async fn ct_01_a_publish_returns_its_offset_in_the_order_of_the_calls(world: World) {
    world.stream("s").publish("before").await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    transaction.publish_at_commit("s", "2").await.unwrap();
    assert_eq!(transaction.publish("s", "3").await.unwrap(), 3);
    assert_eq!(transaction.publish("t", "1").await.unwrap(), 1);
    assert_eq!(transaction.publish_batch("s", ["4", "5"]).await.unwrap(), [4, 5]);
    transaction.publish_at_commit("s", "6").await.unwrap();
    transaction.publish_at_commit("t", "2").await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(world.stream("s").publish("7").await.unwrap(), 7);
    let numbers = |events: &[StreamEvent]| -> Vec<(i64, String)> {
        let number = |event: &StreamEvent| (event.offset, event.offset.to_string());
        events.iter().map(number).collect()
    };
    let (s, t) = (events(&world.stream("s")).await, events(&world.stream("t")).await);
    assert_eq!(texts(&s[1..]), numbers(&s[1..]));
    assert_eq!(texts(&t), numbers(&t));
    assert_eq!((s.len(), t.len()), (7, 2));
}

pub async fn ct_02_nothing_is_visible_before_the_commit_and_all_after(world: World) {
    let second = world.second().await;
    let mut transaction = world.store().begin().await.unwrap();
    let (id, delivery) = everything(&mut transaction).await;
    nothing_is_seen(world.store(), (id, delivery)).await;
    nothing_is_seen(&second, (id, delivery)).await;
    transaction.commit().await.unwrap();
    for store in [world.store(), &second] {
        assert_eq!(job(&queue(store, "q"), id).await.payload.as_bytes(), b"job");
        assert_eq!(
            job(store.outbox("o").unwrap().queue(), delivery)
                .await
                .payload
                .as_bytes(),
            b"delivery"
        );
        assert_eq!(
            texts(&events(&stream(store, "s")).await),
            [(1, "plain".into()), (2, "keyed".into())]
        );
        assert_eq!(stream(store, "s").get_offset("c").await.unwrap(), 2);
    }
    assert_eq!(claim(&queue(&second, "q"), "w").await.job().id, id);
}

pub async fn ct_03_a_dropped_transaction_leaves_nothing(world: World) {
    let second = world.second().await;
    let mut listener = world.store().listen("n").await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    let done = everything(&mut transaction).await;
    drop(transaction);
    // On engines where writers wait, this waits for the rollback.
    world.store().begin().await.unwrap().commit().await.unwrap();
    nothing_is_seen(world.store(), done).await;
    nothing_is_seen(&second, done).await;
    assert!(world.queue("q").claim_one("w").await.unwrap().is_none());
    assert_eq!(listener.try_recv().unwrap(), None);
}

pub async fn ct_03_a_rollback_is_done_when_it_resolves(world: World) {
    let second = world.second().await;
    let mut transaction = world.store().begin().await.unwrap();
    let done = everything(&mut transaction).await;
    transaction.rollback().await.unwrap();
    nothing_is_seen(&second, done).await;
    // Nobody waits for it any more.
    assert_eq!(stream(&second, "s").publish("after").await.unwrap(), 1);
}

pub async fn ct_03_an_error_inside_rolls_back(world: World) {
    let mut done = (0, 0);
    let failed: Result<(), Error> = world
        .store()
        .with_transaction(async |transaction| {
            done = everything(transaction).await;
            Err(Error::Closed)
        })
        .await;
    assert!(matches!(failed, Err(Error::Closed)));
    nothing_is_seen(world.store(), done).await;
    let id = world
        .store()
        .with_transaction(async |transaction| transaction.enqueue("q", "kept").await)
        .await
        .unwrap();
    assert_eq!(ids(&world.queue("q").claim_batch("w", 9).await.unwrap()), [id]);
}

pub async fn ct_03_a_panic_inside_rolls_back(world: World) {
    let store = world.store().clone();
    let panicked = tokio::spawn(async move {
        store
            .with_transaction(async |transaction| {
                everything(transaction).await;
                panic!("on purpose")
            })
            .await
            .map(|(): ()| ())
            .map_err(|error: Error| error)
    });
    assert!(panicked.await.unwrap_err().is_panic());
    // The store still works, and nothing of the transaction is left.
    let id = world.queue("q").enqueue("after").await.unwrap();
    assert_eq!(ids(&world.queue("q").claim_batch("w", 9).await.unwrap()), [id]);
    assert!(events(&world.stream("s")).await.is_empty());
}

pub async fn ct_03_a_refused_call_inside_leaves_the_transaction_whole(world: World) {
    let mut transaction = world.store().begin().await.unwrap();
    transaction.publish("s", "one").await.unwrap();
    assert!(transaction.publish(" ", "refused").await.is_err());
    assert!(transaction.enqueue("__alkstore_x", "refused").await.is_err());
    transaction.publish("s", "two").await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(
        texts(&events(&world.stream("s")).await),
        [(1, "one".into()), (2, "two".into())]
    );
}

pub async fn ct_04_jobs_of_a_transaction_carry_the_default_options(world: World) {
    let mut transaction = world.store().begin().await.unwrap();
    let (id, delivery) = everything(&mut transaction).await;
    transaction.commit().await.unwrap();
    // The options of this `Queue` apply only to jobs that it enqueues.
    let queue = world.queue_with(
        "q",
        QueueOptions {
            visibility_timeout_s: 1,
            ..QueueOptions::default()
        },
    );
    assert_eq!(job(&queue, id).await.options, QueueOptions::default());
    let outbox = world.store().outbox("o").unwrap();
    assert_eq!(job(outbox.queue(), delivery).await.options, QueueOptions::OUTBOX);
}

pub async fn ct_04_a_queue_gives_its_options_to_jobs_in_a_transaction(world: World) {
    let given = QueueOptions {
        visibility_timeout_s: 7,
        max_attempts: 9,
        backoff_base_s: 2,
        dead_letter_retention_s: Some(11),
    };
    let queue = world.queue_with("q", given);
    let outbox = world.store().outbox("o").unwrap();
    let later = |payload| NewJob::new(payload).start(Start::After(5)).max_attempts(1);
    let mut transaction = world.store().begin().await.unwrap();
    let plain = queue.enqueue_in(&mut transaction, "plain").await.unwrap();
    let own = queue.enqueue_in(&mut transaction, later("own")).await.unwrap();
    let delivery = outbox
        .enqueue_in(&mut transaction, later("delivery"))
        .await
        .unwrap();
    let at_once = outbox.enqueue_in(&mut transaction, "at once").await.unwrap();
    assert!(transaction.get_job("q", plain).await.unwrap().is_some());
    transaction.commit().await.unwrap();
    assert_eq!(job(outbox.queue(), at_once).await.options, QueueOptions::OUTBOX);
    assert_eq!(job(&queue, plain).await.options, given);
    let own = job(&queue, own).await;
    assert_eq!((own.options.max_attempts, own.run_at), (1, world.now() + 5));
    let delivery = job(outbox.queue(), delivery).await;
    assert_eq!(
        (
            delivery.options.visibility_timeout_s,
            delivery.options.max_attempts
        ),
        (QueueOptions::OUTBOX.visibility_timeout_s, 1)
    );
}

pub async fn ct_01_batches_keep_their_order_and_are_undone_by_a_rollback(world: World) {
    let queue = world.queue("q");
    let five = || (0..5).map(|n| n.to_string());
    let mut left = world.store().begin().await.unwrap();
    queue.enqueue_batch_in(&mut left, five()).await.unwrap();
    left.publish_batch("s", five()).await.unwrap();
    left.publish_batch_at_commit("s", five()).await.unwrap();
    drop(left);

    let mut wakes = queue.listen().await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    let ids = transaction.enqueue_batch("q", five()).await.unwrap();
    let offsets = transaction.publish_batch("s", five()).await.unwrap();
    assert_eq!(offsets, [1, 2, 3, 4, 5]);
    let none = (
        transaction
            .enqueue_batch("q", Vec::<NewJob>::new())
            .await
            .unwrap(),
        transaction
            .publish_batch("s", Vec::<NewEvent>::new())
            .await
            .unwrap(),
    );
    assert_eq!(none, (Vec::new(), Vec::new()));
    assert_eq!(transaction.read_since("s", 0, 9).await.unwrap().len(), 5);
    transaction.commit().await.unwrap();
    assert!(wakes.recv().await.is_some());
    let claimed = queue.claim_batch("w", 9).await.unwrap();
    let claimed: Vec<_> = claimed
        .iter()
        .map(|handle| (handle.job().id, handle.job().payload.clone()))
        .collect();
    let wanted: Vec<_> = ids.into_iter().zip(five().map(Payload::from)).collect();
    assert_eq!(claimed, wanted);
    let wanted = (0..5).map(|n| (n + 1, n.to_string())).collect::<Vec<_>>();
    assert_eq!(texts(&events(&world.stream("s")).await), wanted);
}

pub async fn ct_02_an_empty_transaction_commits(world: World) {
    world.store().begin().await.unwrap().commit().await.unwrap();
    drop(world.store().begin().await.unwrap());
    world.queue("q").enqueue("after").await.unwrap();
}

pub async fn ct_05_a_held_transaction_and_other_writers(world: World) {
    let mut transaction = world.store().begin().await.unwrap();
    transaction.publish_at_commit("s", "held").await.unwrap();
    let others: Vec<_> = (0..4)
        .map(|_| {
            let stream = world.stream("s");
            tokio::spawn(async move { stream.publish("other").await.unwrap() })
        })
        .collect();
    let mut offsets = Vec::new();
    if world.writers_wait() {
        // Writers wait, but reads do not.
        assert!(events(&world.stream("s")).await.is_empty());
        assert!(others.iter().all(|other| !other.is_finished()));
        transaction.commit().await.unwrap();
        for other in others {
            offsets.push(other.await.unwrap());
        }
        offsets.sort_unstable();
        assert_eq!(offsets, [2, 3, 4, 5]);
    } else {
        for other in others {
            offsets.push(other.await.unwrap());
        }
        transaction.commit().await.unwrap();
        offsets.sort_unstable();
        assert_eq!(offsets, [1, 2, 3, 4]);
    }
    assert_eq!(events(&world.stream("s")).await.len(), 5);
}

/// More callers than a store has connections.
const CROWD: usize = 30;

/// Makes a call for each of a crowd, on both stores in turn. All have been submitted when this returns, and none is done.
async fn crowd<F>(stores: [&Store; 2], call: impl Fn(Store) -> F) -> Vec<JoinHandle<i64>>
where
    F: Future<Output = i64> + Send + 'static,
{
    let mut calls = Vec::new();
    for n in 0..CROWD {
        let mut submitted = Box::pin(call(stores[n % 2].clone()));
        tokio::select! {
            biased;
            _ = &mut submitted => panic!("it did not wait"),
            () = ready(()) => {}
        }
        calls.push(tokio::spawn(submitted));
    }
    calls
}

pub async fn ct_06_others_wait_only_for_what_a_transaction_holds(world: World) {
    if world.writers_wait() {
        return skip("CT-06", "every writer waits for a transaction (CT-05)");
    }
    let second = world.second().await;
    let stores = [world.store(), &second];
    let held = world.queue("q").enqueue("held").await.unwrap();
    let claimed = claim(&queue(&second, "q"), "w").await;
    let mut transaction = world.store().begin().await.unwrap();
    transaction.publish("held", "first").await.unwrap();
    transaction.get_offset("held", "c").await.unwrap();
    let publishes = crowd(stores, |store| async move {
        stream(&store, "held").publish("waits").await.unwrap()
    });
    let turns = crowd(stores, |store| async move {
        let mut transaction = store.begin().await.unwrap();
        transaction.get_offset("held", "c").await.unwrap()
    });
    let (publishes, turns) = (publishes.await, turns.await);
    // More of them wait for the server by now.
    for round in 1..=20 {
        for store in stores {
            stream(store, "free").publish("passes").await.unwrap();
            queue(store, "q").enqueue("passes").await.unwrap();
        }
        assert!(claimed.heartbeat(60).await.unwrap());
        assert_eq!(events(&world.stream("free")).await.len(), 2 * round);
    }
    assert_eq!(claimed.job().id, held);
    assert!(claimed.ack().await.unwrap());
    assert!(events(&world.stream("held")).await.is_empty());
    transaction.commit().await.unwrap();
    let mut offsets = Vec::new();
    for publish in publishes {
        offsets.push(publish.await.unwrap());
    }
    offsets.sort_unstable();
    assert_eq!(offsets, (2..).take(CROWD).collect::<Vec<i64>>());
    for turn in turns {
        assert_eq!(turn.await.unwrap(), 0);
    }
}

pub async fn ct_05_transactions_on_two_handles_take_turns_or_pass(world: World) {
    let stores = [world.store().clone(), world.second().await];
    let mut tasks = Vec::new();
    for n in 0..12_usize {
        let store = stores[n % 2].clone();
        tasks.push(tokio::spawn(async move {
            let mut transaction = store.begin().await.unwrap();
            let id = transaction.enqueue("q", n.to_string()).await.unwrap();
            tokio::task::yield_now().await;
            transaction.publish("s", n.to_string()).await.unwrap();
            if n.is_multiple_of(3) {
                return None;
            }
            transaction.commit().await.unwrap();
            Some(id)
        }));
    }
    let mut committed = Vec::new();
    for task in tasks {
        committed.extend(task.await.unwrap());
    }
    committed.sort_unstable();
    let mut claimed = ids(&world.queue("q").claim_batch("w", 99).await.unwrap());
    claimed.sort_unstable();
    assert_eq!((committed.len(), &claimed), (8, &committed));
    assert_eq!(events(&world.stream("s")).await.len(), 8);
}
