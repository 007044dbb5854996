//! CJ-15: the journals of queues, and the results of jobs.

use esker_coord_runtime::{
    ChangedTo::{self, Cancelled, Dead, Done, Pending, Processing},
    JobChange, JobOutcome, NewJob, Queue, Repeat,
};
use serde_json::json;

use crate::{
    World,
    world::{claim, options, queue},
};

async fn states(queue: &Queue, job: i64) -> Vec<(ChangedTo, i64)> {
    let history = queue.history(job).await.unwrap();
    history
        .iter()
        .map(|change| (change.state, change.attempts))
        .collect()
}

/// A queue with a journal, whose jobs have two attempts.
async fn with_journal(world: &World) -> Queue {
    let queue = world.queue_with("q", options(10, 2));
    queue.keep_journal(true).await.unwrap();
    queue
}

pub async fn cj_15_a_journal_has_each_change_of_a_job(world: World) {
    let queue = with_journal(&world).await;
    let job = queue.enqueue("x").await.unwrap();
    assert!(
        claim(&queue, "w")
            .await
            .retry(Some("boom"), Some(0))
            .await
            .unwrap()
    );
    let claimed = claim(&queue, "v").await;
    assert!(claimed.report(&json!({"done": 50})).await.unwrap());
    assert!(claimed.ack().await.unwrap());
    assert!(!claimed.report("late").await.unwrap());

    let history = queue.history(job).await.unwrap();
    let change = |state, attempts, worker: Option<&str>, error: Option<&str>| JobChange {
        job,
        state,
        attempts,
        worker: worker.map(str::to_owned),
        error: error.map(str::to_owned),
        report: None,
    };
    let expected = [
        change(Pending, 0, None, None),
        change(Processing, 1, Some("w"), None),
        change(Pending, 1, None, Some("boom")),
        change(Processing, 2, Some("v"), Some("boom")),
        JobChange {
            report: Some(json!({"done": 50})),
            ..change(Processing, 2, Some("v"), Some("boom"))
        },
        change(Done, 2, None, Some("boom")),
    ];
    assert_eq!(history, expected);

    // The stream has the changes of all jobs, in the order of commits.
    let other = queue.enqueue("y").await.unwrap();
    let events = queue.journal().read_since(0, 100).await.unwrap();
    let of: Vec<i64> = events
        .iter()
        .map(|event| event.payload_as::<JobChange>().unwrap().job)
        .collect();
    assert_eq!(of, [job, job, job, job, job, job, other]);

    assert_eq!(queue.journal().trim_to(6).await.unwrap(), 6);
    assert!(queue.history(job).await.unwrap().is_empty());
}

pub async fn cj_15_a_job_that_is_replaced_in_its_own_commit_is_in_the_journal(world: World) {
    let queue = with_journal(&world).await;
    let jobs = [Repeat::Postpone, Repeat::Replace].map(|repeat| NewJob::new("x").unique("k", repeat));
    let ids = queue.enqueue_batch(jobs).await.unwrap();
    assert_eq!(states(&queue, ids[0]).await, [(Pending, 0), (Cancelled, 0)]);
    assert_eq!(states(&queue, ids[1]).await, [(Pending, 0)]);
}

pub async fn cj_15_the_journal_tells_how_a_job_ended(world: World) {
    let queue = with_journal(&world).await;
    let failed = queue.enqueue("x").await.unwrap();
    assert!(claim(&queue, "w").await.fail(Some("poison")).await.unwrap());
    let begun = [(Pending, 0), (Processing, 1)];
    assert_eq!(states(&queue, failed).await, [begun[0], begun[1], (Dead, 1)]);
    assert!(queue.redrive(failed).await.unwrap());
    assert_eq!(states(&queue, failed).await[3..], [(Pending, 0)]);
    assert!(queue.cancel(failed).await.unwrap());
    assert_eq!(states(&queue, failed).await[4..], [(Cancelled, 0)]);

    let lost = queue.enqueue("x").await.unwrap();
    for _ in 0..2 {
        claim(&queue, "w").await;
        world.advance(11).await;
    }
    assert!(queue.claim_one("w").await.unwrap().is_none());
    assert_eq!(
        states(&queue, lost).await,
        [begun[0], begun[1], (Processing, 2), (Dead, 2)]
    );
    let unique = || NewJob::new("x").unique("key", Repeat::Replace);
    let replaced = queue.enqueue(unique()).await.unwrap();
    queue.enqueue(unique()).await.unwrap();
    assert_eq!(states(&queue, replaced).await, [(Pending, 0), (Cancelled, 0)]);
}

pub async fn cj_15_changes_commit_with_their_transaction(world: World) {
    let queue = with_journal(&world).await;
    let mut transaction = world.store().begin().await.unwrap();
    queue.enqueue_in(&mut transaction, "x").await.unwrap();
    transaction.rollback().await.unwrap();
    assert!(queue.journal().read_since(0, 9).await.unwrap().is_empty());
    let mut transaction = world.store().begin().await.unwrap();
    let job = queue.enqueue_in(&mut transaction, "x").await.unwrap();
    transaction.commit().await.unwrap();
    let claimed = claim(&queue, "w").await;
    for commit in [false, true] {
        let mut transaction = world.store().begin().await.unwrap();
        assert!(claimed.ack_in(&mut transaction).await.unwrap());
        if commit {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
        }
    }
    assert_eq!(
        states(&queue, job).await,
        [(Pending, 0), (Processing, 1), (Done, 1)]
    );
}

pub async fn cj_15_the_result_of_a_job_is_awaited_from_any_handle(world: World) {
    let own = with_journal(&world).await;
    let other = queue(&world.second().await, "q");
    let ends = [
        JobOutcome::Done(Some(json!([1, "two"]))),
        JobOutcome::Dead("poison".into()),
        JobOutcome::Cancelled,
        JobOutcome::Done(None),
    ];

    for end in ends {
        let job = own.enqueue("x").await.unwrap();
        let waiting = other.clone();
        let waiting = tokio::spawn(async move { waiting.outcome(job).await });

        let claimed = claim(&own, "w").await;
        match &end {
            JobOutcome::Done(report) => {
                if let Some(report) = report {
                    assert!(claimed.report("half").await.unwrap() && claimed.report(report).await.unwrap());
                }
                assert!(claimed.ack().await.unwrap());
            }
            JobOutcome::Dead(error) => assert!(claimed.fail(Some(error)).await.unwrap()),
            JobOutcome::Cancelled => assert!(own.cancel(job).await.unwrap()),
        }

        assert_eq!(waiting.await.unwrap().unwrap(), end);
        assert_eq!(other.outcome(job).await.unwrap(), end, "it ended earlier");
    }
}

pub async fn cj_15_a_queue_without_a_journal_writes_none(world: World) {
    let queue = world.queue("q");
    let before = queue.enqueue("x").await.unwrap();
    queue.keep_journal(true).await.unwrap();
    queue.keep_journal(true).await.unwrap();
    world.queue("other").enqueue("x").await.unwrap();
    let first = claim(&queue, "w").await;
    assert!(first.report("nothing").await.unwrap() && first.ack().await.unwrap());
    assert_eq!(queue.outcome(before).await.unwrap(), JobOutcome::Done(None));
    let noted = queue.enqueue("x").await.unwrap();
    queue.keep_journal(false).await.unwrap();
    queue.enqueue("x").await.unwrap();
    assert!(claim(&queue, "w").await.ack().await.unwrap());
    assert_eq!(states(&queue, noted).await.len(), 3, "a job stays in its journal");
    assert_eq!(queue.journal().read_since(0, 9).await.unwrap().len(), 3);
}
