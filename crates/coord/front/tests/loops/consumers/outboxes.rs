//! A worker delivers an outbox (CO-03).

use esker_coord::{JobError, NewJob, Worker};
use tokio::time::sleep;

use super::MOMENT;
use crate::{
    worker::Log,
    world::{World, run},
};

#[test]
fn co_03_a_worker_delivers_an_outbox_in_the_order_of_a_serial_key() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let outbox = world.store.outbox("hooks").unwrap();
        for (payload, key) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
            outbox.enqueue(NewJob::new(payload).serial(key, 1)).await.unwrap();
        }

        let worker = Worker::with_state(&world.store, log.clone())
            .middleware(async |job, next| {
                job.state().add(String::from_utf8_lossy(job.payload.as_bytes()));
                next.run().await
            })
            .on_error(async |failure, job| job.state().add(failure.error))
            .outbox("hooks", async |job| {
                match (job.payload.as_bytes(), job.attempts) {
                    (b"a1", 1) => Err(JobError::retry("unreachable")),
                    _ => Ok(()),
                }
            });
        worker.run_ready().await.unwrap();
        assert_eq!(log.take(), ["a1", "unreachable", "b1"]);

        world.clock.advance(5);
        let report = worker.run_until(sleep(MOMENT)).await.unwrap();
        assert_eq!((log.take(), report.acked), (vec!["a1".into(), "a2".into()], 2));
    });
}
