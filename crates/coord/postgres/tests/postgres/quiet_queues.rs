//! Claims from queues whose jobs arrive one at a time (CQ-41).

use esker_coord_runtime::{Clock, NewJob, QueueOptions, Start};

use crate::{
    contract::options,
    support::{Database, stats},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_41_the_cheaper_statement_takes_only_a_lone_job() {
    let database = Database::with_tables();
    let store = database.open_ready(options(&Clock::manual(1000))).await;
    // The wakes of its enqueues are statements too.
    let producer = database.open_ready(options(&Clock::manual(1000))).await;
    let ready = |priority| NewJob::new("x").priority(priority);
    let delayed = |priority| ready(priority).start(Start::After(60));

    let cases = [
        ("lone", vec![ready(0)], 1, 1),
        ("before-a-delayed-job", vec![ready(0), delayed(0)], 1, 1),
        ("two", vec![ready(0), ready(0)], 2, 2),
        ("two-priorities", vec![ready(1), delayed(1), ready(0)], 2, 2),
        ("behind-a-delayed-job", vec![delayed(1), ready(0)], 1, 2),
        ("empty", vec![], 0, 2),
    ];
    for (name, jobs, claimed, statements) in cases {
        let queue = store.queue(name, QueueOptions::default()).unwrap();
        let feeding = producer.queue(name, QueueOptions::default()).unwrap();
        let claim = async || {
            let before = stats(&store).statements;
            let jobs = queue.claim_batch("w", 10).await.unwrap();
            (jobs.len(), stats(&store).statements - before)
        };
        feeding.enqueue("first").await.unwrap();
        assert_eq!(claim().await.0, 1, "{name}");

        feeding.enqueue_batch(jobs).await.unwrap();
        assert_eq!(claim().await, (claimed, statements), "{name}");
        if claimed != 1 {
            assert_eq!(claim().await, (0, 1), "{name} is no longer quiet");
        }
    }
}
