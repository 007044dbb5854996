//! Metrics of jobs, through the facade of the crate `metrics` (CJ-16).

use metrics::{counter, histogram};

use super::Measurement;

pub(super) fn start(queue: &str, results: &[&'static str]) {
    for result in results {
        counter!("esker_jobs_total", "queue" => queue.to_owned(), "result" => *result).increment(0);
    }
}

/// Counts one outcome of a job, and records how long the job has waited and how long its handler has run.
pub(super) fn record(measurement: &Measurement<'_>) {
    let queue = || measurement.queue.to_owned();

    counter!("esker_jobs_total", "queue" => queue(), "result" => measurement.result).increment(1);
    if let Some(wait) = measurement.wait {
        histogram!("esker_job_wait_seconds", "queue" => queue()).record(wait);
    }
    if let Some(duration) = measurement.duration {
        histogram!("esker_job_seconds", "queue" => queue()).record(duration);
    }
}
