//! What idempotency keys cost other jobs, for the engines that have tables.

use esker_coord_runtime::{NewJob, Queue};

use super::{finish, keyed};
use crate::world::{claim, secs};

/// Runs jobs without a key to each of their ends. The caller has dropped the table of keys (CJ-35).
pub async fn run_jobs_without_the_table(queue: &Queue) {
    for new_job in [
        NewJob::new("x"),
        NewJob::new("x").tenant("tenant", 5).keep_idempotency_key(secs(1)),
    ] {
        let id = queue.enqueue(new_job.clone()).await.unwrap();
        assert!(claim(queue, "w").await.fail(None).await.unwrap());
        assert!(queue.redrive(id).await.unwrap());
        finish(queue).await;

        let batch = queue.enqueue_batch(vec![new_job; 3]).await.unwrap();
        assert!(queue.cancel(batch[0]).await.unwrap());
        let claimed = queue.claim_batch("w", 2).await.unwrap();
        assert_eq!(queue.ack_batch(&claimed).await.unwrap(), 2);
    }
    assert!(queue.enqueue(keyed("key")).await.is_err());
}
