//! The depth and the age of queues in the text format of Prometheus (CI-07).

use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use axum::{Router, extract::State, http::header::CONTENT_TYPE, response::IntoResponse, routing::get};
use esker_coord_api::{Job, JobError, Store};

use crate::page::Problem;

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
        let samples = runs
            .iter()
            .map(|((queue, result), count)| (format!("{},result=\"{result}\"", label(queue)), count));
        family(
            &mut text,
            "esker_jobs_total",
            "counter",
            "Runs of handlers.",
            samples,
        );
    }
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}

async fn of_store(store: &Store) -> esker_coord_api::Result<String> {
    let (queues, controls, mut text) = (
        store.inspect().await?.queues,
        store.controls().await?,
        String::new(),
    );
    let depths = queues.iter().flat_map(|queue| {
        let counts = [
            ("ready", queue.ready),
            ("scheduled", queue.scheduled),
            ("running", queue.running),
            ("dead", queue.dead),
        ];
        counts.map(|(state, count)| (format!("{},state=\"{state}\"", label(&queue.name)), count))
    });
    family(&mut text, "esker_queue_jobs", "gauge", "Jobs by state.", depths);
    let ages = queues
        .iter()
        .map(|queue| (label(&queue.name), queue.oldest_ready_s.unwrap_or(0)));
    family(
        &mut text,
        "esker_queue_oldest_ready_seconds",
        "gauge",
        "The age of the oldest ready job.",
        ages,
    );
    let pauses = queues.iter().map(|queue| {
        (
            label(&queue.name),
            u8::from(controls.of_queue(&queue.name).paused),
        )
    });
    family(
        &mut text,
        "esker_queue_paused",
        "gauge",
        "1 while the queue is paused.",
        pauses,
    );
    Ok(text)
}

/// A name has no line breaks, so these are all its escapes.
fn label(queue: &str) -> String {
    format!("queue=\"{}\"", queue.replace('\\', "\\\\").replace('"', "\\\""))
}

fn family(
    text: &mut String,
    name: &str,
    kind: &str,
    help: &str,
    mut samples: impl Iterator<Item = (String, impl Display)>,
) {
    writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}")
        .and_then(|()| samples.try_for_each(|(labels, value)| writeln!(text, "{name}{{{labels}}} {value}")))
        .expect("a string takes any text");
}
