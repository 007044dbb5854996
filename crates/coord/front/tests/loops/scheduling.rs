//! Runners of schedules, and the change of their leader.

use esker_coord::{CancellationToken, Error, QueueOptions, Result, SchedulerOptions, Store};
use esker_coord_simulation::{Fault, Script};
use tokio::task::JoinHandle;

use crate::world::{World, run, run_ready_tasks};

/// The lock is renewed every third of a second.
const BRIEF: SchedulerOptions = SchedulerOptions { ttl_s: 2 };

struct Runner {
    stop: CancellationToken,
    running: JoinHandle<Result<()>>,
}

impl Runner {
    fn start(store: &Store, options: SchedulerOptions) -> Self {
        let stop = CancellationToken::new();
        let (store, stopped) = (store.clone(), stop.clone());
        Self {
            stop,
            running: tokio::spawn(async move { store.run_schedules_with(options, stopped).await }),
        }
    }

    /// Starts a runner and waits until it leads and has fired.
    async fn leading(store: &Store, script: &Script) -> Self {
        let runner = Self::start(store, SchedulerOptions::default());
        script.called("fire_schedules", 1).await;
        run_ready_tasks().await;
        runner
    }

    async fn end(self) -> Result<()> {
        self.running.await.unwrap()
    }

    async fn stop(self) -> Result<()> {
        self.stop.cancel();
        self.end().await
    }
}

async fn schedule(store: &Store, name: &str, spec: &str) {
    store.schedule(name, spec, "q", name.to_owned()).await.unwrap();
}

/// The number of jobs in the schedules' queue.
async fn fired(store: &Store) -> u64 {
    let queues = store.inspect().await.unwrap().queues;
    queues.iter().map(|queue| queue.ready).sum()
}

/// The owner and the fence of the leader's lock.
async fn leader(store: &Store) -> Option<(String, i64)> {
    let locks = store.inspect().await.unwrap().locks;
    let lock = locks
        .into_iter()
        .find(|lock| lock.name == "__alkstore_scheduler")?;
    Some((lock.owner, lock.fence))
}

#[test]
fn cd_02_one_of_two_runners_leads_and_fires_each_boundary_once() {
    run(async {
        let world = World::new();
        let (second, script) = world.another();
        schedule(&world.store, "tick", "@every 4s").await;
        let one = Runner::leading(&world.store, &world.script).await;
        let two = Runner::start(&second, SchedulerOptions::default());
        script.called("try_lock", 1).await;
        for boundary in 1..=3 {
            world.clock.advance(4);
            world.script.called("fire_schedules", boundary + 1).await;
            run_ready_tasks().await;
            assert_eq!(fired(&world.store).await, boundary);
        }
        assert_eq!(script.calls("fire_schedules"), 0);
        one.stop().await.unwrap();
        two.stop().await.unwrap();
        assert_eq!(leader(&world.store).await, None);
    });
}

#[test]
fn cd_02_a_waiting_runner_takes_over_from_a_leader_that_stops() {
    run(async {
        let world = World::new();
        let (second, script) = world.another();
        let one = Runner::leading(&world.store, &world.script).await;
        let two = Runner::start(&second, SchedulerOptions::default());
        script.called("try_lock", 1).await;
        run_ready_tasks().await;
        let before = leader(&world.store).await.unwrap();
        // The leader waits with nothing to fire, and no time passes.
        one.stop().await.unwrap();
        script.called("fire_schedules", 1).await;
        let after = leader(&world.store).await.unwrap();
        assert!(after.1 > before.1 && after.0 != before.0, "{before:?}, {after:?}");
        two.stop().await.unwrap();
    });
}

#[test]
fn cd_02_another_runner_takes_over_when_the_leader_has_died() {
    run(async {
        let world = World::new();
        let (second, script) = world.another();
        schedule(&world.store, "tick", "@every 10s").await;
        let one = Runner::leading(&world.store, &world.script).await;
        one.running.abort();
        let two = Runner::start(&second, SchedulerOptions::default());
        script.called("try_lock", 1).await;
        run_ready_tasks().await;
        world.clock.advance(14);
        run_ready_tasks().await;
        assert_eq!(script.calls("fire_schedules"), 0);
        world.clock.advance(1);
        script.called("fire_schedules", 1).await;
        run_ready_tasks().await;
        assert_eq!(fired(&world.store).await, 1);
        two.stop().await.unwrap();
    });
}

#[test]
fn cd_02_a_leader_that_has_lost_the_lock_stands_by_and_fires_nothing() {
    run(async {
        let world = World::new();
        let (second, script) = world.another();
        schedule(&world.store, "tick", "@every 10s").await;
        let one = Runner::leading(&world.store, &world.script).await;

        // The leader hangs for longer than the ttl, and both boundaries wake it.
        let halted = CancellationToken::new();
        world
            .script
            .fail("fire_schedules", [Fault::Halted(halted.clone())]);
        world.clock.advance(40);
        world.script.called("fire_schedules", 2).await;
        assert_eq!(fired(&world.store).await, 0);

        let two = Runner::start(&second, SchedulerOptions::default());
        script.called("fire_schedules", 1).await;
        run_ready_tasks().await;
        assert_eq!(fired(&world.store).await, 4);

        halted.cancel();
        world.script.called("try_lock", 2).await;
        one.stop().await.unwrap();
        // The other runner still leads.
        assert!(leader(&world.store).await.is_some());
        two.stop().await.unwrap();
    });
}

#[test]
fn cd_02_the_lock_is_renewed_while_the_leader_sleeps() {
    run(async {
        let world = World::new();
        let leader_runs = Runner::start(&world.store, BRIEF);
        world.script.called("renew_lock", 2).await;
        assert_eq!(world.script.calls("fire_schedules"), 1);
        let (_, fence) = leader(&world.store).await.unwrap();
        assert_eq!(fence, 1);
        // The next renewal finds the lock lost, and the runner takes it anew.
        world.clock.advance(100);
        world.script.called("fire_schedules", 2).await;
        assert_eq!(leader(&world.store).await.map(|(_, fence)| fence), Some(2));
        leader_runs.stop().await.unwrap();
    });
}

#[test]
fn cd_02_a_new_schedule_wakes_a_leader_that_sleeps_for_a_later_one() {
    run(async {
        let world = World::new();
        schedule(&world.store, "hourly", "@every 1h").await;
        let runner = Runner::leading(&world.store, &world.script).await;
        let (second, _) = world.another();
        schedule(&second, "soon", "@every 5s").await;
        world.script.called("fire_schedules", 2).await;
        run_ready_tasks().await;
        world.clock.advance(5);
        world.script.called("fire_schedules", 3).await;
        run_ready_tasks().await;
        assert_eq!(fired(&world.store).await, 1);
        runner.stop().await.unwrap();
    });
}

#[test]
fn cd_02_a_leader_outlasts_a_renewal_that_fails() {
    run(async {
        let world = World::new();
        world.script.fail("renew_lock", [Fault::Aborted, Fault::Unknown]);
        let runner = Runner::start(&world.store, BRIEF);
        world.script.called("renew_lock", 4).await;
        assert_eq!(leader(&world.store).await.map(|(_, fence)| fence), Some(1));
        runner.stop().await.unwrap();
    });
}

#[test]
fn cd_02_the_lock_that_the_stop_meets_is_given_back() {
    run(async {
        let world = World::new();
        let answered = CancellationToken::new();
        world.script.fail("try_lock", [Fault::Halted(answered.clone())]);
        let runner = Runner::start(&world.store, SchedulerOptions::default());
        world.script.called("try_lock", 1).await;
        run_ready_tasks().await;
        runner.stop.cancel();
        run_ready_tasks().await;
        answered.cancel();
        runner.end().await.unwrap();
        assert_eq!(leader(&world.store).await, None);
    });
}

#[test]
fn cd_02_a_runner_that_waits_for_the_lead_stops_and_leaves_it_where_it_is() {
    run(async {
        let world = World::new();
        let (second, script) = world.another();
        let one = Runner::leading(&world.store, &world.script).await;
        let leads = leader(&world.store).await;
        let two = Runner::start(&second, SchedulerOptions::default());
        script.called("try_lock", 1).await;
        run_ready_tasks().await;
        two.stop().await.unwrap();
        assert_eq!((script.calls("try_lock"), script.calls("release_lock")), (1, 0));
        assert_eq!(leader(&world.store).await, leads);
        one.stop().await.unwrap();
        // A runner that is stopped before it starts does not contact the store.
        let stopped = CancellationToken::new();
        stopped.cancel();
        second.run_schedules(stopped).await.unwrap();
        assert_eq!(script.calls("try_lock"), 1);
    });
}

#[test]
fn cd_02_a_runner_ends_with_its_store() {
    run(async {
        let world = World::new();
        let (second, script) = world.another();
        let one = Runner::leading(&world.store, &world.script).await;
        let two = Runner::start(&second, SchedulerOptions::default());
        script.called("try_lock", 1).await;
        run_ready_tasks().await;
        world.store.close().await;
        second.close().await;
        assert!(matches!(one.end().await, Err(Error::Closed)));
        assert!(matches!(two.end().await, Err(Error::Closed)));
    });
}

#[test]
fn cx_05_a_ttl_that_is_not_positive_is_refused() {
    run(async {
        let world = World::new();
        for ttl_s in [1, 0, -1] {
            let options = SchedulerOptions { ttl_s };
            let refused = world
                .store
                .run_schedules_with(options, CancellationToken::new())
                .await;
            assert!(matches!(
                refused,
                Err(Error::InvalidOption { option: "ttl_s", .. })
            ));
        }
        assert_eq!(world.script.calls("listen"), 0);
        let queue = world.store.queue("q", QueueOptions::default()).unwrap();
        assert_eq!(queue.next_ready_at().await.unwrap(), None);
    });
}

#[test]
fn cd_02_a_runner_can_return_when_it_loses_the_lead_or_the_database_fails() {
    run(async {
        let (world, stop) = (World::new(), CancellationToken::new());
        schedule(&world.store, "tick", "@every 10s").await;
        let runner = || {
            world
                .store
                .run_schedules_until_lost(SchedulerOptions::default(), stop.clone())
        };
        let outlast = async {
            world.script.called("fire_schedules", 1).await;
            world.clock.advance(40);
        };
        assert!(matches!(
            tokio::join!(runner(), outlast).0,
            Err(esker_coord::Error::LeadershipLost)
        ));
        world.script.fail("try_lock", [Fault::Aborted]);
        assert!(matches!(runner().await, Err(esker_coord::Error::Database { .. })));
        stop.cancel();
        runner().await.unwrap();
    });
}
