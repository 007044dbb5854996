//! The idempotency keys, the offsets and the patched jobs that `fixtures/coordination.rs` wrote.

use esker_coord::{Attempt, JobError, JobState, NewJob, QueueOptions, Store};

use super::LONG_WAIT;

/// The id of the first job in the queue `receipts`. The later jobs follow without a gap.
const FIRST_ID: i64 = 14;

pub(super) async fn check(url: &str) {
    let store = esker_coord::open_existing(url).await.unwrap();
    check_idempotency_keys(&store).await;
    check_offsets(&store).await;
    check_patches(&store).await;
    store.close().await;
}

async fn check_idempotency_keys(store: &Store) {
    let receipts = store.queue("receipts", QueueOptions::default()).unwrap();
    let enqueue = async |key: &str| {
        let job = NewJob::new("again").idempotency_key(key);
        receipts.enqueue(job).await.unwrap()
    };
    let expected = [
        ("done", None),
        ("dead", Some(JobState::Dead)),
        ("pending", Some(JobState::Pending)),
    ];
    for (id, (key, state)) in (FIRST_ID..).zip(expected) {
        assert_eq!(enqueue(key).await, id, "{key}");
        assert_eq!(receipts.get_job(id).await.unwrap().map(|job| job.state), state);
    }

    // The repeats have added no job, and a stored key outlives a job that ends after the upgrade.
    let claims = receipts.claim_batch("new", 10).await.unwrap();
    assert_eq!(claims.len(), 1);
    assert_eq!(claims[0].job().payload.as_bytes(), b"pending");
    assert!(claims[0].ack().await.unwrap());
    assert_eq!(enqueue("pending").await, FIRST_ID + 2);
    assert!(enqueue("another").await > FIRST_ID + 2);
}

async fn check_offsets(store: &Store) {
    let payments = store.stream("payments").unwrap();
    for (consumer, offset) in [("ledger", 3), ("mailer", 2), ("rewound", 1), ("unknown", 0)] {
        assert_eq!(payments.get_offset(consumer).await.unwrap(), offset, "{consumer}");
    }
}

/// The first job had passed the patch before it was added, and the second had not.
async fn check_patches(store: &Store) {
    let checkouts = store.queue("checkouts", QueueOptions::default()).unwrap();
    let handler = async |job: &Attempt| {
        let again = async || Err::<(), _>(JobError::fail("a saved step ran again"));
        let is_patched = job.patched("fraud-check").await?;
        assert_eq!(is_patched, job.payload.as_bytes() == b"after");
        if is_patched {
            job.step("check", again).await?;
        }
        job.step("charge", again).await?;
        job.sleep("rest", LONG_WAIT).await
    };
    for id in [FIRST_ID + 3, FIRST_ID + 4] {
        assert!(checkouts.signal(id, "rest", &true).await.unwrap());
        assert_eq!(checkouts.work_ready(handler).await.unwrap().acked, 1, "{id}");
    }
}
