//! The depth and the age of queues in the text format of Prometheus (CI-07).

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
use esker_coord_api::{Job, JobError, Store};
use esker_support::prometheus::MetricFamily;

use crate::{old_snapshot, page::Problem};

/// Counting reads through all jobs, so a result is reused for this many times as long as it took.
const REUSE: u32 = 10;

/// Serves the metrics of a store's queues at `/`, without a sign-in. They show the names of queues, and nothing of jobs.
pub fn metrics<S: Clone + Send + Sync + 'static>(store: Store) -> Router<S> {
    Metrics::new(store).route()
}

/// The metrics of a store, and those of a worker that has no recorder. Clones share them.
#[derive(Clone)]
pub struct Metrics(Arc<Shared>);

struct Shared {
    store: Store,
    /// The last text of the store's metrics, and when it expires.
    of_store: tokio::sync::Mutex<(String, Instant)>,
    /// By queue and result.
    runs: Mutex<BTreeMap<(String, &'static str), u64>>,
}

impl Metrics {
    /// Metrics without any runs.
    pub fn new(store: Store) -> Self {
        Self(Arc::new(Shared {
            store,
            of_store: tokio::sync::Mutex::new((String::new(), Instant::now())),
            runs: Mutex::default(),
        }))
    }

    /// Counts a run of a handler.
    pub fn count(&self, job: &Job, result: &Result<(), JobError>) {
        let key = (
            job.queue.to_string(),
            result
                .as_ref()
                .map_or_else(|error| error.result(job), |()| "done"),
        );
        *self
            .0
            .runs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(key)
            .or_default() += 1;
    }

    /// Answers one request for them.
    pub async fn respond(&self) -> Response {
        page(State(self.clone())).await.into_response()
    }

    /// Serves them at `/`.
    pub fn route<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        Router::new().route("/", get(page)).with_state(self.clone())
    }
}

async fn page(State(Metrics(shared)): State<Metrics>) -> Result<impl IntoResponse, Problem> {
    let mut cached = shared.of_store.lock().await;
    let began = Instant::now();
    if began >= cached.1 {
        *cached = (of_store(&shared.store).await?, began + began.elapsed() * REUSE);
    }
    let mut text = cached.0.clone();
    let runs = shared.runs.lock().unwrap_or_else(PoisonError::into_inner);
    if !runs.is_empty() {
        let mut family = MetricFamily::new(&mut text, "esker_jobs_total", "Runs of handlers.");
        for ((queue, result), count) in runs.iter() {
            family.sample(&[("queue", queue), ("result", result)], count);
        }
    }
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}

async fn of_store(store: &Store) -> esker_coord_api::Result<String> {
    let queues = store.inspect().await?.queues;
    let controls = store.controls().await?;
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
    let help = "The age of the oldest ready job.";
    let mut ages = MetricFamily::new(&mut text, "esker_queue_oldest_ready_seconds", help);
    for queue in &queues {
        ages.sample(&[("queue", &queue.name)], queue.oldest_ready_s.unwrap_or(0));
    }
    let mut pauses = MetricFamily::new(&mut text, "esker_queue_paused", "1 while the queue is paused.");
    for queue in &queues {
        let is_paused = controls.of_queue(&queue.name).paused;
        pauses.sample(&[("queue", &queue.name)], u8::from(is_paused));
    }
    old_snapshot::append_metric(store, &mut text).await;
    Ok(text)
}
