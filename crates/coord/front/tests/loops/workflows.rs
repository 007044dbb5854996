//! The workflows of a typed worker: retried steps, saved errors, redrives and crashes.

mod changes;
mod generated;
mod helpers;

use std::{
    collections::BTreeSet,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord::{
    Clock, JobError, Queue, QueueOptions, StepError, StepOptions, Store, Task, Worker, WorkflowContext,
};
use esker_coord_memory::{MemoryEngine, Options};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, task::yield_now, time::sleep};

use crate::{time::run_within, worker::Log, world::run};

const DAY: i64 = 86_400;

#[derive(Serialize, Deserialize)]
struct Order;

impl Task for Order {
    const QUEUE: &'static str = "orders";
}

/// A store with one order, and the services that its steps call.
struct Shop {
    store: Store,
    clock: Clock,
    queue: Queue,
    order: i64,
    calls: Log,
    broken: Mutex<BTreeSet<&'static str>>,
    crash: Notify,
}

type Context = WorkflowContext<Arc<Shop>>;

impl Shop {
    async fn with_broken(services: &[&'static str]) -> Arc<Self> {
        let clock = Clock::manual(0);
        let store = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
        let queue = store.queue(Order::QUEUE, QueueOptions::default()).unwrap();
        Arc::new(Self {
            order: queue.enqueue(Order.job().unwrap()).await.unwrap(),
            calls: Log::default(),
            broken: Mutex::new(services.iter().copied().collect()),
            crash: Notify::new(),
            store,
            clock,
            queue,
        })
    }

    fn worker(self: &Arc<Self>) -> Worker<Arc<Self>> {
        Worker::with_state(&self.store, Arc::clone(self))
    }

    async fn call(&self, service: &str) -> Result<(), JobError> {
        self.calls.add(service);
        yield_now().await;
        if self.broken.lock().unwrap().contains(service) {
            return Err(format!("{service} is down").into());
        }
        Ok(())
    }

    /// Runs the order to its end, and returns its error if it is dead.
    async fn finish(&self, worker: &Worker<Arc<Self>>) -> Option<String> {
        loop {
            worker.run_ready().await.unwrap();
            let job = self.queue.get_job(self.order).await.unwrap()?;
            if job.died_at.is_some() {
                return job.last_error;
            }
            self.clock.advance(DAY);
            yield_now().await;
        }
    }

    async fn redrive(&self) {
        self.calls.take();
        assert!(self.queue.force_redrive(self.order, None).await.unwrap());
    }

    async fn repair_and_redrive(&self) {
        self.broken.lock().unwrap().clear();
        self.redrive().await;
    }

    /// Runs a worker until a handler crashes it, and lets its claims expire.
    async fn run_to_crash(&self, worker: Worker<Arc<Self>>) {
        tokio::select! {
            _ = worker.run_until(pending()) => unreachable!(),
            () = self.crash.notified() => self.clock.advance(DAY),
        }
    }
}

/// A step with one attempt.
async fn try_once(job: &Context, service: &str) -> Result<(), StepError> {
    let options = StepOptions::new().max_attempts(1);
    job.step_with(service, options, || job.state().call(service))
        .await
}

#[test]
fn work_13_a_rust_step_is_retried_and_its_final_error_is_saved() {
    run(async {
        let shop = Shop::with_broken(&["card", "ship"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            if let Err(error) = job.step("card", async || job.state().call("card").await).await {
                assert_eq!(
                    (error.step(), error.message(), error.is_outcome_unknown()),
                    ("card", "card is down", false)
                );
                assert_eq!(job.saved::<()>("card").await?, None);
                try_once(&job, "wallet").await?;
            }
            job.sleep("cool-off", Duration::from_millis(1)).await?;
            try_once(&job, "ship").await.map_err(std::io::Error::other)?;
            Ok(())
        });

        assert_eq!(
            shop.finish(&worker).await.unwrap(),
            "the step \"ship\" has failed: ship is down"
        );
        assert_eq!(shop.calls.take(), ["card", "card", "card", "wallet", "ship"]);

        shop.repair_and_redrive().await;
        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["ship"]);
    });
}

#[test]
fn work_13_a_rust_handler_catches_a_panic_but_no_error_that_is_not_saved() {
    run(async {
        let shop = Shop::with_broken(&[]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let panicked = job.step::<(), _>("panics", async || panic!("a bug")).await;
            assert_eq!(panicked.unwrap_err().message(), "panicked: a bug");

            let _uncaught = job
                .step("outer", async || Ok(try_once(&job, "inner").await?))
                .await;
            Ok(try_once(&job, "fallback").await?)
        });

        assert!(shop.finish(&worker).await.unwrap().contains("cannot be nested"));
        assert!(shop.calls.take().is_empty());
    });
}

#[test]
fn work_13_try_join_saves_a_slow_step_before_it_gets_an_error() {
    run(async {
        let shop = Shop::with_broken(&["ship"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let slow = job.step("slow", async || {
                crate::world::run_ready_tasks().await;
                job.state().call("slow").await
            });
            tokio::try_join!(slow, try_once(&job, "ship"))?;
            Ok(())
        });

        assert!(shop.finish(&worker).await.is_some());
        assert_eq!(shop.calls.take(), ["ship", "slow"]);
    });
}

#[test]
fn work_13_a_later_attempt_in_rust_saves_its_step_in_a_transaction() {
    run(async {
        let shop = Shop::with_broken(&["book"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let booked = job.step::<i32, _>("book", async || {
                let mut transaction = job.store().begin().await?;
                job.save_in(&mut transaction, "book", &7).await?;
                job.state().call("book").await?;
                transaction.commit().await?;
                Err("an error after the commit".into())
            });
            assert_eq!(booked.await?, 7);
            Ok(())
        });

        worker.run_ready().await.unwrap();
        shop.broken.lock().unwrap().clear();
        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["book", "book"]);
    });
}

#[test]
fn cp_15_one_redrive_retries_all_parallel_failures_once() {
    const PARCELS: [&str; 5] = ["a", "b", "c", "d", "e"];
    for waits_for_all in [false, true] {
        run(async {
            let shop = Shop::with_broken(&PARCELS).await;
            let worker = shop.worker().workflow(move |Order, job| async move {
                let steps = PARCELS.map(|parcel| try_once(&job, parcel));
                let shipped = if waits_for_all {
                    join_all(steps).await.into_iter().collect()
                } else {
                    try_join_all(steps).await
                };
                try_once(&job, "clean up").await?;
                Ok(shipped?)
            });
            assert!(shop.finish(&worker).await.is_some());

            // A redrive that does not help must end too.
            shop.redrive().await;
            assert!(shop.finish(&worker).await.is_some());
            let calls = shop.calls.take();
            assert_eq!(BTreeSet::from_iter(&calls).len(), calls.len());

            shop.repair_and_redrive().await;
            assert_eq!(shop.finish(&worker).await, None);
            assert_eq!(shop.calls.take(), PARCELS);
        });
    }
}

#[test]
fn cp_15_a_redrive_spares_a_parallel_failure_with_a_fallback() {
    run(async {
        let shop = Shop::with_broken(&["card", "ship"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let (shipped, paid) = tokio::join!(try_once(&job, "ship"), try_once(&job, "card"));
            if paid.is_err() {
                try_once(&job, "wallet").await?;
            }
            Ok(shipped?)
        });
        assert!(shop.finish(&worker).await.is_some());

        shop.repair_and_redrive().await;
        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["ship"]);
    });
}

#[test]
fn cp_15_the_redrive_of_a_failed_refund_does_not_ship_the_order() {
    run(async {
        let shop = Shop::with_broken(&["ship", "refund"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let shipped = try_once(&job, "ship").await;
            if shipped.is_err() {
                try_once(&job, "refund").await?;
            }
            Ok(shipped?)
        });
        assert!(shop.finish(&worker).await.unwrap().contains("refund"));

        shop.repair_and_redrive().await;
        assert!(shop.finish(&worker).await.unwrap().contains("ship"));
        assert_eq!(shop.calls.take(), ["refund"]);
    });
}

#[test]
fn cp_15_a_redrive_does_not_cover_an_old_error_that_came_after_the_fatal_one() {
    run(async {
        let shop = Shop::with_broken(&["ship", "mail"]).await;
        let worker = shop.worker().workflow(async |Order, job| {
            let shipped = try_once(&job, "ship").await;
            let mailed = try_once(&job, "mail").await;
            try_once(&job, "clean up").await?;
            Ok(shipped.and(mailed)?)
        });
        assert!(shop.finish(&worker).await.unwrap().contains("ship"));

        shop.repair_and_redrive().await;
        assert!(shop.finish(&worker).await.unwrap().contains("mail"));
        assert_eq!(shop.calls.take(), ["ship"]);
    });
}

#[test]
fn cp_15_a_redrive_retries_every_unhandled_failure_if_the_handler_returns_its_own_error() {
    const PARCELS: [&str; 3] = ["a", "b", "c"];
    for is_permanent in [true, false] {
        run(async {
            let shop = Shop::with_broken(&PARCELS).await;
            let worker = shop.worker().workflow(move |Order, job| async move {
                let shipped = join_all(PARCELS.map(|parcel| try_once(&job, parcel))).await;
                match (shipped.iter().all(Result::is_ok), is_permanent) {
                    (true, _) => Ok(()),
                    (false, true) => Err(JobError::fail("incomplete")),
                    (false, false) => Err(JobError::retry("incomplete")),
                }
            });
            assert_eq!(shop.finish(&worker).await.unwrap(), "incomplete");

            shop.repair_and_redrive().await;
            assert_eq!(shop.finish(&worker).await, None);
            assert_eq!(shop.calls.take(), PARCELS);
        });
    }
}

/// Its step crashes the worker while `render` is broken. It snoozes, times out or hangs once if that word is among
/// the broken services.
async fn render(_: Order, job: Context) -> Result<(), JobError> {
    let shop = job.state();
    let rendered = job.step_with("render", StepOptions::new().fail_on_crash(), async || {
        if shop.broken.lock().unwrap().remove("snoozes") {
            return Err(JobError::snooze_for(Duration::from_mins(1)));
        }
        if shop.broken.lock().unwrap().remove("times out") {
            job.set_timeout(Duration::ZERO);
            pending::<()>().await;
        }
        if shop.broken.lock().unwrap().remove("hangs") {
            pending::<()>().await;
        }
        if shop.call("render").await.is_err() {
            shop.crash.notify_one();
            pending::<()>().await;
        }
        Ok(())
    });

    let rendered = rendered.await;
    if rendered.as_ref().is_err_and(StepError::is_outcome_unknown) {
        try_once(&job, "refund").await?;
    }
    Ok(rendered?)
}

#[test]
fn cp_16_a_step_fails_after_a_crash_alone_and_either_redrive_runs_it_again() {
    for starts_over in [false, true] {
        run(async {
            let shop = Shop::with_broken(&["render"]).await;
            let worker = || shop.worker().workflow(render);
            for _ in 0..3 {
                shop.run_to_crash(worker()).await;
            }
            assert!(shop.finish(&worker()).await.unwrap().contains("outcome unknown"));
            assert_eq!(shop.calls.take(), ["render", "render", "render", "refund"]);

            shop.broken.lock().unwrap().clear();
            if starts_over {
                assert!(shop.queue.redrive_from(shop.order, "render").await.unwrap());
            } else {
                shop.redrive().await;
            }
            assert_eq!(shop.finish(&worker()).await, None);
            assert_eq!(shop.calls.take(), ["render"]);
        });
    }
}

/// A shop whose order has crashed twice, and was then interrupted while it ran alone.
async fn interrupted_alone(interruption: &'static str) -> Arc<Shop> {
    let shop = Shop::with_broken(&["render"]).await;
    let worker = || shop.worker().workflow(render);
    shop.run_to_crash(worker()).await;
    shop.run_to_crash(worker()).await;

    shop.broken.lock().unwrap().insert(interruption);
    worker().run_until(sleep(Duration::from_secs(1))).await.unwrap();
    assert!(!shop.broken.lock().unwrap().contains(interruption));
    shop.clock.advance(DAY);
    shop
}

#[test]
fn cp_16_a_step_that_is_interrupted_alone_and_crashes_among_others_does_not_fail() {
    // A step that hangs is interrupted by the stop of its worker.
    for interruption in ["snoozes", "times out", "hangs"] {
        run_within(Duration::from_mins(2), async {
            let shop = interrupted_alone(interruption).await;
            let worker = || shop.worker().workflow(render);
            shop.run_to_crash(worker()).await;

            shop.broken.lock().unwrap().clear();
            assert_eq!(shop.finish(&worker()).await, None, "{interruption}");
            assert_eq!(shop.calls.take(), ["render"; 4]);
        });
    }
}

#[test]
fn cp_16_a_step_that_has_survived_one_run_alone_fails_if_it_crashes_in_the_next() {
    run(async {
        let shop = interrupted_alone("snoozes").await;
        let worker = || shop.worker().workflow(render);
        for _ in 0..3 {
            shop.run_to_crash(worker()).await;
        }
        assert!(shop.finish(&worker()).await.unwrap().contains("outcome unknown"));
    });
}
