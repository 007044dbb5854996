//! CJ-40 and CJ-41: repeats, and finding a job by its key.

use esker_coord_runtime::{NewJob, Queue, Repeat};
use tokio::task::JoinSet;

use crate::{
    World,
    world::{claim, queue, secs},
};

fn unique(key: &str, repeat: Repeat) -> NewJob {
    NewJob::new("x").unique(key, repeat)
}

fn idempotent(key: &str) -> NewJob {
    NewJob::new("x")
        .idempotency_key(key)
        .keep_idempotency_key(secs(10))
}

async fn enqueue(queue: &Queue, job: NewJob) -> (i64, bool) {
    let enqueued = queue.enqueue_or_find(job).await.unwrap();
    (enqueued.id, enqueued.is_repeat)
}

pub async fn cj_40_an_enqueue_is_a_repeat_only_if_it_stores_no_job(world: World) {
    let queue = world.queue("q");
    for repeat in [Repeat::Skip, Repeat::SkipUntilDone, Repeat::Postpone] {
        let job = unique(repeat.as_str(), repeat);
        let (first, is_repeat) = enqueue(&queue, job.clone()).await;
        assert!(!is_repeat);
        assert_eq!(enqueue(&queue, job).await, (first, true));
    }
    for job in [unique("replaced", Repeat::Replace), NewJob::new("x")] {
        let first = enqueue(&queue, job.clone()).await;
        let second = enqueue(&queue, job).await;
        assert!(first.0 < second.0 && !first.1 && !second.1);
    }

    let queue = world.queue("running");
    let (running, _) = enqueue(&queue, unique("key", Repeat::SkipUntilDone)).await;
    claim(&queue, "w").await;
    assert_eq!(
        enqueue(&queue, unique("key", Repeat::Replace)).await,
        (running, true)
    );

    let queue = world.queue("once");
    let (first, is_repeat) = enqueue(&queue, idempotent("key")).await;
    assert!(!is_repeat && claim(&queue, "w").await.ack().await.unwrap());
    world.advance(9).await;
    assert_eq!(enqueue(&queue, idempotent("key")).await, (first, true));
    world.advance(1).await;
    assert!(!enqueue(&queue, idempotent("key")).await.1);
}

/// The kinds of jobs alternate, so that an engine with group commit gets them in one statement.
pub async fn cj_40_one_of_the_concurrent_callers_with_a_key_has_stored_the_job(world: World) {
    let queues = [world.queue("q"), queue(&world.second().await, "q")];
    let job = |number: usize| {
        let key = (number / 12).to_string();
        match number % 3 {
            0 => idempotent(&key),
            1 => unique(&key, Repeat::Postpone),
            _ => NewJob::new("x"),
        }
    };
    let mut callers = JoinSet::new();
    for number in 0..60 {
        let (queue, job) = (queues[number % 2].clone(), job(number));
        callers.spawn(async move { enqueue(&queue, job).await });
    }
    let answers = callers.join_all().await;

    let mut new: Vec<_> = answers
        .iter()
        .filter(|answer| !answer.1)
        .map(|answer| answer.0)
        .collect();
    new.sort_unstable();
    let mut all: Vec<_> = answers.iter().map(|answer| answer.0).collect();
    all.sort_unstable();
    all.dedup();
    assert_eq!((new.len(), &new), (5 + 5 + 20, &all));
}

pub async fn cj_41_a_unique_key_finds_its_job_while_the_job_holds_it(world: World) {
    let queue = world.queue("q");
    let find = async |key| queue.find_by_unique_key(key).await.unwrap();
    assert_eq!(find("key").await, None);
    assert!(queue.find_by_unique_key(" ").await.is_err());

    for (repeat, holds_while_running) in [(Repeat::Skip, false), (Repeat::SkipUntilDone, true)] {
        let id = queue.enqueue(unique("key", repeat)).await.unwrap();
        assert_eq!((find("key").await, find("other").await), (Some(id), None));
        assert_eq!(queue.find_by_idempotency_key("key").await.unwrap(), None);
        assert_eq!(
            world.queue("other").find_by_unique_key("key").await.unwrap(),
            None
        );

        let running = claim(&queue, "w").await;
        assert_eq!(find("key").await, holds_while_running.then_some(id));
        assert!(running.fail(None).await.unwrap());
        assert_eq!(find("key").await, None);
    }
}

pub async fn cj_41_an_idempotency_key_finds_its_job_while_it_is_remembered(world: World) {
    let queue = world.queue("q");
    let find = async |key| queue.find_by_idempotency_key(key).await.unwrap();
    let id = queue.enqueue(idempotent("key")).await.unwrap();
    assert_eq!((find("key").await, find("other").await), (Some(id), None));
    assert_eq!(
        world.queue("other").find_by_idempotency_key("key").await.unwrap(),
        None
    );

    assert!(claim(&queue, "w").await.ack().await.unwrap());
    world.advance(9).await;
    assert_eq!(find("key").await, Some(id));
    world.advance(1).await;
    assert_eq!(find("key").await, None);
}
