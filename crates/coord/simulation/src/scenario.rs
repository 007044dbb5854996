//! What happens in a history, drawn from its seed.
//!
//! For a minute, a client enqueues jobs while workers are stopped, frozen, killed, cut off and redeployed. Then
//! the faults end, and the workers that are left must finish all jobs.

mod declarations;
mod projection;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use esker_coord_runtime::{
    CancellationToken, DeadPage, JobPage, Name, Queue, QueueOptions, SettingsChange, Start, Store, Task,
    WorkOptions, engine,
};
use esker_db_api::{Instant, since_epoch};
use fastrand::Rng;

use crate::{
    app::{APPROVAL, App, Chore, Ending, Errand, Flow, Lenient, Order, PARCELS, Release, Strict, Tick, Work},
    clock::Pace,
    cluster::Cluster,
    history::{CLIENT, Event, History, ProcessId},
    network::{Connection, FaultRates, Network},
};

/// The scenario's milliseconds in which jobs arrive, and those in which faults happen.
const ARRIVALS_MS: u64 = 30_000;
const FAULTS_MS: u64 = 60_000;

/// The time after the last fault in which all jobs must end. The pace does not shorten it, because the waits
/// of a replay have fixed lengths.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(20);

/// The interval of the schedule, in the scenario's seconds.
pub(crate) const TICK_INTERVAL_S: u32 = 20;

const QUEUES: [&str; 5] = [
    Chore::QUEUE,
    Errand::QUEUE,
    Strict::QUEUE,
    Lenient::QUEUE,
    Tick::QUEUE,
];

/// A machine, by its position. It runs one process at a time, except while an old one stops.
type Host = usize;

#[derive(Clone, Copy)]
enum Action {
    Enqueue,
    Publish,
    Signal(&'static str, i64),
    Cancel(&'static str, i64),
    Redrive,
    Start(Host),
    /// Stops the host's process, and soon starts another.
    Restart(Host),
    Crash(Host),
    Freeze(Host),
    Thaw(ProcessId),
    /// Cuts off one host, or all.
    CutOff(Option<Host>),
    /// Restarts all hosts with this release, one after the other.
    Deploy(Release),
}

struct Process {
    id: ProcessId,
    release: Release,
    is_inline: bool,
    grace: Duration,
    stop: CancellationToken,
    connection: Arc<Connection>,
}

struct Scenario<'a> {
    rng: Rng,
    pace: Pace,
    history: History,
    network: Arc<Network>,
    connect: &'a dyn Fn() -> Store,
    client: Store,
    cluster: Cluster,
    /// The planned actions, ordered by their time and then by the order of their planning.
    agenda: BTreeMap<(Instant, u64), Action>,
    planned: u64,
    hosts: Vec<Option<Process>>,
    last_process: ProcessId,
    release: Release,
    has_consumer: bool,
    chore_limit: Option<usize>,
    uses_lock: bool,
}

pub(crate) fn run(seed: u64, cluster: Cluster, pace: Pace, connect: &dyn Fn() -> Store) -> History {
    let mut rng = Rng::with_seed(seed).fork();
    let history = History::new(seed, pace);
    let rates = FaultRates::draw(&mut rng);
    let mut scenario = Scenario {
        network: Network::new(rates, pace, cluster.network.clone(), history.clone()),
        history: history.clone(),
        client: connect(),
        agenda: BTreeMap::new(),
        planned: 0,
        hosts: (0..rng.usize(1..=3)).map(|_| None).collect(),
        last_process: CLIENT,
        release: Release::Old,
        // In real time, the records of two commits could change places.
        has_consumer: seed % 3 == 1 && pace == Pace::Simulated,
        chore_limit: rng.choice([None, None, Some(2)]).unwrap(),
        uses_lock: rng.u8(..3) == 0,
        rng,
        pace,
        connect,
        cluster,
    };

    scenario.set_up();
    scenario.draw_agenda();
    while let Some(((time, _), action)) = scenario.agenda.pop_first() {
        scenario.cluster.run_until(time);
        scenario.act(action);
    }
    scenario.settle();
    scenario.shut_down();
    history
}

impl Scenario<'_> {
    fn set_up(&mut self) {
        let chores = self.queue(Chore::QUEUE);
        let settings = SettingsChange::new()
            .concurrency(self.chore_limit.map(|limit| i64::try_from(limit).unwrap()))
            .fair(self.rng.bool());
        let ticks = self.queue(Tick::QUEUE);
        let spec = format!("@every {}s", self.pace.seconds(TICK_INTERVAL_S));

        self.cluster.call(async move {
            chores.configure(settings).await.unwrap();
            ticks.schedule("tick", &spec, Tick.job().unwrap()).await.unwrap();
        });
    }

    fn draw_agenda(&mut self) {
        for host in 0..self.hosts.len() {
            self.plan(1000, Action::Start(host));
        }
        for _ in 0..self.rng.u8(4..=10) {
            self.plan(ARRIVALS_MS, Action::Enqueue);
        }
        for _ in 0..u8::from(self.has_consumer) * 10 {
            self.plan(FAULTS_MS, Action::Publish);
        }
        if self.rng.u8(..4) > 0 {
            self.plan(ARRIVALS_MS, Action::Deploy(Release::New));
        }

        for _ in 0..self.rng.u8(..=5) {
            let host = self.rng.usize(..self.hosts.len());
            let action = match self.rng.u8(..10) {
                0 | 1 => Action::Restart(host),
                2 | 3 => Action::Crash(host),
                4 | 5 => Action::Freeze(host),
                6 => Action::CutOff(Some(host)),
                7 => Action::CutOff(None),
                8 => Action::Deploy(Release::Old),
                _ => Action::Redrive,
            };
            self.plan(ARRIVALS_MS + 10_000, action);
        }
    }

    /// Plans an action within this many of the scenario's milliseconds.
    fn plan(&mut self, within_ms: u64, action: Action) {
        let time = Instant::now() + self.draw_time(within_ms);
        self.planned += 1;
        self.agenda.insert((time, self.planned), action);
    }

    fn draw_time(&mut self, most_ms: u64) -> Duration {
        self.pace.millis(self.rng.u64(..=most_ms))
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Enqueue => self.enqueue(),
            Action::Publish => self.publish(),
            Action::Signal(queue, job) => {
                let queue = self.queue(queue);
                self.cluster
                    .call(async move { queue.signal(job, APPROVAL, &true).await.unwrap() });
            }
            Action::Cancel(queue, job) => {
                let queue = self.queue(queue);
                let history = self.history.clone();
                self.cluster.call(async move {
                    let children = queue.children(job, PARCELS).await.unwrap();
                    let live = children.iter().filter(|child| child.ended.is_none());
                    for cancelled in live.map(|child| child.id).chain([job]) {
                        history.record(CLIENT, Event::Cancelled(cancelled));
                    }
                    queue.cancel(job).await.unwrap()
                });
            }
            Action::Redrive => {
                for queue in QUEUES.map(|queue| self.queue(queue)) {
                    self.cluster
                        .call(async move { queue.redrive_all().await.unwrap() });
                }
            }

            Action::Start(host) => {
                let is_inline = self.rng.u8(..5) == 0;
                self.start(host, is_inline);
                if self.rng.u8(..8) == 0 {
                    self.cut_off(Some(host));
                }
            }
            Action::Restart(host) => {
                self.stop(host);
                self.plan(3000, Action::Start(host));
            }
            Action::Crash(host) => {
                if let Some(process) = self.hosts[host].take() {
                    self.history.record(process.id, Event::Crashed);
                    self.cluster.kill(process.id);
                    self.plan(5000, Action::Start(host));
                }
            }
            Action::Freeze(host) => {
                if let Some(id) = self.hosts[host].as_ref().map(|process| process.id)
                    && self.cluster.set_frozen(id, true)
                {
                    self.history.record(id, Event::Frozen);
                    self.plan(FAULTS_MS, Action::Thaw(id));
                }
            }
            Action::Thaw(id) => {
                if self.cluster.set_frozen(id, false) {
                    self.history.record(id, Event::Thawed);
                }
            }

            Action::CutOff(only) => self.cut_off(only),
            Action::Deploy(release) => {
                self.release = release;
                for host in 0..self.hosts.len() {
                    self.plan(5000, Action::Restart(host));
                }
            }
        }
    }

    fn enqueue(&mut self) {
        let work = self.draw_work();
        let (name, job) = match &work {
            Work::Chore(chore) if self.rng.u8(..3) == 0 => (Errand::QUEUE, Errand(chore.clone()).job()),
            Work::Chore(chore) => (Chore::QUEUE, chore.job()),
            Work::Strict(order) => (Strict::QUEUE, Strict(*order).job()),
            Work::Lenient(order) => (Lenient::QUEUE, Lenient(*order).job()),
        };

        let mut job = job.unwrap().priority(self.rng.i64(0..2));
        if let Work::Chore(chore) = &work {
            job = job.max_attempts(self.rng.i64(1..=3));
            if let Some(key) = chore.serial {
                job = job.serial(key.to_string(), key.into());
            }
            if let Some(tenant) = chore.tenant {
                job = job.tenant(tenant.to_string(), tenant.into());
            }
            if chore.expires {
                job = job.expires_in(self.pace.duration(10));
            } else if chore.is_delayed {
                job = job.start(Start::After(self.pace.seconds(10)));
            }
        }

        let queue = self.queue(name);
        let has_declared_options = name == Strict::QUEUE && self.has_declared();
        let is_order = !matches!(work, Work::Chore(_));
        let id = self
            .cluster
            .call(async move { queue.enqueue(job).await.unwrap() });
        self.history.record(CLIENT, Event::Enqueued(id, work));
        if has_declared_options {
            self.inspect_options(id);
        }
        match self.rng.u8(..16) {
            0 => self.plan(10_000, Action::Cancel(name, id)),
            1..=8 if is_order => self.plan(20_000, Action::Signal(name, id)),
            _ => {}
        }
    }

    fn draw_work(&mut self) -> Work {
        let rng = &mut self.rng;
        if rng.u8(..5) < 3 {
            let endings = [
                Ending::Succeeds,
                Ending::Succeeds,
                Ending::FailsOnce,
                Ending::TimesOutOnce,
                Ending::MaySnooze,
                Ending::AcksInTransaction,
            ];
            return Work::Chore(Chore {
                most_ms: rng.choice([0, 5000, 50_000]).unwrap(),
                ending: rng.choice(endings).unwrap(),
                serial: rng.choice([None, None, Some(1), Some(1), Some(2)]).unwrap(),
                tenant: rng.choice([None, None, Some(1), Some(2)]).unwrap(),
                expires: rng.u8(..10) == 0,
                is_delayed: rng.u8(..10) == 0,
            });
        }

        let order = Order {
            flow: rng.choice(Flow::ALL).unwrap(),
            looks_up: rng.bool(),
            // Replays wait up to minutes for such work.
            has_background: rng.u8(..4) == 0 && self.pace == Pace::Simulated,
        };
        if rng.u8(..4) == 0 {
            Work::Lenient(order)
        } else {
            Work::Strict(order)
        }
    }

    fn queue(&self, name: &str) -> Queue {
        let options = QueueOptions {
            visibility_timeout_s: self.pace.seconds(30),
            backoff_base_s: self.pace.seconds(2),
            ..QueueOptions::default()
        };
        self.client.queue(name, options).unwrap()
    }

    fn start(&mut self, host: Host, is_inline: bool) {
        if self.hosts[host].is_some() {
            return;
        }

        self.last_process += 1;
        let id = self.last_process;
        let (connection, store) = self.network.connect(id, (self.connect)());
        let options = WorkOptions {
            // Names need not be unique, so no claim may depend on them.
            worker: "worker".to_owned(),
            concurrency: self.rng.usize(1..=5),
            prefetch: self.rng.choice([0, 0, 3]).unwrap(),
            grace: self.pace.millis(self.rng.choice([0, 3000, 20_000]).unwrap()),
            ..WorkOptions::default()
        };
        let process = Process {
            id,
            release: self.release,
            is_inline,
            grace: options.grace,
            stop: CancellationToken::new(),
            connection,
        };
        let app = Arc::new(App {
            process: id,
            release: self.release,
            store,
            options,
            is_inline,
            uses_lock: self.uses_lock,
            chore_limit: self.chore_limit,
            has_consumer: self.has_consumer,
            pace: self.pace,
            history: self.history.clone(),
        });

        self.history.record(id, Event::Started(self.release));
        self.cluster.start(id, app.main(process.stop.clone()));
        self.hosts[host] = Some(process);
    }

    fn stop(&mut self, host: Host) {
        if let Some(process) = self.hosts[host].take() {
            self.history.record(process.id, Event::Stopping(process.grace));
            process.stop.cancel();
        }
    }

    fn cut_off(&mut self, only: Option<Host>) {
        let length = self.draw_time(FAULTS_MS);
        let is_silent = self.rng.bool();
        for (host, process) in self.hosts.iter().enumerate() {
            if let Some(process) = process.as_ref().filter(|_| only.is_none_or(|only| only == host)) {
                process.connection.begin_outage(length, is_silent);
            }
        }
    }

    /// Ends the faults, and waits until the schedule has fired again and no job is left.
    fn settle(&mut self) {
        self.network.calm_down();
        let deadline = Instant::now() + SETTLE_TIMEOUT;

        // A new worker would look at all queues, and hide a lost wake. So one starts only if it is needed.
        let can_run_all = |process: &Process| process.release == Release::New && !process.is_inline;
        if !self.hosts.iter().flatten().any(can_run_all) {
            self.release = Release::New;
            self.stop(0);
            self.start(0, false);
        }

        if self.has_consumer {
            self.settle_projection(deadline);
        }

        let calm_since = i64::try_from(since_epoch().as_secs()).unwrap();
        if !self.wait_until(deadline, |scenario| {
            scenario.next_tick() > calm_since + scenario.pace.seconds(TICK_INTERVAL_S)
        }) {
            self.history.record(CLIENT, Event::ScheduleStalled);
        }
        let client = self.client.clone();
        self.cluster
            .call(async move { client.unschedule("tick").await.unwrap() });

        if !self.wait_until(deadline, |scenario| {
            scenario.free_keys();
            scenario.live_jobs().is_empty()
        }) {
            for job in self.live_jobs() {
                self.history.record(CLIENT, Event::Stranded(job));
            }
        }
        // The entry of a killed worker lasts too long for real time.
        if self.pace == Pace::Simulated {
            self.settle_old_schedule();
        }
    }

    /// Deletes the dead jobs that block serial keys.
    fn free_keys(&mut self) {
        let client = self.client.clone();
        let history = self.history.clone();
        self.cluster.call(async move {
            let engine = engine(&client);
            for blocked in engine.blocked_keys().await.unwrap() {
                history.record(CLIENT, Event::Dead(blocked.job, String::new()));
                engine
                    .delete_dead(Name::new(&blocked.queue).unwrap(), blocked.job)
                    .await
                    .unwrap();
            }
        });
    }

    fn shut_down(&mut self) {
        for host in 0..self.hosts.len() {
            self.stop(host);
        }
        // The checks notice a process that has not exited.
        self.wait_until(Instant::now() + Duration::from_mins(2), |scenario| {
            !(1..=scenario.last_process).any(|id| scenario.cluster.is_alive(id))
        });

        for queue in QUEUES.map(|queue| self.queue(queue)) {
            let listing = async move { queue.dead_jobs(DeadPage::default()).await.unwrap() };
            for job in self.cluster.call(listing) {
                self.history
                    .record(CLIENT, Event::Dead(job.id, job.last_error.unwrap_or_default()));
            }
        }
    }

    /// Returns `false` if the deadline comes first.
    fn wait_until(&mut self, deadline: Instant, is_done: impl Fn(&mut Self) -> bool) -> bool {
        while !is_done(self) {
            if Instant::now() >= deadline {
                return false;
            }
            self.cluster.run_until(Instant::now() + self.pace.millis(4000));
        }
        true
    }

    fn next_tick(&mut self) -> i64 {
        self.next_boundary("tick").unwrap()
    }

    fn next_boundary(&mut self, name: &str) -> Option<i64> {
        let client = self.client.clone();
        let inspection = self.cluster.call(async move { client.inspect().await.unwrap() });
        let schedule = inspection.schedules.iter().find(|schedule| schedule.name == name);
        schedule.map(|schedule| schedule.next)
    }

    fn live_jobs(&mut self) -> Vec<i64> {
        let queues = QUEUES.map(|queue| self.queue(queue));
        self.cluster.call(async move {
            let mut ids = Vec::new();
            for queue in queues {
                let jobs = queue.jobs(JobPage::default()).await.unwrap();
                ids.extend(jobs.iter().map(|job| job.id));
            }
            ids
        })
    }
}
