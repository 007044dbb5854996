//! Options that are added to a claimed job.

use esker_coord_runtime::{Claim, JobExtras, LocalName, Name, QueueEngine as _};
use esker_coord_sqlite::rusqlite::Connection;
use esker_coord_suite::Shortcuts as _;

use crate::support::{Fixture, engine};

#[tokio::test]
async fn cp_11_added_options_keep_unknown_ones_and_are_written_once() {
    let fixture = Fixture::new();
    let engine = engine(&fixture.store);
    let conn = Connection::open(fixture.folder.path().join("coord.db")).unwrap();

    let (queue, worker) = (Name::new("jobs").unwrap(), LocalName::new("worker").unwrap());
    let id = fixture.queue().enqueue("x").await.unwrap();
    engine.claim(queue.clone(), worker.clone(), 7, 1).await.unwrap();
    let claim = Claim { id, worker, token: 7 };

    // A write would remove the spaces.
    let with_spaces = r#"{ "attempts_per_step": true, "newer": 1 }"#;
    let added = r#"{"attempts_per_step":true}"#;
    for (before, added, expected) in [
        (None, None, None),
        (None, Some(added), Some(added)),
        (
            Some(r#"{"newer":1}"#),
            Some(added),
            Some(r#"{"newer":1,"attempts_per_step":true}"#),
        ),
        (Some(with_spaces), Some(added), Some(with_spaces)),
    ] {
        conn.execute("UPDATE esker_jobs SET options = ?1", [before])
            .unwrap();

        let options = JobExtras::from_json(added).unwrap();
        engine
            .add_options(queue.clone(), claim.clone(), options)
            .await
            .unwrap();

        let after: Option<String> = conn
            .query_row("SELECT options FROM esker_jobs", [], |row| row.get(0))
            .unwrap();
        assert_eq!(after.as_deref(), expected);
    }
}
