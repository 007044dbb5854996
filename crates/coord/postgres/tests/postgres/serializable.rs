//! Keys in an application's serializable transactions (CX-22).

use tokio_postgres::{Client, error::SqlState};

use crate::support::Database;

const BEGIN: &str = "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT";

const KINDS: [&str; 4] = [
    r#""unique_key": "KEY""#,
    r#""unique_key": "KEY", "on_repeat": "replace""#,
    r#""unique_key": "KEY", "on_repeat": "postpone", "delay": 5"#,
    r#""idempotency_key": "KEY""#,
];

/// Enqueues a job of one kind at a time, and returns its id.
async fn enqueue(client: &Client, kind: &str, key: &str, now: i64) -> Result<i64, tokio_postgres::Error> {
    let options = kind.replace("KEY", key);
    let sql = format!("SELECT esker.enqueue_job_with('q', 'x', '{{{options}}}', {now})");
    Ok(client.query_one(&sql, &[]).await?.get(0))
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.unwrap();
}

/// Two sessions of a database whose queue exists.
async fn two_sessions(database: &Database) -> [Client; 2] {
    let first = database.client().await;
    run(&first, "SELECT esker.enqueue_job('q', 'x', delay => 1000)").await;
    [first, database.client().await]
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cx_22_different_keys_do_not_conflict_whether_they_are_new_or_repeats() {
    let database = Database::with_tables();
    let sessions = two_sessions(&database).await;

    for (number, kind) in KINDS.iter().enumerate() {
        // The second round repeats two keys of the first in each session.
        for keys in [["a", "b", "c", "d", "e", "f"], ["a", "b", "c", "d", "g", "h"]] {
            for session in &sessions {
                run(session, BEGIN).await;
            }
            for (key, session) in keys.iter().zip(sessions.iter().cycle()) {
                enqueue(session, kind, &format!("{key}{number}"), 0)
                    .await
                    .unwrap();
            }
            for session in &sessions {
                run(session, "COMMIT").await;
            }
        }
    }
    let jobs = sessions[0].execute("SELECT FROM esker.jobs", &[]).await;
    assert_eq!(jobs.unwrap(), 1 + 4 * 8);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cx_22_large_batches_with_different_keys_do_not_conflict() {
    let database = Database::with_tables();
    let sessions = two_sessions(&database).await;

    for option in ["unique_key", "idempotency_key"] {
        for (first, session) in sessions.iter().enumerate() {
            let batch = format!(
                "{BEGIN} esker.enqueue_jobs('q', array_agg('x'::text), \
                    jsonb_agg(jsonb_build_object('{option}', n::text))) \
                FROM generate_series({first}, 199, 2) n"
            );
            run(session, &batch).await;
        }
        for session in &sessions {
            run(session, "COMMIT").await;
        }
    }
    let jobs = sessions[0].execute("SELECT FROM esker.jobs", &[]).await;
    assert_eq!(jobs.unwrap(), 1 + 2 * 200);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cx_22_equal_keys_conflict_and_the_retry_finds_the_first_job() {
    let database = Database::with_tables();
    let [app, other] = two_sessions(&database).await;

    for kind in [KINDS[0], KINDS[3]] {
        run(&app, BEGIN).await;
        let first = enqueue(&other, kind, "a", 0).await.unwrap();
        let error = enqueue(&app, kind, "a", 0).await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));

        run(&app, &format!("ROLLBACK; {BEGIN}")).await;
        assert_eq!(enqueue(&app, kind, "a", 0).await.unwrap(), first);
        run(&app, "COMMIT").await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cx_22_a_repeat_and_the_worker_of_the_first_job_do_not_disturb_each_other() {
    let database = Database::with_tables();
    let [app, worker] = two_sessions(&database).await;
    let ack = "SELECT esker.ack_job(id, token, 0) FROM esker.jobs WHERE token IS NOT NULL";

    for kind in [r#""unique_key": "a", "on_repeat": "skip_until_done""#, KINDS[3]] {
        let first = enqueue(&worker, kind, "a", 0).await.unwrap();
        run(&worker, "SELECT esker.claim_jobs('q', 'w', 1, 0)").await;
        run(&app, BEGIN).await;
        assert_eq!(enqueue(&app, kind, "a", 0).await.unwrap(), first);

        run(&worker, &format!("BEGIN; SET LOCAL lock_timeout = '10s'; {ack}")).await;
        assert_eq!(enqueue(&app, kind, "a", 0).await.unwrap(), first);
        run(&worker, "COMMIT").await;
        if kind == KINDS[3] {
            assert_eq!(enqueue(&app, kind, "a", 0).await.unwrap(), first);
        }
        run(&app, "COMMIT").await;
    }

    // The idempotency key expires after a day.
    run(&app, BEGIN).await;
    assert_eq!(enqueue(&app, KINDS[3], "a", 86_399).await.unwrap(), 3);
    for _ in 0..2 {
        assert_eq!(enqueue(&app, KINDS[3], "a", 86_400).await.unwrap(), 4);
    }
}
