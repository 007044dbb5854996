//! The check of the counters (DB-33).

use esker_coord_api::internal::check_counters;

use crate::support::{Fixture, batch};

#[tokio::test]
async fn db_33_lagging_counters_are_found_and_repaired() {
    let fixture = Fixture::new();
    let stream = fixture.store.stream("s").unwrap();
    stream.publish("x").await.unwrap();
    fixture.queue().enqueue_batch(batch(2)).await.unwrap();
    assert!(check_counters(&fixture.store, false).await.unwrap().is_empty());

    fixture.ask("UPDATE esker_job_ids SET last_id = 1 RETURNING 0");
    fixture.ask("UPDATE esker_streams SET last_offset = 0 RETURNING 0");
    for repair in [false, true] {
        let found = check_counters(&fixture.store, repair).await.unwrap();
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "the counter of job ids is at 1, but 2 is in use",
                "the counter of offsets in the stream \"s\" is at 0, but 1 is in use"
            ]
        );
    }
    assert_eq!(fixture.queue().enqueue("x").await.unwrap(), 3);
    assert_eq!(stream.publish("x").await.unwrap(), 2);
}
