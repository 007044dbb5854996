//! One worker's part in sharing the wakes of a queue (CW-10 to CW-12). The tests play its rivals.

use std::{cell::Cell, future::pending, rc::Rc, time::Duration};

use esker_coord::{Attempt, CancellationToken, NewJob, Queue, QueueOptions, Start, WorkOptions};
use esker_coord_runtime::{Channel, engine};
use esker_coord_simulation::Fault;
use tokio::{
    task::spawn_local,
    time::{Instant, sleep, timeout},
};

use crate::{
    time::run_within,
    world::{World, run_ready_tasks},
};

const SAFETY_INTERVAL: Duration = Duration::from_secs(1000);

/// A worker has answered or dropped a wake after this time.
const SETTLE_TIME: Duration = Duration::from_secs(2);

const ANNOUNCEMENT: &str = "__alkstore_idle:q";
const WAKE: &str = "__alkstore_queue:q";

fn run(test: impl Future<Output = ()>) {
    run_within(SAFETY_INTERVAL, test);
}

/// A worker of the queues `q` and `other`. Its jobs never end, except for those with the payload `finishes`.
struct Host {
    world: World,
    queue: Queue,
    started_jobs: Rc<Cell<usize>>,
    finish: CancellationToken,
    stop: CancellationToken,
}

impl Host {
    async fn start(slots: usize) -> Self {
        let world = World::new();
        world.script.share_wakes(SAFETY_INTERVAL);
        Self::start_in(world, slots).await
    }

    async fn start_in(world: World, slots: usize) -> Self {
        let host = Self {
            // A deadline within the safety interval would prevent announcements.
            queue: world.queue_with(QueueOptions {
                visibility_timeout_s: 100_000,
                ..QueueOptions::default()
            }),
            world,
            started_jobs: Rc::default(),
            finish: CancellationToken::new(),
            stop: CancellationToken::new(),
        };

        let started_jobs = Rc::clone(&host.started_jobs);
        let finish = host.finish.clone();
        let handler = async move |job: &Attempt| {
            started_jobs.set(started_jobs.get() + 1);
            if job.payload.as_bytes() != b"finishes" {
                pending::<()>().await;
            }
            finish.cancelled().await;
            Ok(())
        };
        let options = WorkOptions {
            concurrency: slots,
            ..WorkOptions::default()
        };

        let store = host.world.store.clone();
        let stop = host.stop.clone();
        spawn_local(async move { store.work(&["other", "q"], options, handler, stop).await });
        sleep(SETTLE_TIME).await;
        host
    }

    async fn start_jobs(&self, count: usize) {
        self.queue.enqueue_batch(vec!["endless"; count]).await.unwrap();
        sleep(SETTLE_TIME).await;
    }

    async fn send(&self, channel: &str) {
        engine(&self.world.store).wake_here(&Channel::new(channel));
        run_ready_tasks().await;
    }

    /// Sends these wakes, and returns the milliseconds until the worker looks at the queue, or `None` if it does not.
    async fn answer_time(&self, channels: &[&str]) -> Option<u128> {
        let script = &self.world.script;
        let polled = script.called("poll_queues", script.calls("poll_queues") + 1);
        let began = Instant::now();
        for channel in channels {
            self.send(channel).await;
        }

        let answer_time = timeout(SETTLE_TIME, polled).await.ok().map(|()| began.elapsed());
        sleep(SETTLE_TIME).await;
        answer_time.map(|time| time.as_millis())
    }

    async fn answers_at_once(&self) -> bool {
        self.answer_time(&[WAKE]).await == Some(0)
    }

    /// Enqueues a job, and returns whether the worker waits before it starts that.
    async fn yields(&self) -> bool {
        let before = self.started_jobs.get();
        self.queue.enqueue("endless").await.unwrap();
        run_ready_tasks().await;
        let has_yielded = self.started_jobs.get() == before;
        sleep(SETTLE_TIME).await;
        assert_eq!(self.started_jobs.get(), before + 1);
        has_yielded
    }

    /// Lets the worker miss two jobs and hear of a rival, so that it stands by at the next wake.
    async fn lose_to_rival(&self) {
        for _ in 0..2 {
            self.answer_time(&[WAKE]).await;
        }
        self.send(ANNOUNCEMENT).await;
        self.sent();
    }

    /// Returns the wakes that the worker has sent to its rivals since the last call.
    fn sent(&self) -> Vec<String> {
        let channels = self.world.script.take_wakes_for_others();
        channels
            .iter()
            .map(|channel| channel.as_str().to_owned())
            .collect()
    }
}

#[test]
fn cw_10_a_worker_stands_by_after_two_wakes_without_a_job_if_it_has_heard_of_a_rival() {
    run(async {
        let host = Host::start(9).await;
        for _ in 0..2 {
            host.send(ANNOUNCEMENT).await;
            assert!(host.answers_at_once().await && host.answers_at_once().await);
            assert!(matches!(host.answer_time(&[WAKE]).await, Some(10..=110)));

            // No rival has announced the queue since the worker answered that wake.
            assert!(host.answers_at_once().await);

            // The count begins again with a job.
            host.finish.cancel();
            host.queue.enqueue("finishes").await.unwrap();
            sleep(SETTLE_TIME).await;
        }
    });
}

#[test]
fn cw_10_a_worker_without_rivals_always_answers_at_once_and_announces_after_two_misses() {
    run(async {
        let host = Host::start(9).await;
        for announcements in [0, 1, 1, 1] {
            assert!(host.answers_at_once().await);
            assert_eq!(host.sent(), vec![ANNOUNCEMENT; announcements]);
        }

        // A rival from before the worker's last job does not count.
        let host = Host::start(9).await;
        host.send(ANNOUNCEMENT).await;
        host.start_jobs(1).await;
        for _ in 0..3 {
            assert!(host.answers_at_once().await);
        }
    });
}

#[test]
fn cw_10_a_worker_whose_rival_has_gone_stops_announcing_after_a_hundred_jobs() {
    run(async {
        let host = Host::start(9).await;
        host.finish.cancel();
        host.send(ANNOUNCEMENT).await;
        for _ in 0..102 {
            host.queue.enqueue("finishes").await.unwrap();
            sleep(SETTLE_TIME).await;
        }
        let announcements = host.sent().into_iter().filter(|channel| channel == ANNOUNCEMENT);
        assert_eq!(announcements.count(), 100);
    });
}

#[test]
fn cw_10_an_announcement_cancels_the_wakes_before_it_unless_the_worker_has_just_announced() {
    run(async {
        let host = Host::start(9).await;
        host.lose_to_rival().await;
        assert!(host.answer_time(&[WAKE, ANNOUNCEMENT]).await.is_some(), "CW-11");
        assert!(host.sent().is_empty());

        assert_eq!(host.answer_time(&[WAKE, ANNOUNCEMENT]).await, None);
        assert!(host.answer_time(&[WAKE, ANNOUNCEMENT, WAKE]).await.is_some());
        assert_eq!(host.sent(), [ANNOUNCEMENT]);
    });
}

#[test]
fn cw_10_no_queue_is_announced_while_a_job_is_due_within_the_safety_interval() {
    for (delay, announcements) in [(1000, 0), (1001, 1)] {
        run(async {
            let host = Host::start(9).await;
            host.send(ANNOUNCEMENT).await;
            let delayed = NewJob::new("x").start(Start::After(delay));
            host.queue.enqueue(delayed).await.unwrap();

            sleep(SETTLE_TIME).await;
            assert_eq!(host.sent(), vec![ANNOUNCEMENT; announcements]);
        });
    }
}

#[test]
fn cw_11_an_announcer_drops_no_wake_while_its_announcement_may_be_under_way() {
    run(async {
        let host = Host::start(9).await;
        assert!(host.answers_at_once().await);
        host.send(WAKE).await;
        assert_eq!(host.sent(), [ANNOUNCEMENT]);

        // The poll after the first of these wakes is too early to end the worker's duty.
        for channel in [ANNOUNCEMENT, WAKE, ANNOUNCEMENT] {
            host.send(channel).await;
        }
        sleep(Duration::from_millis(120)).await;
        assert!(host.answer_time(&[WAKE, ANNOUNCEMENT]).await.is_some());
    });
}

#[test]
fn cw_11_running_jobs_lengthen_the_standby() {
    run(async {
        let host = Host::start(99).await;
        host.start_jobs(40).await;
        host.lose_to_rival().await;
        assert!(matches!(host.answer_time(&[WAKE]).await, Some(190..=310)));
    });
}

#[test]
fn cw_11_a_slow_poll_lengthens_the_standby() {
    run(async {
        let host = Host::start(9).await;
        assert!(host.answers_at_once().await);
        let answer = CancellationToken::new();
        host.world
            .script
            .fail("poll_queues", [Fault::Halted(answer.clone())]);
        assert!(host.answers_at_once().await);
        answer.cancel();
        run_ready_tasks().await;

        host.send(ANNOUNCEMENT).await;
        assert!(matches!(host.answer_time(&[WAKE]).await, Some(111..=500)));
    });
}

#[test]
fn cw_11_a_worker_with_other_jobs_to_claim_neither_stands_by_nor_yields() {
    for running in [0, 2] {
        run(async {
            let host = Host::start(9).await;
            let other = host.world.store.queue("other", QueueOptions::default()).unwrap();
            other
                .enqueue(NewJob::new("x").start(Start::After(1)))
                .await
                .unwrap();
            host.start_jobs(running).await;
            if running == 0 {
                host.lose_to_rival().await;
            }

            host.queue.enqueue("x").await.unwrap();
            run_ready_tasks().await;
            assert_eq!(host.started_jobs.get(), running);

            host.world.clock.advance(1);
            run_ready_tasks().await;
            assert_eq!(host.started_jobs.get(), running + 2);
        });
    }
}

#[test]
fn cw_11_an_announcer_repeats_the_wake_if_it_is_full_fails_or_stops() {
    for obstacle in ["is full", "fails", "stops"] {
        for has_announced in [false, true] {
            run(async {
                let host = Host::start(1).await;
                if has_announced {
                    host.lose_to_rival().await;
                }

                match obstacle {
                    "is full" => {}
                    "fails" => host.world.script.fail_all(Fault::Aborted),
                    _ => host.stop.cancel(),
                }
                let elsewhere = host
                    .world
                    .another()
                    .0
                    .queue("q", QueueOptions::default())
                    .unwrap();
                elsewhere.enqueue_batch(["x"; 2]).await.unwrap();

                sleep(SETTLE_TIME).await;
                assert_eq!(host.sent(), vec![WAKE; has_announced.into()], "{obstacle}");
            });
        }
    }
}

#[test]
fn cw_12_a_worker_with_two_running_jobs_yields_on_every_engine() {
    run(async {
        let host = Host::start_in(World::new(), 9).await;
        host.start_jobs(1).await;
        assert!(host.answers_at_once().await);
        host.start_jobs(1).await;
        assert!(matches!(host.answer_time(&[WAKE]).await, Some(3..=10)));
    });
}

#[test]
fn cw_12_a_lone_worker_yields_at_every_eighth_wake_until_it_misses_a_job() {
    run(async {
        let host = Host::start_in(World::new(), 99).await;
        host.start_jobs(2).await;
        for wake in 1..=25 {
            assert_eq!(host.yields().await, wake <= 8 || wake % 8 == 0, "wake {wake}");
        }
        assert!(host.answers_at_once().await);
        assert!(host.yields().await);
    });
}

#[test]
fn cw_12_a_lone_worker_yields_again_after_an_announcement() {
    run(async {
        let host = Host::start(99).await;
        host.start_jobs(2).await;
        for wake in 1..=9 {
            assert_eq!(host.yields().await, wake <= 8, "wake {wake}");
        }
        host.send(ANNOUNCEMENT).await;
        assert!(host.yields().await);
    });
}

#[test]
fn cw_12_wakes_that_arrive_during_one_yield_count_once() {
    run(async {
        let host = Host::start_in(World::new(), 99).await;
        host.start_jobs(2).await;
        for _ in 0..3 {
            host.send(WAKE).await;
        }
        for wake in 1..=9 {
            assert_eq!(host.yields().await, wake <= 8, "wake {wake}");
        }
    });
}

#[test]
fn cw_12_a_worker_that_has_yielded_still_stands_by_before_it_announces() {
    run(async {
        let host = Host::start(9).await;
        host.start_jobs(2).await;
        host.send(ANNOUNCEMENT).await;
        host.sent();

        host.queue.enqueue("endless").await.unwrap();
        sleep(Duration::from_millis(11)).await;
        assert_eq!(host.started_jobs.get(), 3);
        assert!(host.sent().is_empty());
        sleep(SETTLE_TIME).await;
        assert_eq!(host.sent(), [ANNOUNCEMENT]);
    });
}

#[test]
fn cw_12_a_worker_with_a_job_to_acknowledge_does_not_yield() {
    run(async {
        let host = Host::start(9).await;
        host.queue.enqueue("finishes").await.unwrap();
        host.start_jobs(2).await;
        host.queue.enqueue("x").await.unwrap();
        run_ready_tasks().await;
        assert_eq!(host.started_jobs.get(), 3);

        host.finish.cancel();
        run_ready_tasks().await;
        assert_eq!(host.started_jobs.get(), 4);
    });
}

#[test]
fn cw_12_a_worker_with_two_running_jobs_stands_by_before_it_announces() {
    for (running, at_once, later) in [(1, 1, 0), (2, 0, 1)] {
        run(async {
            let host = Host::start(9).await;
            host.send(ANNOUNCEMENT).await;
            host.queue.enqueue_batch(vec!["x"; running]).await.unwrap();

            sleep(Duration::from_millis(10)).await;
            assert_eq!(host.sent(), vec![ANNOUNCEMENT; at_once]);
            sleep(SETTLE_TIME).await;
            assert_eq!(host.sent(), vec![ANNOUNCEMENT; later]);
        });
    }
}

#[test]
fn cw_12_a_busy_worker_leaves_the_next_wakes_to_a_rival_that_announces_first() {
    run(async {
        let host = Host::start(9).await;
        host.send(ANNOUNCEMENT).await;
        host.queue.enqueue_batch(["x"; 2]).await.unwrap();
        sleep(Duration::from_millis(10)).await;

        host.send(ANNOUNCEMENT).await;
        sleep(SETTLE_TIME).await;
        assert!(host.sent().is_empty());
        assert!(matches!(host.answer_time(&[WAKE]).await, Some(11..)));
    });
}
