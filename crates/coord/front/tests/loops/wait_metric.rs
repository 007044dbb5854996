//! The times that a worker records in `esker_job_wait_seconds` (CJ-49).

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord::{Attempt, CancellationToken, NewJob, Start, WorkOptions};
use esker_coord_runtime::{Execution, JobMetrics, Measurement, Observers, dispatch};
use tokio::time::sleep;

use crate::world::{START, World, run};

/// The wait of each job, in seconds.
#[derive(Default)]
struct Waits(Mutex<Vec<Option<u64>>>);

impl JobMetrics for Waits {
    fn start(&self, _: &str, _: &[&'static str]) {}

    fn record(&self, measurement: &Measurement<'_>) {
        let seconds = measurement.wait.map(|wait| wait.as_secs());
        self.0.lock().unwrap().push(seconds);
    }
}

#[test]
fn cj_49_a_wait_lasts_from_the_later_of_start_time_and_enqueue_until_the_handler_starts() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let starts = [START - 500, START + 70, START + 80];
        let jobs = starts.map(|time| NewJob::new("x").start(Start::At(time)));
        let ids = queue.enqueue_batch(jobs).await.unwrap();
        world.clock.advance(100);

        // One claim takes all three. The second job waits for the slot, and the third never starts.
        let stop = CancellationToken::new();
        let handler = async |job: &Attempt| {
            if job.id == ids[1] {
                stop.cancel();
            }
            sleep(Duration::from_secs(2)).await;
            Ok(())
        };
        let options = WorkOptions {
            concurrency: 1,
            ..WorkOptions::default()
        };
        let waits = Arc::new(Waits::default());
        let execution = Execution::default().observed_by(Observers {
            failures: None,
            metrics: Some(waits.clone()),
        });
        dispatch(vec![(queue, 2)], options, execution, handler, stop.clone())
            .await
            .unwrap();

        let mut waits = waits.0.lock().unwrap().clone();
        waits.sort_unstable();
        assert_eq!(waits, [None, Some(30 + 2), Some(100)]);
    });
}
