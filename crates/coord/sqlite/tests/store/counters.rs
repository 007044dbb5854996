//! The check of the counters (DB-33).

use esker_coord_runtime::check_counters;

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

#[tokio::test]
async fn db_33_a_job_id_counts_as_used_in_each_table_that_outlives_its_job() {
    const COLUMNS: &str = "queue_id, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, created_at, last_error, payload";
    const VALUES: &str = "1, 0, 0, 0, 1, 1, 1, 0, '', x''";
    let fixture = Fixture::new();

    for (id, row) in (1..).zip([
        &format!("dead_jobs (id, died_at, {COLUMNS}) VALUES (ID, 0, {VALUES})"),
        &format!("done_jobs (id, done_at, {COLUMNS}) VALUES (ID, 0, {VALUES})"),
        "job_steps (job_id, name, created_at) VALUES (ID, 'step', 0)",
        "job_children (child_id, job_id, name) VALUES (ID, 0, 'child')",
        "job_reports (job_id, sweep_order, progress) VALUES (ID, 0, '')",
    ]) {
        fixture.ask(&format!(
            "INSERT INTO esker_{} RETURNING 0",
            row.replace("ID", &id.to_string())
        ));
        let found = check_counters(&fixture.store, false).await.unwrap();
        let used: Vec<i64> = found.iter().map(|counter| counter.used).collect();
        assert_eq!(used, [id], "{row}");
    }
}

#[tokio::test]
async fn db_33_a_repair_moves_each_lagging_stream_to_its_own_offset() {
    let fixture = Fixture::new();
    let publish = async |name: &str| fixture.store.stream(name).unwrap().publish("x").await.unwrap();
    for name in ["a", "b", "b", "b"] {
        publish(name).await;
    }
    fixture.ask("UPDATE esker_streams SET last_offset = 0 RETURNING 0");

    assert_eq!(check_counters(&fixture.store, true).await.unwrap().len(), 2);
    assert_eq!([publish("a").await, publish("b").await], [2, 4]);
}
