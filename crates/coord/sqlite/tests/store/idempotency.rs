//! Idempotency keys in the views, and what they cost other jobs (CJ-33 to CJ-35).

use esker_coord::sqlite::Join;
use esker_coord_runtime::{Clock, NewJob};
use esker_coord_sqlite::{Settings, rusqlite::Connection};
use esker_coord_suite::idempotency::cost::run_jobs_without_the_table;
use tokio::task::block_in_place;

use crate::support::Fixture;

fn connect(fixture: &Fixture) -> Connection {
    Connection::open(fixture.folder.path().join("coord.db")).unwrap()
}

#[tokio::test]
async fn cj_33_the_views_remember_a_key_for_its_time() {
    let fixture = Fixture::with(Settings {
        clock: Clock::manual(100),
        ..Settings::default()
    });
    let conn = connect(&fixture);
    let enqueue_at = |now: i64| {
        let insert = "INSERT INTO esker_enqueue_job (queue, payload, idempotency_key, idempotency_ttl_s, \
            created_at) VALUES ('jobs', 'x', 'key', 9.5, ?1)";
        conn.execute(insert, [now]).unwrap();
        fixture.ask("SELECT id FROM esker_newest_job")
    };
    assert_eq!(enqueue_at(100), 1);
    let first_check = fixture.ask("SELECT due_at FROM esker_idempotency_keys");
    assert_eq!(first_check, 100 + 3600);

    let claimed = fixture.queue().claim_one("w").await.unwrap().unwrap();
    let ack = "INSERT INTO esker_ack_job VALUES (1, ?1, 200)";
    assert!(conn.execute(ack, [0]).is_err());
    assert_eq!(enqueue_at(1_000_000), 1);

    conn.execute(ack, [claimed.token()]).unwrap();
    assert_eq!([209, 210, 1_000_000].map(enqueue_at), [1, 2, 2]);
}

#[tokio::test]
async fn cj_33_a_key_from_the_view_belongs_to_its_queue_and_lasts_a_day_after_a_worker_in_rust() {
    const KEY: &str = r#"a"\b"#;
    let clock = Clock::manual(100);
    let fixture = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    let insert = "INSERT INTO esker_enqueue_job (queue, payload, priority, idempotency_key, created_at) \
        VALUES ('other', 'x', 0, ?1, 100), ('jobs', 'x', 7, ?1, 100)";
    connect(&fixture).execute(insert, [KEY]).unwrap();

    let queue = fixture.queue();
    let claimed = queue.claim_one("w").await.unwrap().unwrap();
    assert_eq!((claimed.job().id, claimed.job().priority), (2, 7));
    assert!(claimed.ack().await.unwrap());

    for (seconds, expected) in [(86_399, Some(2)), (1, None)] {
        clock.advance(seconds);
        assert_eq!(queue.find_by_idempotency_key(KEY).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cj_34_a_joined_batch_gets_the_ids_of_the_first_jobs() {
    let fixture = Fixture::new();
    let queue = fixture.queue();
    let plain = || NewJob::new("x");
    let keyed = || plain().idempotency_key("key");

    let ids = block_in_place(|| {
        let mut conn = connect(&fixture);
        let transaction = conn.transaction().unwrap();
        let ids = fixture.store.join(&transaction, async |effects| {
            queue
                .enqueue_batch_in(effects, [plain(), keyed(), plain(), keyed(), plain()])
                .await
        });
        transaction.commit().unwrap();
        ids.unwrap()
    });
    assert_eq!(ids, [1, 2, 3, 2, 4]);
    assert_eq!(queue.enqueue(keyed()).await.unwrap(), 2);
}

#[tokio::test]
async fn cj_35_jobs_without_a_key_run_no_statement_on_keys() {
    let fixture = Fixture::new();
    connect(&fixture)
        .execute_batch("DROP TABLE esker_idempotency_keys")
        .unwrap();
    run_jobs_without_the_table(&fixture.queue()).await;
}
