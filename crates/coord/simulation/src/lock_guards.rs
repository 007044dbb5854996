//! Tasks in several processes compete for one lock (CL-12).
//!
//! In the first phase, calls fail and processes freeze and crash. In the second, the only faults are waiters that
//! stop asking, so that delays and the order can be checked too.

use std::{sync::Arc, time::Duration};

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{CancellationToken, GuardRequest, LockGuard, Name, Store, sleep};
use esker_db_api::{Instant, random, seed_random};
use fastrand::Rng;

use crate::{
    clock::{Pace, SimulatedClock},
    cluster::Cluster,
    history::{CLIENT, Event, History, ProcessId},
    network::{Connection, FaultRates, Network},
};

const LOCK: &str = "report";
const HOSTS: usize = 3;
const TASKS_PER_HOST: usize = 2;

/// The number of tasks that want the lock.
pub(crate) const TASKS: usize = HOSTS * TASKS_PER_HOST;

/// No lock with this ttl expires in a history, so one that is left behind blocks the waiters to the end.
const ENDLESS: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GuardEvent {
    /// The task waits for as long as it takes.
    Requested,
    /// The task waits for a short time only, or not at all.
    RequestedBriefly,
    /// The request has failed or was given up.
    Refused,
    Acquired(i64),
    /// The guard with this fence says that it holds the lock, and its task does guarded work.
    Used(i64),
    Released,
    /// The faults and their effects are over. It belongs to no request, and neither does `Finished`.
    Calm,
    /// Every waiter has had time to get the lock.
    Finished,
}

#[derive(Clone)]
struct Contender {
    process: ProcessId,
    store: Store,
    ttl: Duration,
    history: History,
    stop: CancellationToken,
}

impl Contender {
    async fn main(self) {
        for _ in 0..TASKS_PER_HOST {
            tokio::spawn(self.clone().compete());
        }
        std::future::pending::<()>().await;
    }

    async fn compete(self) {
        while !self.stop.is_cancelled() {
            let request = self.history.entries().len();
            match self.acquire(request).await {
                Some(guard) => self.work(request, guard).await,
                None => {
                    self.record(request, GuardEvent::Refused);
                    pause(1000).await;
                }
            }
        }
    }

    async fn acquire(&self, request: usize) -> Option<LockGuard> {
        // Of twenty requests, one does not wait, one freezes in the line, and three give up soon.
        let kind = random(|rng| rng.u8(..20));
        let is_patient = kind > 4;
        let event = if is_patient {
            GuardEvent::Requested
        } else {
            GuardEvent::RequestedBriefly
        };
        self.record(request, event);

        match kind {
            0 => self.store.try_hold_lock(LOCK, self.ttl).await.ok()?,
            1 => self.join_and_stop_asking().await,
            _ => tokio::select! {
                biased;
                guard = self.store.hold_lock(LOCK, self.ttl) => guard.ok(),
                () = pause(1500), if !is_patient => None,
            },
        }
    }

    /// Acts as a frozen waiter, unless it gets the lock at once.
    async fn join_and_stop_asking(&self) -> Option<LockGuard> {
        let mut request = GuardRequest::new(&self.store, Name::new(LOCK).unwrap(), None, self.ttl).unwrap();
        let guard = request.take_or_join().await.ok()?;
        if guard.is_none() {
            sleep(Duration::from_secs(10)).await;
        }
        guard
    }

    async fn work(&self, request: usize, guard: LockGuard) {
        self.record(request, GuardEvent::Acquired(guard.fence()));
        let steps = random(|rng| rng.choice([1, 1, 1, 2, 12])).unwrap();
        for _ in 0..steps {
            pause(600).await;
            if !guard.is_held() {
                break;
            }
            self.record(request, GuardEvent::Used(guard.fence()));
        }

        self.record(request, GuardEvent::Released);
        if random(Rng::bool) {
            let _may_be_lost = guard.release().await;
        }
    }

    fn record(&self, request: usize, event: GuardEvent) {
        self.history.record(self.process, Event::Guard(request, event));
    }
}

fn draw_time(most_ms: u64) -> Duration {
    Duration::from_millis(random(|rng| rng.u64(1..=most_ms)))
}

async fn pause(most_ms: u64) {
    sleep(draw_time(most_ms)).await;
}

struct Scenario {
    engine: MemoryEngine,
    cluster: Cluster,
    network: Arc<Network>,
    history: History,
    ttl: Duration,
    stop: CancellationToken,
    last_process: ProcessId,
}

impl Scenario {
    fn start_process(&mut self) -> (ProcessId, Arc<Connection>) {
        self.last_process += 1;
        let process = self.last_process;
        let (connection, store) = self
            .network
            .connect(process, Store::new(self.engine.open_again()));
        let contender = Contender {
            process,
            store,
            ttl: self.ttl,
            history: self.history.clone(),
            stop: self.stop.clone(),
        };
        self.cluster.start(process, contender.main());
        (process, connection)
    }

    fn disturb(&mut self, host: &mut (ProcessId, Arc<Connection>)) {
        let process = host.0;
        match random(|rng| rng.u8(..4)) {
            0 => host.1.begin_outage(draw_time(8000), random(Rng::bool)),
            1 if self.ttl < ENDLESS => {
                self.history.record(process, Event::Crashed);
                self.cluster.kill(process);
                *host = self.start_process();
            }
            _ => {
                self.history.record(process, Event::Frozen);
                self.cluster.set_frozen(process, true);
                self.run_for(draw_time(12_000));
                self.history.record(process, Event::Thawed);
                self.cluster.set_frozen(process, false);
            }
        }
    }

    fn run_for(&mut self, time: Duration) {
        self.cluster.run_until(Instant::now() + time);
    }
}

/// Runs the history of a seed over the memory engine, in simulated time.
pub fn simulate_lock_guards(seed: u64) -> History {
    let _clock = SimulatedClock::start();
    seed_random(seed);
    let cluster = Cluster::simulated();
    let history = History::new(seed, Pace::Simulated);
    let rates = FaultRates::draw(&mut Rng::with_seed(seed).fork());
    let ttls = [Duration::from_secs(3), Duration::from_secs(8), ENDLESS];
    let mut scenario = Scenario {
        engine: MemoryEngine::open(Options::default()),
        network: Network::new(rates, Pace::Simulated, cluster.network.clone(), history.clone()),
        cluster,
        history: history.clone(),
        ttl: random(|rng| rng.choice(ttls)).unwrap(),
        stop: CancellationToken::new(),
        last_process: CLIENT,
    };

    let mut hosts: Vec<_> = (0..HOSTS).map(|_| scenario.start_process()).collect();
    for _ in 0..8 {
        scenario.run_for(draw_time(5000));
        scenario.disturb(&mut hosts[random(|rng| rng.usize(..HOSTS))]);
    }

    // A slow call can arrive 40 s later, and the lock that it takes can last for another ttl.
    scenario.network.calm_down();
    scenario.run_for(Duration::from_secs(55));
    history.record(CLIENT, Event::Guard(0, GuardEvent::Calm));
    scenario.run_for(Duration::from_secs(40));

    scenario.stop.cancel();
    scenario.run_for(Duration::from_mins(1));
    history.record(CLIENT, Event::Guard(0, GuardEvent::Finished));
    for (process, _) in hosts {
        history.record(process, Event::Crashed);
    }
    history
}
