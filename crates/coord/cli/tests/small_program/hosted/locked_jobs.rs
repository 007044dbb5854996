//! Reports of jobs that an open transaction locks after their claims have expired (CI-28).

use esker_testing::postgres::Database;
use tempfile::tempdir;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_28_doctor_counts_the_locked_jobs_in_both_running_states_after_ten_seconds() {
    let folder = tempdir().unwrap();
    let database = Database::new();
    let run = |command| crate::run(&folder, Some(&database.url()), &[command]).1;
    run("migrate");

    let client = database.client().await;
    let claim_all = "SELECT esker.enqueue_job('q', 'x', max_attempts => attempts) \
        FROM unnest('{1,2,2}'::bigint[]) attempts; \
        SELECT esker.claim_jobs('q', 'w', 3)";
    client.batch_execute(claim_all).await.unwrap();

    // The third claim has expired too, but only just.
    let expire = "UPDATE esker.jobs SET claim_expires_at = floor(date_part('epoch', now())) \
        - CASE id WHEN 3 THEN 1 ELSE 11 END";
    let began = std::time::Instant::now();
    client.batch_execute(expire).await.unwrap();
    client
        .batch_execute("BEGIN; SELECT FROM esker.jobs FOR UPDATE")
        .await
        .unwrap();

    let report = run("doctor");
    let found = "blocks job 1 of the queue q past its visibility timeout, and";
    // On a very slow machine, the third job is overdue by now.
    let is_slow = began.elapsed().as_secs() >= 8;
    assert!(
        report.contains(&format!("{found} 1 more")) || is_slow && report.contains(found),
        "{report}"
    );
}
