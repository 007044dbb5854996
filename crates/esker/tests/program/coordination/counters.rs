//! `check` finds and repairs counters that lag behind their tables (DB-33).

use esker_coord::sqlite::rusqlite::Connection;
use esker_testing::postgres::Database;

use crate::support::{Folder, lines, note, words};

#[test]
fn db_33_check_finds_and_repairs_a_lagging_counter_with_and_without_events() {
    for has_events in [false, true] {
        let folder = Folder::new();
        if has_events {
            folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));
            folder.ok(&["import", "in.jsonl"]);
        }
        for _ in 0..2 {
            folder.ok(&["queue", "enqueue", "q", "x"]);
        }
        folder.ok(&["check"]);

        let file = Connection::open(folder.path("esker.db")).unwrap();
        file.execute("UPDATE esker_job_ids SET last_id = 1", []).unwrap();
        drop(file);
        let checked = folder.run(&["check"]);
        let report = format!("{checked:?}");
        assert_ne!(checked.code, Some(0), "{report}");
        assert!(report.contains("job ids is at 1, but 2 is in use"), "{report}");

        folder.ok(&["check", "--repair"]);
        folder.ok(&["check"]);
        assert_eq!(folder.ok(&["queue", "enqueue", "q", "x"]).trim(), "3");
    }
}

/// Gives the configured store two jobs and an event in a stream, and optionally a Nostr event.
fn use_counters(folder: &Folder, has_events: bool) {
    if has_events {
        folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));
        folder.ok(&["import", "in.jsonl"]);
    }
    folder.ok(&["queue", "enqueue", "q", "x"]);
    folder.ok(&["queue", "enqueue", "q", "x"]);
    folder.ok(&["stream", "publish", "s", "x"]);
}

/// Asserts that `check` reports these counters and no others, and that only `--repair` moves them.
fn assert_repairs_counters(folder: &Folder, counters: &[&str]) {
    for (command, code, is_mended) in [("check", 1, false), ("check --repair", 0, true)] {
        let checked = folder.run(&words(&format!("{command} --json")));
        assert_eq!(checked.code, Some(code), "{checked:?}");

        let report: serde_json::Value = serde_json::from_str(&checked.stdout).unwrap();
        let findings = report["findings"].as_array().unwrap();
        assert_eq!(findings.len(), counters.len(), "{report}");
        for (finding, counter) in findings.iter().zip(counters) {
            assert!(finding["problem"].as_str().unwrap().contains(counter), "{report}");
            assert_eq!(finding["mended"], is_mended, "{report}");
        }
        if !is_mended {
            assert!(
                folder
                    .run(&["check"])
                    .stdout
                    .contains("run `esker check --repair`")
            );
        }
    }

    folder.ok(&["check"]);
    assert_eq!(folder.ok(&["stream", "publish", "s", "x"]).trim(), "2");
}

#[test]
fn db_33_check_reports_every_lagging_counter_and_only_repair_moves_them() {
    for has_events in [false, true] {
        let folder = Folder::new();
        use_counters(&folder, has_events);

        let damage =
            "UPDATE esker_job_ids SET last_id = 1; UPDATE esker_streams SET last_offset = 0 WHERE name = 's'";
        Connection::open(folder.path("esker.db"))
            .unwrap()
            .execute_batch(damage)
            .unwrap();

        assert_repairs_counters(&folder, &["job ids", "offsets in the stream"]);
    }
}

#[test]
fn db_33_check_reports_and_repairs_a_lagging_offset_of_events() {
    let folder = Folder::new();
    use_counters(&folder, true);

    let damage = "UPDATE sqlite_sequence SET seq = 0 WHERE name = 'esker_events'";
    Connection::open(folder.path("esker.db"))
        .unwrap()
        .execute_batch(damage)
        .unwrap();
    // With this file, opening the store would notice that it has gone back, and move the counter before `check` does.
    std::fs::remove_file(folder.path("esker.db-seen")).unwrap();

    assert_repairs_counters(&folder, &["the offset counter is at 0"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_33_check_reports_every_lagging_counter_and_only_repair_moves_them_on_postgres() {
    for has_events in [false, true] {
        let folder = Folder::new();
        let database = Database::new();
        folder.write("esker.toml", format!("store = '{}'", database.url()));
        use_counters(&folder, has_events);

        let damage =
            "SELECT setval('esker.job_id', 1); UPDATE esker.streams SET last_offset = 0 WHERE name = 's'";
        database.client().await.batch_execute(damage).await.unwrap();

        assert_repairs_counters(&folder, &["job ids", "offsets in the stream"]);
    }
}
