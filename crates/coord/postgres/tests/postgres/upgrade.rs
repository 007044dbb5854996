//! The upgrade of older coordination tables.

use esker_coord_postgres::{Options, PostgresEngine, SCHEMA};
use esker_coord_runtime::{Attempt, Clock, DeadPage, JobState, QueueOptions, Store};
use esker_db_postgres::Migrator;
use tokio_postgres::{Client, error::SqlState};

use crate::support::Database;

/// The time in the rows of [`ROWS`].
const NOW: i64 = 1_700_000_000;

/// A row of each kind, for version 3. The first four jobs are pending, claimed with and without attempts left, and claimed
/// with an expired claim.
const ROWS: &str = "
    INSERT INTO esker.streams VALUES ('orders', 2);
    INSERT INTO esker.events VALUES ('orders', 1, 5, NULL, 'first'), ('orders', 2, 6, 'key', 'second');
    INSERT INTO esker.consumers VALUES ('orders', 'mailer', NULL, 1);
    INSERT INTO esker.queues VALUES ('mails');
    INSERT INTO esker.jobs (id, queue, lane, priority, run_at, attempts, max_attempts, visibility_timeout_s,
            backoff_base_s, created_at, token, worker, claimed_at, claim_expires_at, payload) VALUES
        (nextval('esker.job_id'), 'mails', 0, 0, 10, 0, 3, 300, 5, 10, NULL, NULL, NULL, NULL, 'pending'),
        (nextval('esker.job_id'), 'mails', 1, 0, 11, 1, 3, 300, 5, 11, 7, 'w', 11, 1700000300, 'claimed'),
        (nextval('esker.job_id'), 'mails', 2, 0, 12, 3, 3, 300, 5, 12, 7, 'w', 12, 1700000300, 'last claim'),
        (nextval('esker.job_id'), 'mails', 0, 0, 13, 1, 3, 300, 5, 13, 7, 'w', 13, 313, 'expired claim');
    INSERT INTO esker.dead (id, queue, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s,
            created_at, died_at, last_error, payload) VALUES
        (nextval('esker.job_id'), 'mails', 0, 14, 3, 3, 300, 5, 14, 15, 'no such address', 'dead');
    INSERT INTO esker.locks VALUES ('leader', 4, 'host', 1700000060);
    INSERT INTO esker.schedules VALUES ('hourly', 3600, 1700000100, 'mails', 0, NULL, 3, 300, 5, NULL, 'tick')";

/// Creates the tables of an older version, and connects to them.
async fn tables_of_version(database: &Database, version: usize) -> Client {
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    let mut older = SCHEMA;
    older.upgrades = &SCHEMA.upgrades[..version - 1];
    older.functions = "";
    older.indexes = &[];
    let opened = esker_coord_postgres::Database::open(&database.url(), Options::default(), &[older]).await;
    opened.unwrap().close().await;
    client
}

async fn open(database: &Database) -> Store {
    let options = Options {
        clock: Some(Clock::manual(NOW)),
        ..Options::default()
    };
    database.open_ready(options).await
}

/// The first column of each row.
async fn texts(database: &Database, query: &str) -> Vec<String> {
    let client = database.client().await;
    let rows = client.query(query, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_tables_of_version_3_are_upgraded_with_their_rows() {
    let database = Database::new();
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    client.batch_execute(ROWS).await.unwrap();
    let store = open(&database).await;

    let stream = store.stream("orders").unwrap();
    let events = stream.read_since(0, 9).await.unwrap();
    let events: Vec<_> = events
        .iter()
        .map(|event| {
            (
                event.offset,
                event.created_at,
                event.key.as_deref(),
                event.payload.as_bytes(),
            )
        })
        .collect();
    assert_eq!(
        events,
        [(1, 5, None, &b"first"[..]), (2, 6, Some("key"), b"second")]
    );
    assert_eq!(stream.get_offset("mailer").await.unwrap(), 1);
    assert_eq!(stream.publish("third").await.unwrap(), 3);

    let seen = store.inspect().await.unwrap();
    let queue = &seen.queues[0];
    assert_eq!((queue.ready, queue.running, queue.dead), (1, 3, 1));
    assert_eq!((seen.locks[0].fence, seen.locks[0].expires_in_s), (4, 60));
    assert_eq!(
        (seen.schedules[0].spec.as_str(), seen.schedules[0].next),
        ("@every 1h", NOW + 100)
    );

    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    let dead = queue.dead_jobs(DeadPage { after: 0, limit: 9 }).await.unwrap();
    assert_eq!(
        (dead.len(), dead[0].id, dead[0].last_error.as_deref()),
        (1, 5, Some("no such address"))
    );
    let states = [
        JobState::Pending,
        JobState::Processing,
        JobState::Processing,
        JobState::Processing,
        JobState::Dead,
    ];
    for (id, state) in (1..).zip(states) {
        assert_eq!(queue.get_job(id).await.unwrap().unwrap().state, state, "job {id}");
    }
    // The pending job and the one with the expired claim.
    let claimed = queue.claim_batch("worker", 9).await.unwrap();
    let claimed: Vec<i64> = claimed.iter().map(|handle| handle.job().id).collect();
    assert_eq!(claimed, [1, 4]);
    assert_eq!(queue.enqueue("new").await.unwrap(), 6);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cp_15_an_upgrade_notes_the_redrives_that_were_not_replayed_yet() {
    let database = Database::new();
    let client = tables_of_version(&database, 17).await;

    let rows = "WITH jobs (id, state, attempts, token, last_error) AS (VALUES
            (101, 'pending', 0, NULL, 'redriven'), (102, 'processing', 1, 7, 'redriven and claimed'),
            (103, 'pending', 1, NULL, 'retried'), (104, 'processing', 2, 7, 'retried and claimed'),
            (105, 'pending', 0, NULL, NULL))
        INSERT INTO esker.jobs (id, state, attempts, token, last_error, queue, priority, run_at,
                max_attempts, visibility_timeout_s, backoff_base_s, created_at, payload)
            SELECT *, 'jobs', 0, 0, 3, 60, 5, 0, '' FROM jobs;
        INSERT INTO esker.job_steps (job_id, name, created_at, value, begin_order)
            SELECT id, 'pay (fatal)', 0, 'true', 2 FROM esker.jobs";
    client.batch_execute(rows).await.unwrap();

    let store = open(&database).await;
    let jobs = store.queue("jobs", QueueOptions::default()).unwrap();
    for (id, order) in (101..).zip([Some(3), Some(3), None, None, None]) {
        let steps = jobs.steps(id).await.unwrap();
        let note = steps.iter().find(|step| step.name == "pay (redriven)");
        assert_eq!(note.and_then(|note| note.begin_order), order, "job {id}");
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_59_roles_get_their_rights_on_the_tables_that_an_upgrade_adds() {
    let database = Database::new();
    let client = tables_of_version(&database, 16).await;
    let grant = "GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA esker TO PUBLIC";
    client.batch_execute(grant).await.unwrap();

    open(&database).await.close().await;

    let with_other_rights = "SELECT relname::text FROM pg_class
        WHERE relnamespace = 'esker'::regnamespace AND relkind = 'r' AND NOT (
            has_table_privilege('public', oid, 'SELECT') AND has_table_privilege('public', oid, 'INSERT')
            AND NOT has_table_privilege('public', oid, 'UPDATE'))";
    let tables = client.query(with_other_rights, &[]).await.unwrap();
    let tables: Vec<String> = tables.iter().map(|row| row.get(0)).collect();
    assert_eq!(tables, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_59_a_new_table_takes_a_named_roles_rights_from_its_related_table() {
    let database = Database::new();
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    // Every server has this role.
    let grant = "GRANT SELECT, UPDATE ON esker.jobs TO pg_monitor; GRANT INSERT ON esker.consumers TO pg_monitor; \
        GRANT DELETE ON esker.locks TO pg_monitor";
    client.batch_execute(grant).await.unwrap();

    open(&database).await.close().await;

    let rights = "SELECT concat_ws(' ', VARIADIC ARRAY(SELECT r FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) r \
        WHERE has_table_privilege('pg_monitor', 'esker.' || $1, r)))";
    for (tables, expected) in [
        (
            "done_jobs queue_activity cancelled_claims job_reports workers job_id_marks idempotency_keys",
            "SELECT UPDATE",
        ),
        // A role that may write jobs may lock their keys.
        ("locked_keys", "SELECT INSERT DELETE"),
        ("consumer_failures deleted_streams", "INSERT"),
        ("lock_waiters", "DELETE"),
    ] {
        for table in tables.split(' ') {
            let found: String = client.query_one(rights, &[&table]).await.unwrap().get(0);
            assert_eq!(found, expected, "{table}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_67_an_upgrade_is_refused_while_an_older_worker_is_alive() {
    let database = Database::new();
    let client = tables_of_version(&database, 19).await;
    let register = r#"INSERT INTO esker.workers SELECT id, 0, floor(date_part('epoch', now())) - age_s, description
        FROM (VALUES (1, 0, '{"name":"worker-4321-ab","host":"web-1"}'), (2, 91, '{"name":"crashed"}'))
            AS w (id, age_s, description)"#;
    client.batch_execute(register).await.unwrap();

    let refused = PostgresEngine::open(&database.url(), Options::default()).await;
    let refused = refused.err().unwrap().to_string();
    assert!(
        refused.contains("stop these workers") && refused.contains("worker-4321-ab on web-1"),
        "{refused}"
    );
    assert_eq!(refused.matches("the worker ").count(), 1, "{refused}");

    let migrator = Migrator::new(&database.url()).unwrap();
    let script = migrator.script(&migrator.versions().await.unwrap(), &[SCHEMA]);
    let refused = client.batch_execute(&script.unwrap()).await.unwrap_err();
    assert_eq!(refused.code(), Some(&SqlState::OBJECT_IN_USE));
    assert_eq!(migrator.versions().await.unwrap().of("coord"), 19);

    let crash = "UPDATE esker.workers SET seen_at = seen_at - 91";
    client.batch_execute(crash).await.unwrap();
    open(&database).await.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_67_each_entry_within_90_seconds_of_the_clock_counts() {
    // The clock goes on during the statement, so two of the ages have a margin.
    let query = format!(
        "WITH entries (description, seen_at) AS (
            SELECT json_build_object('name', name)::text, floor(date_part('epoch', now()))::bigint - age_s
            FROM (VALUES ('silent', 80), ('crashed', 91), ('ahead', -90), ('far ahead', -110)) w (name, age_s))
        {}",
        SCHEMA.workers.unwrap().live.replace("{schema}.workers", "entries")
    );
    let workers = texts(&Database::new(), &query).await;

    let names: Vec<_> = workers
        .iter()
        .map(|worker| worker.split(',').next().unwrap())
        .collect();
    assert_eq!(
        names,
        [
            "the worker ahead on an unknown host",
            "the worker silent on an unknown host"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_70_the_report_counts_a_join_with_two_dead_children_once() {
    let database = Database::new();
    let store = open(&database).await;
    let jobs = store.queue("q", QueueOptions::default()).unwrap();
    let parent = jobs.enqueue("x").await.unwrap();
    let parts = store.queue("parts", QueueOptions::default()).unwrap();
    let join = async |job: &Attempt| {
        job.spawn("parts", &parts, ["x"; 3]).await?;
        job.join("parts").await.map(drop)
    };
    jobs.work_ready(join).await.unwrap();
    for child in parts.claim_batch("w", 2).await.unwrap() {
        assert!(child.fail(None).await.unwrap());
    }
    store.close().await;

    let report = SCHEMA.upgrade_report.unwrap().replace("{schema}", "esker");
    let lines = texts(&database, &report).await;
    let [joins] = &lines[..] else { panic!("{lines:?}") };
    assert!(
        joins.starts_with("1 jobs wait") && joins.ends_with(&format!(": {parent}")),
        "{joins}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_70_the_report_counts_all_and_names_ten_but_no_paused_schedule_or_consumer_without_a_gap() {
    let database = Database::new();
    let store = open(&database).await;
    for number in 0..12 {
        let name = format!("s{number:02}");
        store.schedule(&name, "@every 1m", "q", "{}").await.unwrap();
    }
    assert!(store.pause_schedule("s00").await.unwrap());

    // Each stream loses its first two events.
    for (name, events, consumer, offset) in [
        ("orders", 4, "behind", 1),
        ("mails", 4, "at the edge", 2),
        ("emptied", 2, "at the end", 2),
    ] {
        let stream = store.stream(name).unwrap();
        stream.publish_batch(vec!["x"; events]).await.unwrap();
        stream.save_offset(consumer, offset).await.unwrap();
        assert_eq!(stream.trim_to(2).await.unwrap(), 2);
    }
    store.close().await;

    let report = SCHEMA.upgrade_report.unwrap().replace("{schema}", "esker");
    let mut lines = texts(&database, &report).await;
    lines.sort();
    let [consumers, schedules] = &lines[..] else {
        panic!("{lines:?}")
    };
    assert!(
        consumers.starts_with("1 consumers") && consumers.ends_with(": behind of orders"),
        "{consumers}"
    );
    assert!(schedules.starts_with("11 schedules"), "{schedules}");
    let named = (0..12).filter(|number| schedules.contains(&format!("s{number:02}")));
    assert!(named.eq(1..=10), "{schedules}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cd_06_an_upgrade_ends_the_declarations_that_older_programs_have_left_behind() {
    let database = Database::new();
    let client = tables_of_version(&database, 19).await;
    let owners = r#""owners": {
    "concurrency": {"apps": ["shop"], "value": 2}, "rate": {"apps": ["shop"], "value": {"jobs": 5, "seconds": 1}},
    "fair": {"apps": ["shop"], "value": true}, "keep_done": {"apps": ["shop"], "value": 60},
    "keep_dead": {"apps": ["shop"], "value": 60}
}, "overridden": {"concurrency": {"apps": ["shop"], "value": 9}}"#;
    let rows = format!(
        r#"INSERT INTO esker.queue_settings VALUES
            ('same', false, 2, 5, 1, true, true, 0, 0, 0, '{{"keep_done_s": 60, "keep_dead_s": 60, {owners}}}'),
            ('changed', false, 3, 5, 2, false, true, 0, 0, 0, '{{"keep_done_s": 61, {owners}}}'),
            ('plain', false, 3, 5, 2, false, true, 0, 0, 0, '{{"owners": null}}')"#
    );
    client.batch_execute(&rows).await.unwrap();

    open(&database).await.close().await;
    let names = "SELECT coalesce(string_agg(name, ' ' ORDER BY name COLLATE \"C\"), '') \
        FROM esker.queue_settings, jsonb_object_keys(options::jsonb -> $2::text) name WHERE queue = $1";
    for (queue, member, expected) in [
        ("same", "owners", "concurrency fair keep_dead keep_done rate"),
        ("same", "overridden", ""),
        ("changed", "owners", ""),
        ("changed", "overridden", "concurrency"),
    ] {
        let found: String = client.query_one(names, &[&queue, &member]).await.unwrap().get(0);
        assert_eq!(found, expected, "{member} of {queue}");
    }
}
