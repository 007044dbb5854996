//! A long read in another process does not delay writes, and a warning names it. The test is alone in its file, because the
//! writer's thread logs to the only subscriber of the process.
#![cfg(target_os = "linux")]
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "the names of tests document them, and tests fail by panicking"
)]

mod processes {
    use std::{
        path::Path,
        thread::yield_now,
        time::{Duration, Instant},
    };

    use esker_db_sqlite::{Database, Error, Options, Schema, rusqlite::Connection};
    use esker_testing::{
        log::Log,
        processes::{Process, child, report, until_finished},
    };

    const TEST: &str = "db_03_a_long_read_of_another_process_delays_no_write_and_is_named";
    const NOTES: Schema = Schema::new(
        "notes",
        "CREATE TABLE note (n INTEGER PRIMARY KEY, body BLOB) STRICT",
    );
    /// The limit of the log, in pages.
    const LIMIT: u64 = 64;

    fn open_with_small_log(path: &Path) -> Database {
        let options = Options {
            wal_limit: LIMIT * 4096,
            idle_checkpoint: Duration::from_hours(1),
            ..Options::default()
        };
        Database::open(path, options, &[NOTES]).unwrap()
    }

    fn read_until_finished(file: &str) {
        let conn = Connection::open(Path::new(file)).unwrap();
        conn.execute_batch("BEGIN").unwrap();
        let count: i64 = conn
            .query_row("SELECT count(*) FROM note", [], |row| row.get(0))
            .unwrap();
        report("reads", count);
        until_finished();
    }

    #[tokio::test]
    async fn db_03_background_work_can_ask_for_one_early_checkpoint() {
        let folder = tempfile::tempdir().unwrap();
        let options = Options {
            idle_checkpoint: Duration::from_hours(1),
            ..Options::default()
        };
        let db = Database::open(&folder.path().join("notes.db"), options, &[NOTES]).unwrap();
        db.checkpoint_early();
        for _ in 0..12 {
            let insert = "INSERT INTO note (body) VALUES (zeroblob(1000000))";
            db.write(|tx| Ok::<_, Error>(tx.connection().execute(insert, [])?))
                .await
                .unwrap();
        }
        assert_eq!(db.stats().checkpoints, 1);
    }

    #[tokio::test]
    async fn db_03_a_bulk_load_has_a_long_log_only_while_it_is_alone() {
        if let Some((file, _)) = child() {
            let _open = Database::open(Path::new(&file), Options::default(), &[NOTES]).unwrap();
            report("open", 1);
            return until_finished();
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes.db");
        let db = open_with_small_log(&path);
        let insert = "INSERT INTO note (body) VALUES (zeroblob(?1))";
        let checkpoints_after = async |bytes: u32| {
            db.write(move |tx| Ok::<_, Error>(tx.connection().execute(insert, [bytes])?))
                .await
                .unwrap();
            // The checkpoint comes after the answer, but before the next write.
            db.write(|_| Ok::<_, Error>(())).await.unwrap();
            db.stats().checkpoints
        };
        db.checkpoint_late();
        assert_eq!(checkpoints_after(16_000_000).await, 1);
        assert_eq!(checkpoints_after(800_000).await, 1);
        assert_eq!(checkpoints_after(300_000).await, 2);

        let mut other = Process::start(
            "db_03_a_bulk_load_has_a_long_log_only_while_it_is_alone",
            &path,
            0,
        );
        let mut reports = other.reports("open");
        assert_eq!(reports.next(), Some(1));
        assert_eq!(checkpoints_after(300_000).await, 3);
        other.finish();
        assert_eq!(checkpoints_after(300_000).await, 3);

        // The system does not show every process, but its commits do.
        Connection::open(&path).unwrap().execute(insert, [1]).unwrap();
        assert_eq!(checkpoints_after(1).await, 4);
    }

    #[tokio::test]
    async fn db_03_a_long_log_is_copied_while_the_writer_is_busy() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes.db");
        let db = open_with_small_log(&path);
        let insert = async |bytes: u32| {
            let insert = "INSERT INTO note (body) VALUES (zeroblob(?1))";
            db.write(move |tx| Ok::<_, Error>(tx.connection().execute(insert, [bytes])?))
                .await
                .unwrap();
        };
        db.checkpoint_late();
        insert(16_000_000).await;
        insert(930_000).await;
        let size = |file: &Path| file.metadata().unwrap().len();
        let file = path.clone();
        let hold_until_copied = db.write(move |_| {
            let began = Instant::now();
            while size(&file) < 16_930_000 {
                assert!(began.elapsed() < Duration::from_mins(1), "nothing copies the log");
                yield_now();
            }
            Ok::<_, Error>(())
        });
        hold_until_copied.await.unwrap();

        // The log begins anew, and the file is marked as incomplete again (DB-63).
        esker_testing::poll_while!(db.stats().checkpoints < 2, insert(1).await);
        insert(1).await;
        assert!(db.stats().wal_pages < LIMIT);
        assert_eq!(size(&path) % 4096, 513);
    }

    #[tokio::test]
    async fn db_03_a_long_read_of_another_process_delays_no_write_and_is_named() {
        if let Some((file, _)) = child() {
            return read_until_finished(&file);
        }
        let log = Log::collect();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes.db");
        let db = open_with_small_log(&path);
        let write = async || {
            let written = db.write(|tx| {
                let insert = "INSERT INTO note (body) VALUES (zeroblob(3000))";
                Ok::<_, Error>(tx.connection().prepare_cached(insert)?.execute([])?)
            });
            written.await.unwrap();
        };
        write().await;
        let mut reader = Process::start(TEST, &path, 0);
        let id = reader.id();
        // Kept, because the child also writes at its end.
        let mut reads = reader.reports("reads");
        assert_eq!(reads.next(), Some(1));
        esker_testing::poll_while!(db.stats().wal_pages < 20 * LIMIT, write().await);
        let stats = db.stats();
        assert_eq!(stats.checkpoints, 0);
        // An attempt for each eighth of the limit would be one for each few commits.
        assert!(stats.checkpoints_held_up < 15, "{stats:?}");
        let text = log.text();
        assert!(text.contains(&format!("because process {id} (")), "{text}");

        reader.finish();
        esker_testing::poll_while!(db.stats().checkpoints == 0, write().await);
        db.close().await;
    }
}
