//! The Rust app of `packages/tests/test_endings.py`, which describes its tasks and files.

use std::{error::Error, fs::OpenOptions, future::pending, io::Write as _, sync::Arc, time::Duration};

use esker_coord::{JobContext, JobError, Store, Task, WorkOptions, Worker};
use metrics::{
    Counter, CounterFn, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Ending {
    action: String,
}

impl Task for Ending {
    const QUEUE: &'static str = "endings";
}

#[derive(Serialize, Deserialize)]
struct TimedEnding(Ending);

impl Task for TimedEnding {
    const QUEUE: &'static str = "timeouts";

    fn timeout() -> Option<Duration> {
        Some(Duration::from_millis(100))
    }
}

pub(crate) async fn work(store: &Store) -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    metrics::set_global_recorder(FileRecorder)?;
    let options = WorkOptions {
        grace: Duration::ZERO,
        ..WorkOptions::default()
    };

    Worker::new(store)
        .options(options)
        .task(end)
        .task(|TimedEnding(ending), job| end(ending, job))
        .on_error(async |failure, job| {
            let state = if failure.is_dead { "dead" } else { "retried" };
            append("hooks", &format!("{} {state} {:?}", job.id, failure.cause));
        })
        .run()
        .await?;
    Ok(())
}

async fn end(Ending { action }: Ending, job: JobContext) -> Result<(), JobError> {
    append("log", &job.id.to_string());
    match action.as_str() {
        "raise" => Err(JobError::retry("broken")),
        "fail" => Err(JobError::fail("broken")),
        "crash" => panic!("a bug"),
        "snooze" => Err(JobError::snooze_for(Duration::from_hours(1))),
        "sleep" => job.sleep("nap", Duration::from_hours(1)).await,
        "hold" | "time_out" => pending().await,
        _ => Ok(()),
    }
}

fn append(file: &str, line: &str) {
    let file = OpenOptions::new().create(true).append(true).open(file);
    file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()))
        .expect("the test's folder is writable");
}

/// Appends each change of a metric to the file `metrics`, in the text format of Prometheus.
struct FileRecorder;

struct Series {
    name: String,
    labels: String,
}

impl Series {
    fn of(key: &Key) -> Arc<Self> {
        let labels = key
            .labels()
            .map(|label| format!("{}={:?}", label.key(), label.value()));
        Arc::new(Self {
            name: key.name().to_owned(),
            labels: labels.collect::<Vec<_>>().join(","),
        })
    }

    fn add(&self, suffix: &str, value: impl std::fmt::Display) {
        append(
            "metrics",
            &format!("{}{suffix}{{{}}} {value}", self.name, self.labels),
        );
    }
}

impl CounterFn for Series {
    fn increment(&self, value: u64) {
        self.add("", value);
    }

    fn absolute(&self, _: u64) {
        unreachable!("Esker only increments its counters");
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        self.add("_sum", value);
        self.add("_count", 1);
    }
}

impl Recorder for FileRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(Series::of(key))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Series::of(key))
    }
}
