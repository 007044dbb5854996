//! The error for handlers that wait for jobs which need their slots.

use std::time::Duration;

use esker_coord::{Clock, JobContext, JobError, QueueOptions, Store, Task, WorkOptions, Worker};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{AbsenceReason, engine};
use esker_testing::log::Log;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::{time::run_within, world::START};

/// Waits for the job with this queue and id, or else works forever.
#[derive(Serialize, Deserialize)]
struct Parent(Option<(String, i64)>);

impl Task for Parent {
    const QUEUE: &'static str = "parents";
}

#[derive(Serialize, Deserialize)]
struct Child;

impl Task for Child {
    const QUEUE: &'static str = "children";
}

/// After this time, a parent stops waiting and works forever.
const GIVE_UP_AFTER: Duration = Duration::from_secs(100);

async fn parent(Parent(awaited): Parent, job: JobContext) -> Result<(), JobError> {
    let Some((queue, id)) = awaited else {
        return std::future::pending().await;
    };
    let queue = job.store().queue(&queue, QueueOptions::default())?;
    // Two waits of one job take one slot.
    let waiting = async { tokio::try_join!(queue.outcome(id), queue.outcome(id)) };
    if timeout(GIVE_UP_AFTER, waiting).await.is_err() {
        std::future::pending::<()>().await;
    }
    Ok(())
}

/// What becomes of the awaited jobs.
#[derive(Clone, Copy, PartialEq)]
enum Awaited {
    Pending,
    Prefetched,
    ClaimedElsewhere,
    /// Another worker has the job of the older parent, and the other job is pending.
    FirstClaimedElsewhere,
    /// Pending, in a queue that another worker serves too.
    ServedElsewhere,
}

/// Fills both slots of a worker with parents, which wait for jobs in these queues. Returns the logged errors of a stall.
fn work(awaited_queues: [Option<&str>; 2], state: Awaited, milliseconds: u64) -> Vec<String> {
    let (log, _guard) = Log::of_thread();
    run_within(Duration::from_mins(4), async {
        let store = Store::new(MemoryEngine::open(Options {
            clock: Clock::manual(START),
        }));
        let parents = store.tasks::<Parent>().unwrap().using(|job, _| job.priority(1));
        for (number, name) in awaited_queues.into_iter().enumerate() {
            let mut awaited = None;
            if let Some(name) = name {
                let queue = store.queue(name, QueueOptions::default()).unwrap();
                queue.keep_journal(true).await.unwrap();
                awaited = Some((name.to_owned(), queue.enqueue("null").await.unwrap()));
                if state == Awaited::ClaimedElsewhere
                    || state == Awaited::FirstClaimedElsewhere && number == 0
                {
                    queue.claim_one("another").await.unwrap().unwrap();
                }
            }
            parents.enqueue(Parent(awaited)).await.unwrap();
        }

        if state == Awaited::ServedElsewhere {
            let other = r#"{"name":"other","queues":["children"],"slots":1}"#;
            engine(&store).register_worker(1, other.into()).await.unwrap();
        }

        let options = WorkOptions {
            concurrency: 2,
            prefetch: if state == Awaited::Prefetched { 2 } else { 0 },
            grace: Duration::ZERO,
            ..WorkOptions::default()
        };
        let worker = Worker::new(&store)
            .options(options)
            .task(parent)
            .task(async |Child, _| Ok(()));
        worker
            .run_until(sleep(Duration::from_millis(milliseconds)))
            .await
            .unwrap();
    });

    let text = log.text();
    text.lines()
        .filter(|line| line.contains("all slots of this worker"))
        .map(str::to_owned)
        .collect()
}

const CHILDREN: Option<&str> = Some("children");

#[test]
fn cj_44_a_worker_fails_one_run_if_all_of_its_slots_wait_for_its_own_queues() {
    for (milliseconds, count) in [(1_900, 0), (2_100, 1), (200_000, 1)] {
        assert_eq!(work([CHILDREN; 2], Awaited::Pending, milliseconds).len(), count);
    }

    let warning = &work([CHILDREN; 2], Awaited::Prefetched, 2_100)[0];
    assert!(warning.contains("use `spawn` and `join`") && warning.contains("`children` cannot start"));
}

#[test]
fn cj_44_a_worker_that_can_still_make_progress_fails_no_run() {
    for (queues, state) in [
        ([CHILDREN, None], Awaited::Pending),
        ([CHILDREN, Some("of another worker")], Awaited::Pending),
        ([CHILDREN; 2], Awaited::ClaimedElsewhere),
        ([CHILDREN; 2], Awaited::FirstClaimedElsewhere),
    ] {
        assert_eq!(work(queues, state, 10_000), [""; 0]);
    }
}

#[test]
fn cj_44_beside_another_worker_of_the_queue_the_newest_run_fails_after_a_minute() {
    assert_eq!(work([CHILDREN; 2], Awaited::ServedElsewhere, 59_000), [""; 0]);
    let warnings = work([CHILDREN; 2], Awaited::ServedElsewhere, 61_000);
    assert_eq!(warnings.len(), 1);
    // The second parent waits for job 3.
    assert!(warnings[0].contains("so job 3 of `children`"), "{warnings:?}");
}

#[test]
fn cj_63_a_job_that_is_gone_counts_as_done_only_among_the_newest_million_ids() {
    for (id, last_id, reason) in [
        (0, 1, AbsenceReason::Unknown),
        (1, 1, AbsenceReason::Done),
        (2, 1, AbsenceReason::Unknown),
        (1, 1_000_000, AbsenceReason::Done),
        (1, 1_000_001, AbsenceReason::Unknown),
    ] {
        assert_eq!(
            AbsenceReason::of(id, last_id, false, false),
            reason,
            "{id} of {last_id}"
        );
    }
}
