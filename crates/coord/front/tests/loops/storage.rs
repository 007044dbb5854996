//! Workers while the database fails: they keep trying, and no job is lost.

use std::{sync::Arc, time::Duration};

use esker_coord::{CancellationToken, Error, JobError, JobState, WorkReport};
use esker_coord_simulation::Fault;
use tokio::sync::Semaphore;

use crate::world::{RunningWorker, World, job_gone, job_in, job_when, quick, run};

#[test]
fn cq_09_the_end_of_a_job_is_stored_when_the_storage_works_again() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let handled = Arc::new(Semaphore::new(0));
        queue.enqueue_batch(["done", "down", "never"]).await.unwrap();
        world.script.fail("ack", vec![Fault::Aborted; 2]);
        world.script.fail("end_claim", vec![Fault::Aborted; 4]);
        let counted = handled.clone();
        let worker = RunningWorker::start(&queue, quick(), async move |job| {
            counted.add_permits(1);
            match job.payload.as_bytes() {
                b"done" => Ok(()),
                b"down" => Err(JobError::retry_in("down", Duration::from_secs(1000))),
                _ => Err(JobError::fail("never")),
            }
        });
        world.script.called("ack", 3).await;
        world.script.called("end_claim", 6).await;
        let expected = WorkReport {
            claimed: 3,
            acked: 1,
            retried: 1,
            failed: 1,
            ..WorkReport::default()
        };
        assert_eq!(worker.stop().await, expected);
        assert_eq!(handled.available_permits(), 3);
    });
}

#[test]
fn cx_07_an_acknowledgement_that_lost_its_answer_counts_as_done_when_the_claim_is_gone() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        world.script.fail("ack", [Fault::Unknown]);
        let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));
        world.script.called("ack", 2).await;
        job_gone(&queue, id).await;
        let report = worker.stop().await;
        assert_eq!((report.acked, report.lost), (1, 0));
    });
}

#[test]
fn cq_09_after_the_grace_period_the_database_is_called_once_more_and_the_claim_expires() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        world.script.fail("ack", vec![Fault::Aborted; 1000]);
        let hasty = esker_coord::WorkOptions {
            grace: std::time::Duration::ZERO,
            ..quick()
        };
        let worker = RunningWorker::start(&queue, hasty, async |_| Ok(()));
        world.script.called("ack", 1).await;
        let report = worker.stop().await;
        assert_eq!((report.claimed, report.lost), (1, 1));
        assert_eq!(
            queue.get_job(id).await.unwrap().unwrap().state,
            JobState::Processing
        );
    });
}

#[test]
fn cw_03_a_worker_ends_with_its_store() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));
        world.script.called("poll_queues", 1).await;
        world.store.close().await;
        assert!(matches!(worker.end().await, Err(Error::Closed)));
        let ended = queue
            .work(quick(), async |_| Ok(()), CancellationToken::new())
            .await;
        assert!(matches!(ended, Err(Error::Closed)));
    });
}

#[test]
fn cq_09_handlers_finish_when_the_store_ends_under_them() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        let (gate, finished) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
        let (opened, counted) = (gate.clone(), finished.clone());
        let worker = RunningWorker::start(&queue, quick(), async move |_| {
            opened.acquire().await.unwrap().forget();
            counted.add_permits(1);
            Ok(())
        });
        let (elsewhere, _) = world.another();
        let seen = elsewhere.queue("q", queue.options()).unwrap();
        job_in(&seen, id, JobState::Processing).await;
        world.store.close().await;
        gate.add_permits(1);
        assert!(matches!(worker.end().await, Err(Error::Closed)));
        assert_eq!(finished.available_permits(), 1);
        // The job was not acknowledged, so another worker gets it.
        let left = job_when(&seen, id, |_| true).await.unwrap();
        assert_eq!(left.state, JobState::Processing);
    });
}

#[test]
fn cs_07_a_subscription_pauses_between_reads_that_fail() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish("x").await.unwrap();
        let mut receiver = stream.subscribe_after(0).await.unwrap();
        world.script.fail("read", [Fault::Aborted, Fault::Aborted]);
        assert!(receiver.recv().await.unwrap().is_err());
        // The store answers at once, so a call that is not ready at once pauses.
        let mut next = std::pin::pin!(receiver.recv());
        assert!(
            std::future::poll_fn(|context| std::task::Poll::Ready(next.as_mut().poll(context).is_pending()))
                .await
        );
        assert_eq!(world.script.calls("read"), 1);
        assert!(next.await.unwrap().is_err());
    });
}
