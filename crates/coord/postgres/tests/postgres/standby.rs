//! Idle workers on several hosts share the wakes of a queue (CW-10, CW-11).

use std::time::Duration;

use esker_coord_postgres::Options;
use esker_coord_runtime::{
    Attempt, CancellationToken, Channel, NewJob, Queue, QueueOptions, Start, Store, WakeEngine as _,
    WorkOptions,
};
use esker_testing::{poll_while, polling::MAX_WAIT};
use tokio::{
    sync::mpsc,
    task::{JoinHandle, yield_now},
    time::{sleep, timeout},
};

use crate::{
    support::{Database, engine, stats},
    wakes::NEVER,
};

/// The longest time for which a worker stands by, so that no two jobs share a poll.
const PAUSE: Duration = Duration::from_millis(500);

/// The payload of a job that never ends.
const ENDLESS: &str = "endless";

/// Workers with one slot and a store each. No safety poll makes up for a dropped wake.
struct Hosts {
    stores: Vec<Store>,
    workers: Vec<JoinHandle<()>>,
    /// The number of the worker that has started each job.
    starts: mpsc::UnboundedReceiver<usize>,
    producer: Store,
    queue: Queue,
    _database: Database,
}

impl Hosts {
    async fn start(count: usize) -> Self {
        let database = Database::with_tables();
        let options = || Options {
            safety_interval: NEVER,
            pool_size: 2,
            ..Options::default()
        };
        let (started, starts) = mpsc::unbounded_channel();
        let mut stores = Vec::new();
        let mut workers = Vec::new();
        for number in 0..count {
            let store = database.open_ready(options()).await;
            workers.push(tokio::spawn(work(store.clone(), number, started.clone())));
            poll_while!(stats(&store).batches == 0, yield_now().await);
            stores.push(store);
        }

        let producer = database.open_ready(options()).await;
        // A deadline within the safety interval would prevent announcements.
        let long_claims = QueueOptions {
            visibility_timeout_s: 100_000,
            ..QueueOptions::default()
        };
        let queue = producer.queue("q", long_claims).unwrap();
        Self {
            stores,
            workers,
            starts,
            producer,
            queue,
            _database: database,
        }
    }

    async fn next_start(&mut self) -> usize {
        timeout(MAX_WAIT, self.starts.recv())
            .await
            .expect("a job starts")
            .unwrap()
    }

    /// Enqueues a job, and returns the number of the worker that starts it.
    async fn run(&mut self, job: impl Into<NewJob>) -> usize {
        self.queue.enqueue(job).await.unwrap();
        self.next_start().await
    }

    /// Runs a job, and returns the number of statements that the workers have sent for it.
    async fn cost_of_a_job(&mut self) -> u64 {
        let statements = |stores: &[Store]| stores.iter().map(|store| stats(store).statements).sum::<u64>();
        let before = statements(&self.stores);
        self.run("x").await;
        sleep(PAUSE).await;
        statements(&self.stores) - before
    }

    /// Runs jobs until one costs at most a claim, an exchange, a poll, an announcement and a repeated wake.
    async fn settle(&mut self) {
        poll_while!(self.cost_of_a_job().await > 5);
    }
}

async fn work(store: Store, number: usize, started: mpsc::UnboundedSender<usize>) {
    let handler = async move |job: &Attempt| {
        started.send(number).unwrap();
        if job.payload.as_bytes() == ENDLESS.as_bytes() {
            std::future::pending::<()>().await;
        }
        Ok(())
    };
    let options = WorkOptions {
        concurrency: 1,
        ..WorkOptions::default()
    };
    store
        .work(&["q"], options, handler, CancellationToken::new())
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cw_10_a_job_costs_fewer_statements_than_there_are_idle_workers() {
    let mut hosts = Hosts::start(8).await;
    poll_while!(hosts.cost_of_a_job().await >= 8);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn cw_10_ten_times_the_idle_workers_cost_at_most_three_times_the_statements() {
    let mut medians = Vec::new();
    for workers in [3, 30] {
        let mut hosts = Hosts::start(workers).await;
        let mut costs = Vec::new();
        for _ in 0..21 {
            costs.push(hosts.cost_of_a_job().await);
        }
        println!("statements for each job with {workers} workers: {costs:?}");

        costs.sort_unstable();
        medians.push(costs[costs.len() / 2]);
    }
    assert!(medians[1] <= 3 * medians[0], "{medians:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cw_11_workers_that_stand_by_replace_a_dead_or_busy_one_and_share_a_burst() {
    let mut hosts = Hosts::start(5).await;
    hosts.settle().await;

    let dead = hosts.run("x").await;
    hosts.workers[dead].abort();
    // A claim that is under way goes on (CX-10), and would take the next job with it.
    hosts.stores[dead].close().await;
    let busy = hosts.run(ENDLESS).await;

    hosts.queue.enqueue_batch([ENDLESS; 3]).await.unwrap();
    let mut used = vec![dead, busy];
    for _ in 0..3 {
        used.push(hosts.next_start().await);
    }
    used.sort_unstable();
    assert_eq!(used, [0, 1, 2, 3, 4]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cw_11_workers_that_stand_by_learn_of_a_job_that_is_due_soon() {
    let mut hosts = Hosts::start(3).await;
    hosts.settle().await;

    let delayed = vec![NewJob::new(ENDLESS).start(Start::After(2)); 3];
    hosts.queue.enqueue_batch(delayed).await.unwrap();
    let mut used = Vec::new();
    for _ in 0..3 {
        used.push(hosts.next_start().await);
    }
    used.sort_unstable();
    assert_eq!(used, [0, 1, 2]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cw_11_an_announcer_repeats_a_wake_that_it_has_no_slot_for() {
    let mut hosts = Hosts::start(1).await;
    let producer = engine(&hosts.producer);
    let mut wakes = hosts.queue.listen().await.unwrap();
    let mut announcements = producer.listen(Channel::new("__alkstore_idle:q")).await.unwrap();
    let wake_worker = || {
        producer
            .database()
            .wake_others(Channel::new("__alkstore_queue:q"));
    };
    poll_while!(
        announcements.recv_timeout(PAUSE).await.unwrap().is_none(),
        wake_worker()
    );

    // These jobs wake only the worker, as if the announcement had cancelled the wake for everyone else.
    let insert = "INSERT INTO esker.jobs (id, queue, priority, run_at, max_attempts, visibility_timeout_s, \
        backoff_base_s, created_at, payload) \
        SELECT id, 'q', 0, 0, 3, 300, 5, 0, 'endless' FROM generate_series(1, 2) id";
    producer.database().write(insert, &[]).await.unwrap();
    wake_worker();
    hosts.next_start().await;
    assert!(wakes.recv_timeout(MAX_WAIT).await.unwrap().is_some());
}
