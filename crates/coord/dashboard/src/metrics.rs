//! The depth and the age of queues, and the lag of consumers, in the text format of Prometheus (CI-07, CI-23).
//!
//! A worker can also record the outcomes and durations of its own jobs here, through `JobMetrics`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use axum::{
    Router,
    extract::State,
    http::header::CONTENT_TYPE,
    response::{IntoResponse, Response},
    routing::get,
};
use esker_coord_runtime::{
    ConsumerStatus, JobMetrics, Measurement, Name, Store, engine, inspect_without_streams, slowest_consumers,
    worker_waits,
};
use esker_support::prometheus::{Histogram, MetricFamily};

use crate::{old_snapshot, page::Problem};

/// Counting reads all jobs, so its result is cached for this many times as long as the counting took.
const CACHE_FACTOR: u32 = 10;

/// Serves the metrics of a store's queues at `/`, without a sign-in. They show the names of queues,
/// streams and consumers, and nothing of jobs or events.
pub fn metrics<S: Clone + Send + Sync + 'static>(store: Store) -> Router<S> {
    Metrics::new(store).route()
}

/// The metrics of a store, and the job metrics of a worker whose application has installed no recorder for the
/// `metrics` crate. Clones share them.
#[derive(Clone)]
pub struct Metrics(Arc<MetricsState>);

struct MetricsState {
    store: Store,
    store_cache: tokio::sync::Mutex<CachedText>,
    /// The runs of jobs in this process, by queue.
    runs: Mutex<BTreeMap<String, QueueRuns>>,
}

/// The last text of the store's metrics.
struct CachedText {
    text: String,
    expires_at: Instant,
}

/// The outcomes of a queue's jobs in this worker.
#[derive(Default)]
struct QueueRuns {
    /// The number of runs with each result.
    results: BTreeMap<&'static str, u64>,
    /// The times from a job's due time to the start of its handler.
    waits: Histogram,
    durations: Histogram,
}

impl JobMetrics for Metrics {
    fn start(&self, queue: &str, results: &[&'static str]) {
        let mut runs = self.0.runs.lock().unwrap_or_else(PoisonError::into_inner);
        let runs = runs.entry(queue.to_owned()).or_default();
        for result in results {
            runs.results.entry(result).or_default();
        }
    }

    fn record(&self, measurement: &Measurement<'_>) {
        let mut runs = self.0.runs.lock().unwrap_or_else(PoisonError::into_inner);
        let runs = runs.entry(measurement.queue.to_owned()).or_default();

        *runs.results.entry(measurement.result).or_default() += 1;
        if let Some(wait) = measurement.wait {
            runs.waits.record(wait);
        }
        if let Some(duration) = measurement.duration {
            runs.durations.record(duration);
        }
    }
}

impl Metrics {
    /// Creates the metrics of a store. No job has been recorded yet.
    pub fn new(store: Store) -> Self {
        Self(Arc::new(MetricsState {
            store,
            store_cache: tokio::sync::Mutex::new(CachedText {
                text: String::new(),
                expires_at: Instant::now(),
            }),
            runs: Mutex::default(),
        }))
    }

    /// Answers one request for the metrics.
    pub async fn respond(&self) -> Response {
        page(State(self.clone())).await.into_response()
    }

    /// Serves the metrics at `/`.
    pub fn route<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        Router::new().route("/", get(page)).with_state(self.clone())
    }
}

async fn page(State(Metrics(shared)): State<Metrics>) -> Result<impl IntoResponse, Problem> {
    // The lock is held during the counting, so that concurrent requests share one count.
    let mut cached = shared.store_cache.lock().await;
    let began = Instant::now();
    if began >= cached.expires_at {
        cached.text = store_metrics(&shared.store).await?;
        cached.expires_at = began + began.elapsed() * CACHE_FACTOR;
    }

    let mut text = cached.text.clone();
    append_runs(
        &shared.runs.lock().unwrap_or_else(PoisonError::into_inner),
        &mut text,
    );
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}

/// Appends the metrics of the jobs that this process has run (CJ-16, CJ-49).
fn append_runs(queues: &BTreeMap<String, QueueRuns>, text: &mut String) {
    if queues.is_empty() {
        return;
    }

    let mut results = MetricFamily::new(text, "esker_jobs_total", "Outcomes of jobs.");
    for (queue, runs) in queues {
        for (result, count) in &runs.results {
            results.sample(&[("queue", queue), ("result", result)], count);
        }
    }

    let mut durations = MetricFamily::histogram(text, "esker_job_seconds", "The durations of handlers.");
    for (queue, runs) in queues {
        durations.distribution(&[("queue", queue)], &runs.durations);
    }

    let help = "The times from the due time of a job to the start of its handler.";
    let mut waits = MetricFamily::histogram(text, "esker_job_wait_seconds", help);
    for (queue, runs) in queues {
        waits.distribution(&[("queue", queue)], &runs.waits);
    }
}

/// Reads the metrics that come from the store, and are therefore the same in every process.
async fn store_metrics(store: &Store) -> esker_coord_runtime::Result<String> {
    let queues = inspect_without_streams(store).await?.queues;
    let controls = engine(store).controls().await?;
    let names = queues.iter().map(|queue| Name::trusted(queue.name.as_str()));
    // A worker refuses a job that does not fit its code, for example during a deploy. Such a job is scheduled for
    // another try, so it does not count as ready. `waits` has the longest wait of these jobs in each queue.
    let waits = worker_waits(store, names.collect()).await?;

    let mut text = String::new();
    let mut depths = MetricFamily::new(&mut text, "esker_queue_jobs", "Jobs by state.");
    for queue in &queues {
        for (state, count) in [
            ("ready", queue.ready),
            ("scheduled", queue.scheduled),
            ("running", queue.running),
            ("dead", queue.dead),
        ] {
            depths.sample(&[("queue", &queue.name), ("state", state)], count);
        }
    }

    let help = "The age of the oldest job that is ready or waits for another worker.";
    let mut ages = MetricFamily::new(&mut text, "esker_queue_oldest_ready_seconds", help);
    for queue in &queues {
        let waited_s = waits.get(&queue.name).map(|wait| wait.waited_s);
        ages.sample(
            &[("queue", &queue.name)],
            queue.oldest_ready_s.max(waited_s).unwrap_or(0),
        );
    }

    let mut pauses = MetricFamily::new(&mut text, "esker_queue_paused", "1 while the queue is paused.");
    for queue in &queues {
        let is_paused = controls.of_queue(&queue.name).paused;
        pauses.sample(&[("queue", &queue.name)], u8::from(is_paused));
    }

    let blocked = engine(store).blocked_keys().await?;
    let mut keys = MetricFamily::new(
        &mut text,
        "esker_queue_blocked_keys",
        "Serial keys that dead jobs block.",
    );
    for queue in &queues {
        let found = blocked.iter().find(|blocked| blocked.queue == queue.name);
        keys.sample(
            &[("queue", &queue.name)],
            found.map_or(0, |blocked| blocked.count),
        );
    }

    append_consumers(&slowest_consumers(store).await?, &mut text);
    old_snapshot::append_metric(store, &mut text).await;
    Ok(text)
}

/// Appends the lag and the failures of these consumers.
fn append_consumers(consumers: &[ConsumerStatus], text: &mut String) {
    if consumers.is_empty() {
        return;
    }

    let mut append = |name, help, value: fn(&ConsumerStatus) -> i64| {
        let mut family = MetricFamily::new(text, name, help);
        for consumer in consumers {
            family.sample(
                &[("stream", &consumer.stream), ("consumer", &consumer.name)],
                value(consumer),
            );
        }
    };
    append(
        "esker_consumer_lag_events",
        "The stored events after the saved offset.",
        |consumer| consumer.unread,
    );
    append(
        "esker_consumer_lag_seconds",
        "The age of the consumer's next event.",
        |consumer| consumer.lag_s,
    );
    append(
        "esker_consumer_failed_attempts",
        "The handler's failures since the consumer has last moved.",
        |consumer| consumer.failure.as_ref().map_or(0, |failure| failure.attempt),
    );
}
