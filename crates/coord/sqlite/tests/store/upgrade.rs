//! Files of earlier versions: nothing is lost, and the upgraded tables equal new ones.

use std::path::Path;

use esker_coord_runtime::{
    Attempt, Claim, Clock, Job, JobState, LocalName, LockAttempt, LockEngine as _, Name, QueueEngine as _,
    QueueOptions, Store,
};
use esker_coord_sqlite::{Database, Options, SCHEMA, Settings, SqliteEngine, rusqlite::Connection};

const VERSION_1: &str = include_str!("version_1.sql");

/// The time at which the file is opened, in unix seconds. The rows of the file are from the minutes before it.
const NOW: i64 = 1000;

fn old_file(path: &Path) {
    let conn = Connection::open(path).unwrap();
    conn.execute_batch(VERSION_1).unwrap();
}

/// Creates a file with the tables of an older version, and connects to it.
async fn file_of_version(path: &Path, version: usize) -> Connection {
    old_file(path);
    let mut older = SCHEMA;
    older.upgrades = &SCHEMA.upgrades[..version - 1];
    older.views = "";
    Database::open(path, Options::default(), &[older])
        .unwrap()
        .close()
        .await;
    Connection::open(path).unwrap()
}

fn open(path: &Path) -> (SqliteEngine, Store) {
    let settings = Settings {
        clock: Clock::manual(NOW),
        ..Settings::default()
    };
    let engine = SqliteEngine::open(path, settings).unwrap();
    (engine.clone(), Store::new(engine))
}

fn name(name: &str) -> Name {
    Name::new(name).unwrap()
}

/// The first column of each row.
fn texts(conn: &Connection, query: &str) -> Vec<String> {
    let mut query = conn.prepare(query).unwrap();
    let rows = query.query_map([], |row| row.get(0)).unwrap();
    rows.collect::<Result<_, _>>().unwrap()
}

/// The schema without comments, quotes and layout. `ALTER TABLE` quotes new names, and keeps old comments.
fn schema(path: &Path) -> Vec<(String, String, String)> {
    let conn = Connection::open(path).unwrap();
    let mut all = conn
        .prepare("SELECT name, tbl_name, ifnull(sql, '') FROM sqlite_schema ORDER BY name")
        .unwrap();
    let rows = all.query_map([], |row| {
        let sql: String = row.get(2)?;
        let code = sql
            .lines()
            .map(|line| line.split("--").next().unwrap_or_default());
        let sql = code
            .flat_map(str::chars)
            .filter(|c| !c.is_whitespace() && *c != '"');
        Ok((row.get(0)?, row.get(1)?, sql.collect()))
    });
    rows.unwrap().collect::<Result<_, _>>().unwrap()
}

#[tokio::test]
async fn store_k04_upgraded_coordination_tables_equal_new_ones() {
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (folder.path().join("old.db"), folder.path().join("new.db"));
    old_file(&old);
    for path in [&old, &new] {
        let database = Database::open(path, Options::default(), &[SCHEMA]).unwrap();
        database.close().await;
    }
    let (old, new) = (schema(&old), schema(&new));
    assert!(old.iter().any(|(name, ..)| name == "esker_jobs_claimable"));
    assert_eq!(old, new);
}

#[tokio::test]
async fn store_k04_an_upgrade_of_coordination_keeps_jobs() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("old.db");
    old_file(&path);
    let (engine, store) = open(&path);
    let jobs = store.queue("jobs", QueueOptions::default()).unwrap();
    let job = async |id| jobs.get_job(id).await.unwrap().unwrap();

    let pending = job(21).await;
    assert_eq!(
        (pending.state, pending.payload.as_bytes()),
        (JobState::Pending, &b"pending"[..])
    );
    let expected = Job {
        state: JobState::Processing,
        payload: "processing".into(),
        priority: 9,
        run_at: 951,
        attempts: 1,
        options: QueueOptions {
            max_attempts: 3,
            visibility_timeout_s: 60,
            backoff_base_s: 5,
            dead_letter_retention_s: Some(86400),
        },
        worker: Some(LocalName::new("ann").unwrap()),
        claimed_at: Some(990),
        claim_expires_at: Some(1050),
        created_at: 911,
        expires_at: Some(5000),
        boundary: Some(940),
        last_error: Some("once".to_owned()),
        id: 22,
        ..pending
    };
    assert_eq!(job(22).await, expected);
    let expected = Job {
        state: JobState::Dead,
        payload: "dead".into(),
        priority: 1,
        run_at: 800,
        attempts: 3,
        worker: None,
        claimed_at: None,
        claim_expires_at: None,
        created_at: 790,
        expires_at: Some(4000),
        boundary: Some(780),
        last_error: Some("out of paper".to_owned()),
        died_at: Some(850),
        id: 20,
        ..expected
    };
    assert_eq!(job(20).await, expected);

    // Each state is understood: the expired claim and the pending job are ready, and the claims are valid.
    let of = &store.inspect().await.unwrap().queues[0];
    assert_eq!((of.ready, of.running, of.dead), (1, 3, 1));
    let claimed = jobs.claim_batch("worker", 9).await.unwrap();
    let ids: Vec<i64> = claimed.iter().map(|handle| handle.job().id).collect();
    assert_eq!(ids, [21, 24]);
    let claim = |id, worker, token| Claim {
        id,
        worker: LocalName::new(worker).unwrap(),
        token,
    };
    let claims = vec![claim(22, "ann", 77), claim(23, "bob", 78), claim(24, "cid", 79)];
    assert_eq!(
        engine.ack(name("jobs"), claims).await.unwrap(),
        [true, true, false]
    );

    // The large payload is found, and no id is used again.
    let mail = store.queue("mail", QueueOptions::default()).unwrap();
    let claimed = mail.claim_one("worker").await.unwrap().unwrap();
    assert_eq!(
        (claimed.job().id, claimed.job().payload.as_bytes().len()),
        (25, 2000)
    );
    assert_eq!(mail.enqueue("next").await.unwrap(), 31);
    store.close().await;
}

#[tokio::test]
async fn store_k04_an_upgrade_of_coordination_keeps_streams_locks_and_schedules() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("old.db");
    old_file(&path);
    let (engine, store) = open(&path);

    let orders = store.stream("orders").unwrap();
    let events = orders.read_since(0, 9).await.unwrap();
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
        [
            (11, 900, Some("customer 7"), &b"order 11"[..]),
            (12, 901, None, b"order 12")
        ]
    );
    assert_eq!(orders.get_offset("billing").await.unwrap(), 11);
    assert_eq!(orders.publish("order 13").await.unwrap(), 13);
    let invoices = store.stream("invoices").unwrap();
    assert_eq!(invoices.read_since(0, 9).await.unwrap().len(), 1);

    let owner = || LocalName::new("ann").unwrap();
    for (lock, expected) in [("printer", 4), ("door", 10)] {
        match engine.try_lock(name(lock), owner(), 60).await.unwrap() {
            LockAttempt::Held { fence, .. } => assert_eq!(fence, expected, "{lock}"),
            other @ LockAttempt::HeldByOther(_) => panic!("{lock}: {other:?}"),
        }
    }

    let schedules = store.inspect().await.unwrap().schedules;
    assert_eq!(schedules.len(), 1);
    let nightly = &schedules[0];
    assert_eq!(
        (
            nightly.name.as_str(),
            nightly.spec.as_str(),
            nightly.queue.as_str(),
            nightly.next
        ),
        ("nightly", "@every 1d", "jobs", 86400)
    );
    store.close().await;
}

#[tokio::test]
async fn store_k04_an_upgrade_keeps_an_apps_own_rows_that_refer_to_jobs() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("old.db");
    old_file(&path);
    let conn = Connection::open(&path).unwrap();
    conn.execute_batch(
        "CREATE TABLE progress (job INTEGER REFERENCES coord_job (id) ON DELETE CASCADE);
         INSERT INTO progress SELECT id FROM coord_job;
         CREATE INDEX by_worker ON coord_job (worker);",
    )
    .unwrap();
    let count = "SELECT count(*) FROM progress";
    let before: i64 = conn.query_row(count, [], |row| row.get(0)).unwrap();
    drop(conn);
    open(&path).0.database().close().await;
    let conn = Connection::open(&path).unwrap();
    let kept = "SELECT count(*) FROM progress JOIN esker_jobs ON id = job";
    let after: i64 = conn.query_row(kept, [], |row| row.get(0)).unwrap();
    assert!(before > 0 && after == before, "{after} of {before}");
    let index = "SELECT count(*) FROM sqlite_schema WHERE name = 'by_worker' AND tbl_name = 'esker_jobs'";
    let indexes: i64 = conn.query_row(index, [], |row| row.get(0)).unwrap();
    assert_eq!(indexes, 1);
}

#[tokio::test]
async fn cp_15_an_upgrade_notes_the_redrives_that_were_not_replayed_yet() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("old.db");
    let file = file_of_version(&path, 14).await;

    let rows = "DELETE FROM esker_jobs;
        WITH jobs (id, state, attempts, token, last_error) AS (VALUES
            (101, 'pending', 0, NULL, 'redriven'), (102, 'processing', 1, 7, 'redriven and claimed'),
            (103, 'pending', 1, NULL, 'retried'), (104, 'processing', 2, 7, 'retried and claimed'),
            (105, 'pending', 0, NULL, NULL))
        INSERT INTO esker_jobs (id, state, attempts, token, last_error, queue_id, priority, run_at,
                max_attempts, visibility_timeout_s, backoff_base_s, created_at, payload)
            SELECT *, (SELECT id FROM esker_queues WHERE name = 'jobs'), 0, 0, 3, 60, 5, 0, x'' FROM jobs;
        INSERT INTO esker_job_steps (job_id, name, created_at, value, begin_order)
            SELECT id, 'pay (fatal)', 0, CAST('true' AS BLOB), 2 FROM esker_jobs";
    file.execute_batch(rows).unwrap();

    let (_, store) = open(&path);
    let jobs = store.queue("jobs", QueueOptions::default()).unwrap();
    for (id, order) in (101..).zip([Some(3), Some(3), None, None, None]) {
        let steps = jobs.steps(id).await.unwrap();
        let note = steps.iter().find(|step| step.name == "pay (redriven)");
        assert_eq!(note.and_then(|note| note.begin_order), order, "job {id}");
    }
    store.close().await;
}

#[tokio::test]
async fn db_67_an_upgrade_is_refused_while_an_older_worker_is_alive() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("old.db");
    let file = file_of_version(&path, 16).await;
    let register = r#"INSERT INTO esker_workers VALUES
        (1, 0, unixepoch(), '{"name":"worker-4321-ab","host":"web-1"}'), (2, 0, unixepoch() - 91, '{"name":"crashed"}')"#;
    file.execute_batch(register).unwrap();
    let script = esker_db_sqlite::script(&file, &[SCHEMA]).unwrap();
    let upgrade = |path| Database::open(path, Options::default(), &[SCHEMA]);

    let refused = upgrade(&path).unwrap_err().to_string();
    assert!(
        refused.contains("stop these workers") && refused.contains("worker-4321-ab on web-1"),
        "{refused}"
    );
    assert_eq!(refused.matches("the worker ").count(), 1, "{refused}");
    let refused = file
        .execute_batch(&format!("BEGIN; {script}"))
        .unwrap_err()
        .to_string();
    assert!(refused.contains("stop these workers"), "{refused}");
    file.execute_batch("ROLLBACK").unwrap();

    // No worker runs on a backup.
    let backup = folder.path().join("backup.db");
    let whole = Database::open(&path, Options::default(), &[]).unwrap();
    assert!(whole.back_up(&backup, |_| true).await.unwrap());
    whole.close().await;
    upgrade(&backup).unwrap().close().await;

    file.execute_batch("UPDATE esker_workers SET seen_at = seen_at - 91")
        .unwrap();
    file.execute_batch(&format!("BEGIN; {script} ROLLBACK")).unwrap();
    upgrade(&path).unwrap().close().await;
}

#[test]
fn db_67_each_entry_within_90_seconds_of_the_clock_counts() {
    // One statement reads the clock only once. The entries stand in for the registry's table.
    let query = format!(
        "WITH esker_workers (description, seen_at) AS (
            SELECT json_object('name', column1), unixepoch() - column2
            FROM (VALUES ('silent', 90), ('crashed', 91), ('ahead', -90), ('far ahead', -91)))
        {}",
        SCHEMA.workers.unwrap().live
    );
    let workers = texts(&Connection::open_in_memory().unwrap(), &query);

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

#[tokio::test]
async fn db_70_the_report_counts_a_join_with_two_dead_children_once() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new.db");
    let (_, store) = open(&path);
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

    let lines = texts(&Connection::open(&path).unwrap(), SCHEMA.upgrade_report.unwrap());
    let [joins] = &lines[..] else { panic!("{lines:?}") };
    assert!(
        joins.starts_with("1 jobs wait") && joins.ends_with(&format!(": {parent}")),
        "{joins}"
    );
}

#[tokio::test]
async fn db_70_the_report_counts_all_and_names_ten_but_no_paused_schedule_or_consumer_without_a_gap() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new.db");
    let (_, store) = open(&path);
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

    let mut lines = texts(&Connection::open(&path).unwrap(), SCHEMA.upgrade_report.unwrap());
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

#[tokio::test]
async fn cd_06_an_upgrade_ends_the_declarations_that_older_programs_have_left_behind() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("old.db");
    let file = file_of_version(&path, 16).await;
    let owners = r#""owners": {
    "concurrency": {"apps": ["shop"], "value": 2}, "rate": {"apps": ["shop"], "value": {"jobs": 5, "seconds": 1}},
    "fair": {"apps": ["shop"], "value": true}, "keep_done": {"apps": ["shop"], "value": 60},
    "keep_dead": {"apps": ["shop"], "value": 60}
}, "overridden": {"concurrency": {"apps": ["shop"], "value": 9}}"#;
    let same = r#""concurrency": 2, "rate": {"seconds": 1, "jobs": 5}, "fair": true, "keep_done_s": 60, "keep_dead_s": 60"#;
    let changed = r#""concurrency": 3, "rate": {"jobs": 5, "seconds": 2}, "fair": false, "keep_done_s": 61"#;
    for (id, settings) in [(1, same), (2, changed)] {
        let gate = format!(r#"{{"settings": {{{settings}, {owners}}}}}"#);
        file.execute("INSERT INTO esker_queue_settings VALUES (?1, ?2)", (id, gate))
            .unwrap();
    }

    open(&path).1.close().await;
    let names = "SELECT ifnull(group_concat(key, ' '), '') FROM esker_queue_settings, json_each(gate, '$.settings.' || ?2) \
        WHERE queue_id = ?1";
    let names = |id, member| -> String { file.query_one(names, (id, member), |row| row.get(0)).unwrap() };
    assert_eq!(
        [
            names(1, "owners"),
            names(1, "overridden"),
            names(2, "owners"),
            names(2, "overridden")
        ],
        ["concurrency rate fair keep_done keep_dead", "", "", "concurrency"]
    );
}
