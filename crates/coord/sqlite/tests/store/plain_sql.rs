//! Jobs and events from other programs, through the views (CJ-04).

use std::time::Duration;

use esker_coord_runtime::{Clock, Job, NewJob, QueueOptions, Start};
use esker_coord_sqlite::{
    Settings,
    rusqlite::{Connection, OptionalExtension, types::Value},
};
use esker_coord_suite::documented;

use crate::support::Fixture;

fn connect(fixture: &Fixture) -> Connection {
    Connection::open(fixture.folder.path().join("coord.db")).unwrap()
}

/// The first value of a statement's answer, as the page shows it.
fn first(conn: &Connection, sql: &str) -> Option<String> {
    let mut statement = conn.prepare(sql).unwrap();
    let value = statement
        .query_row([], |row| row.get::<_, Value>(0))
        .optional()
        .unwrap()?;
    match value {
        Value::Integer(number) => Some(number.to_string()),
        other => panic!("{sql} answers {other:?}"),
    }
}

#[tokio::test]
async fn cj_04_the_documented_statements_work_on_sqlite() {
    let fixture = Fixture::new();
    let conn = connect(&fixture);
    for documented::Statement { sql, answer } in documented::statements("SQLite") {
        match answer {
            Some(answer) => assert_eq!(first(&conn, &sql).as_deref(), Some(answer), "{sql}"),
            None => conn
                .execute_batch(&sql)
                .unwrap_or_else(|error| panic!("{sql}: {error}")),
        }
    }
    let mails = fixture.store.queue("mails", QueueOptions::default()).unwrap();
    let claimed = mails.claim_batch("worker", 10).await.unwrap();
    let to: Vec<&[u8]> = claimed.iter().map(|job| job.job().payload.as_bytes()).collect();
    assert_eq!(
        to,
        [&br#"{"to":"ada@example.com"}"#[..], br#"{"to":"cy@example.com"}"#]
    );
    let webhooks = fixture.store.outbox("webhooks").unwrap();
    assert_eq!(
        webhooks.queue().get_job(3).await.unwrap().unwrap().options,
        QueueOptions::OUTBOX
    );
}

#[tokio::test]
async fn cj_04_what_the_views_refuse_changes_nothing() {
    let fixture = Fixture::new();
    let conn = connect(&fixture);
    let long = format!("'{}'", "é".repeat(101));
    let names = [
        "NULL",
        "''",
        "' '",
        "char(8195)",
        "7",
        "'a' || char(10)",
        "'a' || char(0)",
        "char(159)",
        "'__alkstore_x'",
        &long,
    ];
    let by_name = names.into_iter().flat_map(|name| {
        [
            (
                format!("INSERT INTO esker_enqueue_job (queue, payload) VALUES ({name}, 'x')"),
                "name",
            ),
            (
                format!("INSERT INTO esker_enqueue_delivery (outbox, payload) VALUES ({name}, 'x')"),
                "name",
            ),
            (
                format!("INSERT INTO esker_publish_event (stream, payload) VALUES ({name}, 'x')"),
                "name",
            ),
            (
                format!("INSERT INTO esker_notify_listeners (channel) VALUES ({name})"),
                "name",
            ),
            (
                format!(
                    "INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES ({name}, 'c', 0)"
                ),
                "name",
            ),
        ]
    });
    let others = [
        ("INSERT INTO esker_enqueue_job (queue) VALUES ('q')", "payload"),
        (
            "INSERT INTO esker_enqueue_job (queue, payload, delay) VALUES ('q', 'x', 'soon')",
            "numbers of seconds",
        ),
        (
            "INSERT INTO esker_enqueue_job (queue, payload, max_attempts) VALUES ('q', 'x', 0)",
            "positive",
        ),
        (
            "INSERT INTO esker_enqueue_job (queue, payload, unique_key) VALUES ('q', 'x', ' ')",
            "key",
        ),
        (
            "INSERT INTO esker_enqueue_job (queue, payload, unique_key, on_repeat) VALUES ('q', 'x', 'k', 'never')",
            "on_repeat",
        ),
        (
            "INSERT INTO esker_enqueue_job (queue, payload, serial_key, serial_limit) VALUES ('q', 'x', 'k', 0)",
            "positive",
        ),
        ("INSERT INTO esker_publish_event (stream) VALUES ('s')", "payload"),
        (
            "INSERT INTO esker_publish_event (stream, payload, key) VALUES ('s', 'x', '')",
            "key",
        ),
        (
            "INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES ('s', ' ', 0)",
            "consumer",
        ),
        (
            "INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES ('s', printf('%.65537c', 'c'), 0)",
            "65536 bytes",
        ),
        (
            "INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES ('s', 'c', 1)",
            "beyond the newest",
        ),
    ];
    for (sql, reason) in by_name.chain(others.map(|(sql, reason)| (sql.to_owned(), reason))) {
        let error = conn.execute_batch(&sql).unwrap_err().to_string();
        assert!(error.contains(reason), "{sql}: {error}");
    }
    for table in [
        "esker_queues",
        "esker_jobs",
        "esker_streams",
        "esker_stream_events",
        "esker_consumers",
        "esker_wakes",
    ] {
        assert_eq!(
            fixture.ask(&format!("SELECT count(*) FROM {table}")),
            0,
            "{table}"
        );
    }
}

#[tokio::test]
async fn cj_04_a_row_of_the_view_is_a_job_as_the_store_makes_it() {
    let fixture = Fixture::with(Settings {
        clock: Clock::manual(1000),
        ..Settings::default()
    });
    let conn = connect(&fixture);
    let insert = "INSERT INTO esker_enqueue_job (queue, payload, delay, expires_after, created_at) VALUES (?1, ?2, ?3, ?3, 1000)";
    let name = "é".repeat(100);
    let queue = fixture.store.queue(&name, QueueOptions::default()).unwrap();
    for (payload, delay) in [(vec![0; 1024], 0), (vec![255; 1025], 60), (Vec::new(), i64::MAX)] {
        conn.execute(insert, (&name, &payload, delay)).unwrap();
        let id: i64 = conn
            .query_row("SELECT id FROM esker_newest_job", [], |row| row.get(0))
            .unwrap();
        let theirs = queue.get_job(id).await.unwrap().unwrap();
        let job = NewJob::new(payload)
            .start(Start::After(delay))
            .expires_in(Duration::from_secs(delay.unsigned_abs()));
        let ours = queue.enqueue(job).await.unwrap();
        let ours = queue.get_job(ours).await.unwrap().unwrap();
        assert_eq!(Job { id, ..ours }, theirs);
    }
}

#[tokio::test]
async fn cj_03_a_commit_of_another_program_wakes_workers_and_listeners() {
    let fixture = Fixture::new();
    let mut prices = fixture.store.listen("prices").await.unwrap();
    let mut orders = fixture
        .store
        .stream("orders")
        .unwrap()
        .subscribe("report")
        .await
        .unwrap();
    let conn = connect(&fixture);
    conn.execute_batch(
        "BEGIN; INSERT INTO esker_notify_listeners (channel) VALUES ('prices'); \
        INSERT INTO esker_publish_event (stream, payload) VALUES ('orders', 'x');",
    )
    .unwrap();
    assert!(prices.try_recv().unwrap().is_none());
    conn.execute_batch("COMMIT").unwrap();
    assert!(prices.recv().await.is_some());
    assert_eq!(orders.recv().await.unwrap().unwrap().offset, 1);
}

#[tokio::test]
async fn cj_04_a_job_ends_with_the_transaction_of_another_program() {
    let fixture = Fixture::new();
    let conn = connect(&fixture);
    let run = async |sql: &str| conn.execute_batch(sql).map_err(|error| error.to_string());
    documented::check_ack(&fixture.store, "INSERT INTO esker_ack_job", run).await;
}

#[tokio::test]
async fn cj_22_another_program_saves_steps_and_sends_signals_and_no_step_outlives_its_job() {
    let fixture = Fixture::new();
    let conn = connect(&fixture);
    let [jobs, parts] =
        ["q", "parts"].map(|name| fixture.store.queue(name, QueueOptions::default()).unwrap());
    let ids = jobs.enqueue_batch(["lives", "dies"]).await.unwrap();
    let handler = async |job: &esker_coord_runtime::Attempt| {
        job.spawn("parts", &parts, ["a"]).await?;
        if job.id == ids[1] {
            return Err(esker_coord_runtime::JobError::fail("bad"));
        }
        assert_eq!(job.wait("approval", Duration::MAX).await?, Some(true));
        Ok(())
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().claimed, 2);
    let signal = |value| {
        conn.execute(
            "INSERT INTO esker_signal_job VALUES (?, 'approval', ?, ?)",
            (ids[0], value, 0),
        )
    };
    assert!(signal("yes").unwrap_err().to_string().contains("JSON"));
    signal("true").unwrap();
    assert!(signal("false").unwrap_err().to_string().contains("too late"));
    assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);

    let child = parts.claim_one("w").await.unwrap().unwrap();
    assert!(child.heartbeat(i64::MAX).await.unwrap());
    let save = |token| {
        conn.execute(
            "INSERT INTO esker_save_step VALUES (?, ?, 'packed', '[7]')",
            (child.job().id, token),
        )
    };
    assert!(save(0).is_err() && save(child.token()).is_ok() && save(child.token()).is_err());
    assert_eq!(
        first(
            &conn,
            "SELECT value ->> 0 FROM esker_saved_step WHERE name = 'packed'"
        )
        .as_deref(),
        Some("7")
    );
    conn.execute(
        "INSERT INTO esker_ack_job (id, token) VALUES (?, ?)",
        (child.job().id, child.token()),
    )
    .unwrap();
    assert_eq!(jobs.purge_dead().await.unwrap(), 1);
    // Finished workflows are kept for a day.
    assert_eq!(conn.execute("DELETE FROM esker_done_jobs", []).unwrap(), 2);
    let rows = "SELECT (SELECT count(*) FROM esker_job_steps) + (SELECT count(*) FROM esker_job_children)";
    assert_eq!(first(&conn, rows).as_deref(), Some("0"));
}

#[tokio::test]
async fn cj_04_real_numbers_are_accepted_and_seconds_are_rounded_up() {
    let fixture = Fixture::new();
    let conn = connect(&fixture);
    let enqueue = |column: &str, value: &str| {
        conn.execute_batch(&format!(
            "INSERT INTO esker_enqueue_job (queue, payload, created_at, {column}) \
             VALUES ('jobs', 'x', 1000.0, {value})"
        ))
    };
    let job = async |column, value| {
        enqueue(column, value).unwrap();
        let id = fixture.ask("SELECT id FROM esker_newest_job");
        Job {
            id: 0,
            ..fixture.queue().get_job(id).await.unwrap().unwrap()
        }
    };
    let seconds = "delay run_at expires_after visibility_timeout_s backoff_base_s dead_letter_retention_s";
    for column in seconds.split(' ') {
        for (real, whole) in [("60.0", "60"), ("0.001", "1"), ("1e999", "9223372036854775807")] {
            assert_eq!(
                job(column, real).await,
                job(column, whole).await,
                "{column} {real}"
            );
        }
        for bad in ["'60'", "''", "x'01'"] {
            assert!(
                enqueue(column, bad)
                    .unwrap_err()
                    .to_string()
                    .contains("numbers of seconds")
            );
        }
    }
    assert_eq!(job("delay", "-1.5").await.run_at, 999);
    for column in ["priority", "max_attempts", "serial_limit"] {
        assert_eq!(job(column, "2.0").await, job(column, "2").await, "{column}");
        for bad in ["2.5", "1e19", "'2'"] {
            assert!(
                enqueue(column, bad)
                    .unwrap_err()
                    .to_string()
                    .contains("whole numbers")
            );
        }
    }

    let stream = fixture.store.stream("s").unwrap();
    stream.publish("x").await.unwrap();
    let save = |offset| {
        conn.execute_batch(&format!(
            "INSERT INTO esker_save_offset VALUES ('s', 'c', {offset})"
        ))
    };
    for bad in ["0.5", "'1'", "NULL"] {
        assert!(save(bad).unwrap_err().to_string().contains("whole number"));
    }
    save("1.0").unwrap();
    assert_eq!(stream.get_offset("c").await.unwrap(), 1);
}

#[tokio::test]
async fn cj_04_another_program_gives_jobs_a_tenant_and_repeats_a_signal() {
    let fixture = Fixture::new();
    let (conn, jobs) = (
        connect(&fixture),
        fixture.store.queue("q", QueueOptions::default()).unwrap(),
    );
    let enqueue = |values: &str| {
        let columns = "queue, payload, priority, created_at, attempts_per_step, tenant, tenant_limit";
        conn.execute(
            &format!("INSERT INTO esker_enqueue_job ({columns}) VALUES ('q', 'x', 5, 0, true, {values})"),
            [],
        )
        .map(|_| {
            first(&conn, "SELECT id FROM esker_newest_job")
                .unwrap()
                .parse::<i64>()
                .unwrap()
        })
    };
    let send = |id: i64, value: &str| {
        conn.execute(
            "INSERT INTO esker_send_to_job VALUES (?, 'paid', ?, 0)",
            (id, value),
        )
    };
    for refused in ["'a', NULL", "NULL, 1", "'a', 0", "' ', 1"] {
        assert!(enqueue(refused).is_err(), "{refused}");
    }
    let ids = [enqueue("'a', 1").unwrap(), enqueue("'a', 1").unwrap()];
    assert!(send(ids[0], "1").is_ok() && send(ids[0], "2").is_ok() && send(ids[0], "no JSON").is_err());
    let running = jobs.claim_batch("w", 9).await.unwrap();
    assert_eq!(running.len(), 1);
    assert_eq!((running[0].job().id, running[0].job().priority), (ids[0], 5));
    running[0].release().await.unwrap();
    let handler = async |job: &esker_coord_runtime::Attempt| {
        for number in [1, 2] {
            assert_eq!(job.receive("paid", Duration::from_mins(150)).await?, Some(number));
        }
        Ok(())
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.claimed, report.acked), (2, 1));
    assert!(send(ids[0], "3").is_err());
}
