//! The queue settings and the sleeping jobs that `fixtures/coordination.rs` wrote.

use esker_coord::{Attempt, JobError, JobState, JoinOptions, Joined, QueueOptions, Rate, Store};

use super::{CENTURY, LONG_WAIT};

pub(super) async fn check(store: &Store) {
    let flows = store.queue("flows", QueueOptions::default()).unwrap();
    let parts = store.queue("parts", QueueOptions::default()).unwrap();
    let handler = async |job: &Attempt| {
        let again = async || Err::<String, _>(JobError::fail("a saved step ran again"));
        assert_eq!(job.step("charge", again).await?, "receipt");
        match job.payload.as_bytes() {
            b"sleeps" => job.sleep("rest", LONG_WAIT).await?,
            b"waits" => {
                assert_eq!(job.wait("approval", LONG_WAIT).await?, Some(true));
                assert_eq!(job.wait("early", LONG_WAIT).await?, Some(7));
            }
            _ => {
                job.spawn("parts", &parts, ["spawned again"]).await?;
                let joined = job
                    .join_with("parts", JoinOptions::new().allow_dead(true))
                    .await?;
                assert_eq!(joined, Some(Joined::new(2, 1, 0)));
            }
        }
        Ok(())
    };
    for id in 8..=10 {
        let job = flows.get_job(id).await.unwrap().unwrap();
        assert_eq!((job.state, job.attempts), (JobState::Pending, 0));
        assert!(job.run_at > CENTURY + 1_700_000_000, "{job:?}");
    }
    assert_eq!(flows.work_ready(handler).await.unwrap().claimed, 0);
    for (id, name) in [(8, "rest"), (9, "approval")] {
        assert!(flows.signal(id, name, &true).await.unwrap());
        assert_eq!(flows.work_ready(handler).await.unwrap().acked, 1, "{name}");
    }

    let settings = parts.settings().await.unwrap();
    assert_eq!(settings.concurrency, Some(3));
    assert_eq!(settings.rate, Some(Rate::new(100, 60)));
    assert!(settings.paused && parts.claim_one("new").await.unwrap().is_none());
    parts.resume().await.unwrap();
    assert_eq!(parts.work_ready(async |_| Ok(())).await.unwrap().acked, 1);
    assert_eq!(flows.work_ready(handler).await.unwrap().acked, 1);
    assert!(parts.claim_one("new").await.unwrap().is_none());
}
