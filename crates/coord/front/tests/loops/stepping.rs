//! What steps cost, and handlers that poll them in unusual ways.

use std::{cell::Cell, time::Duration};

use esker_coord::{Attempt, JobError, QueueOptions};
use esker_coord_simulation::Fault;
use futures_util::{StreamExt as _, future::try_join_all, stream};

use crate::world::{World, run};

#[test]
fn cp_08_each_run_reads_its_steps_once() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        queue.enqueue("x").await.unwrap();
        let handler = async |job: &Attempt| {
            for round in 0..200 {
                job.step(&format!("work {round}"), async || Ok(round)).await?;
                job.sleep(&format!("rest {round}"), Duration::from_secs(1))
                    .await?;
            }
            Ok(())
        };
        while queue.work_ready(handler).await.unwrap().acked == 0 {
            world.clock.advance(1);
        }
        // Each round saves its step, and begins, enters and ends its sleep.
        assert_eq!(
            (world.script.calls("steps"), world.script.calls("step")),
            (201, 200 * 4)
        );
    });
}

#[test]
fn cp_07_many_steps_run_together_and_a_stream_that_is_not_polled_blocks_none() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        queue.enqueue("x").await.unwrap();
        let together = tokio::sync::Barrier::new(100);
        let handler = async |job: &Attempt| {
            let meet = async |n: usize| {
                job.step(&format!("meet {n}"), async || {
                    Ok(together.wait().await.is_leader())
                })
                .await
            };
            try_join_all((0..100).map(meet)).await?;
            let fetch = async |n: usize| {
                let work = async || {
                    for _ in 0..n {
                        tokio::task::yield_now().await;
                    }
                    Ok(n)
                };
                job.step(&format!("fetch {n}"), work).await
            };
            let mut fetched = std::pin::pin!(stream::iter(0..20).map(fetch).buffered(5));
            while let Some(n) = fetched.next().await {
                job.step(&format!("store {}", n?), async || Ok(())).await?;
            }
            job.sleep("rest", Duration::from_secs(1)).await
        };
        assert_eq!(queue.work_ready(handler).await.unwrap().released, 1);
        world.clock.advance(1);
        assert_eq!(queue.work_ready(handler).await.unwrap().acked, 1);
        assert_eq!(
            (world.script.calls("steps"), world.script.calls("step")),
            (2, 143)
        );
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn cp_07_a_handler_may_block_on_a_step() {
    let queue = World::new().queue();
    queue.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let step = job.step("blocking", async || Ok::<_, JobError>(()));
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(step))
    };
    assert_eq!(queue.work_ready(handler).await.unwrap().acked, 1);
}

#[test]
fn cp_13_a_save_is_retried_without_repeating_the_work() {
    for fault in [Fault::Aborted, Fault::Unknown] {
        run(async {
            let world = World::new();
            let queue = world.queue();
            queue.enqueue("x").await.unwrap();
            world.script.fail("steps", [Fault::Aborted]);
            world.script.fail("step", [fault, Fault::Aborted]);
            let runs = Cell::new(0);
            let handler = async |job: &Attempt| {
                let earlier = job
                    .step("charge", async || Ok(runs.replace(runs.get() + 1)))
                    .await?;
                assert_eq!(earlier, 0);
                Ok(())
            };
            let report = queue.work_ready(handler).await.unwrap();
            assert_eq!((report.claimed, report.acked, runs.get()), (1, 1, 1));
            assert_eq!(world.script.calls("step"), 3);
        });
    }
}

#[test]
fn cp_13_a_save_that_keeps_failing_ends_the_attempt() {
    run(async {
        let world = World::new();
        let queue = world.queue_with(QueueOptions {
            visibility_timeout_s: 1,
            ..QueueOptions::default()
        });
        queue.enqueue("x").await.unwrap();
        world.script.fail("step", vec![Fault::Aborted; 100]);
        let handler = async |job: &Attempt| job.step("charge", async || Ok(())).await;
        let report = queue.work_ready(handler).await.unwrap();
        assert_eq!((report.claimed, report.acked), (1, 0));
    });
}
