//! Options that are added to a claimed job.

use esker_coord_runtime::{Claim, JobExtras, LocalName, Name, QueueEngine as _, QueueOptions};
use esker_coord_suite::Shortcuts as _;

use crate::support::{Database, engine};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cp_11_added_options_keep_unknown_ones_and_are_written_once() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let engine = engine(&store);

    let (queue, worker) = (Name::new("jobs").unwrap(), LocalName::new("worker").unwrap());
    let jobs = store.queue("jobs", QueueOptions::default()).unwrap();
    let id = jobs.enqueue("x").await.unwrap();
    engine.claim(queue.clone(), worker.clone(), 7, 1).await.unwrap();
    let claim = Claim { id, worker, token: 7 };

    // A write would add spaces.
    let without_spaces = r#"{"attempts_per_step":true,"newer":1}"#;
    let added = r#"{"attempts_per_step": true}"#;
    for (before, added, expected) in [
        (None, None, None),
        (None, Some(added), Some(added)),
        (
            Some(r#"{"newer":1}"#),
            Some(added),
            Some(r#"{"newer": 1, "attempts_per_step": true}"#),
        ),
        (Some(without_spaces), Some(added), Some(without_spaces)),
    ] {
        client
            .execute("UPDATE esker.jobs SET options = $1", &[&before])
            .await
            .unwrap();

        let options = JobExtras::from_json(added).unwrap();
        engine
            .add_options(queue.clone(), claim.clone(), options)
            .await
            .unwrap();

        let after = client
            .query_one("SELECT options FROM esker.jobs", &[])
            .await
            .unwrap();
        assert_eq!(after.get::<_, Option<&str>>(0), expected);
    }
    store.close().await;
}
