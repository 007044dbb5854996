//! Several processes that use one file.

use std::{collections::BTreeSet, fs::File, path::Path, time::Duration};

use esker_db_sqlite::{Database, Error, Options, rusqlite::Connection};
use esker_testing::processes::{Process, child, line_up, report};

use crate::support::{Fixture, NOTES, note, notes};

fn open(folder: &Path) -> Database {
    // The log is small, so that it is often restarted.
    let options = Options {
        wal_limit: 256 * 1024,
        ..Options::default()
    };
    Database::open(&folder.join("notes.db"), options, &[NOTES]).unwrap()
}

#[tokio::test]
async fn cx_09_many_processes_can_open_one_new_file_at_once() {
    if let Some((folder, number)) = child() {
        line_up();
        let db = open(folder.as_ref());
        let number = i64::try_from(number).unwrap();
        db.write(move |tx| note(tx, number)).await.unwrap();
        db.close().await;
        return;
    }
    for _ in 0..3 {
        let folder = tempfile::tempdir().unwrap();
        let test = "cx_09_many_processes_can_open_one_new_file_at_once";
        for process in Process::start_together(test, folder.path(), 8) {
            process.finish();
        }
        assert_eq!(notes(&folder.path().join("notes.db")), (0..8).collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cx_08_a_kill_during_a_commit_loses_no_answered_write() {
    const TEST: &str = "cx_08_a_kill_during_a_commit_loses_no_answered_write";
    if let Some((folder, round)) = child() {
        let db = open(folder.as_ref());
        let round = i64::try_from(round).unwrap();
        let writers = (0..8).map(|writer| {
            let db = db.clone();
            tokio::spawn(async move {
                for n in 0_i64.. {
                    let n = 1 + n * 8 + writer + round * 1_000_000;
                    let pair = move |tx: &mut esker_db_sqlite::Savepoint<'_>| {
                        note(tx, n)?;
                        let body = "INSERT INTO note VALUES (?1, zeroblob(5000))";
                        tx.connection().prepare_cached(body)?.execute([-n])?;
                        Ok::<_, Error>(())
                    };
                    db.write(pair).await.unwrap();
                    report("done", n);
                }
            })
        });
        for writer in writers.collect::<Vec<_>>() {
            writer.await.unwrap();
        }
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notes.db");
    let mut acknowledged = BTreeSet::new();
    for (round, kill_after) in [1, 10, 57, 200, 333, 500].into_iter().enumerate() {
        let mut writer = Process::start(TEST, folder.path(), round);
        let mut seen = 0;
        for n in writer.reports("done") {
            acknowledged.insert(n);
            seen += 1;
            if seen == kill_after {
                writer.kill();
            }
        }
        assert!(seen >= kill_after);

        let db = open(folder.path());
        db.write(|_| Ok::<_, Error>(())).await.unwrap();
        db.close().await;
        let conn = Connection::open(&path).unwrap();
        let check: String = conn
            .query_row("PRAGMA integrity_check", [], |row| row.get(0))
            .unwrap();
        assert_eq!(check, "ok");
        let there: BTreeSet<i64> = notes(&path).into_iter().collect();
        assert!(acknowledged.is_subset(&there));
        assert!(there.iter().all(|n| there.contains(&-n)), "half of a write");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cx_09_two_processes_write_one_file_fairly() {
    const ROWS: i64 = 2000;
    if let Some((folder, number)) = child() {
        let db = open(folder.as_ref());
        line_up();
        let number = i64::try_from(number).unwrap();
        let writers = (0..4).map(|_| {
            let db = db.clone();
            tokio::spawn(async move {
                let mut reached = 0;
                while reached < ROWS {
                    reached = db
                        .write(move |tx| {
                            let insert = "INSERT INTO note (body) VALUES (CAST(?1 AS BLOB)) RETURNING n";
                            Ok::<_, Error>(
                                tx.connection()
                                    .prepare_cached(insert)?
                                    .query_row([number], |row| row.get(0))?,
                            )
                        })
                        .await
                        .unwrap();
                }
            })
        });
        for writer in writers.collect::<Vec<_>>() {
            writer.await.unwrap();
        }
        db.close().await;
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    for process in Process::start_together("cx_09_two_processes_write_one_file_fairly", folder.path(), 2) {
        process.finish();
    }
    let conn = Connection::open(folder.path().join("notes.db")).unwrap();
    for number in ["0", "1"] {
        let share = "SELECT count(*) FROM note WHERE n <= ?1 AND body = CAST(?2 AS BLOB)";
        let share: i64 = conn.query_row(share, (ROWS, number), |row| row.get(0)).unwrap();
        // Each writes about half if both get the processor. A starved one would write next to nothing.
        assert!(share >= ROWS / 20, "process {number} wrote {share} of {ROWS}");
    }
}

/// Tells whether another connection keeps the database locked for writing.
fn is_locked(file: &str) -> bool {
    let conn = Connection::open(file).unwrap();
    conn.busy_timeout(Duration::ZERO).unwrap();
    conn.execute_batch("BEGIN IMMEDIATE").is_err()
}

#[tokio::test]
async fn cj_05_connections_of_the_same_library_in_one_process_keep_each_others_locks() {
    const TEST: &str = "cj_05_connections_of_the_same_library_in_one_process_keep_each_others_locks";
    if let Some((file, _)) = child() {
        return report("locked", i64::from(is_locked(&file)));
    }
    let fx = Fixture::new();
    let locked_for_others = || Process::start(TEST, fx.path(), 0).reports("locked").next() == Some(1);
    let mut held = fx.db.begin().await.unwrap();
    held.run(|tx| note(tx, 1)).await.unwrap();
    // The app's own pool opens, reads and closes the file.
    for _ in 0..3 {
        let own = Connection::open(fx.path()).unwrap();
        assert!(is_locked(fx.path().to_str().unwrap()));
        own.query_row("SELECT count(*) FROM note", [], |_| Ok(()))
            .unwrap();
        own.close().unwrap();
    }
    assert!(locked_for_others());
    // Another library would do this, or a program that copies the file itself.
    drop(File::open(fx.folder.path().join("notes.db-shm")).unwrap());
    assert!(!locked_for_others());
    held.rollback().await.unwrap();
}

#[cfg(all(target_os = "linux", not(esker_portable)))]
#[tokio::test]
async fn db_08_an_open_store_without_writes_is_refused_under_another_name() {
    if let Some((folder, _)) = child() {
        let folder = Path::new(&folder);
        let opened = Database::open(&folder.join("other.db"), Options::default(), &[NOTES]);
        assert!(matches!(opened, Err(Error::OtherName { .. })), "{opened:?}");
        assert!(!folder.join("other.db-wal").exists());
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    open(folder.path()).close().await;
    std::fs::hard_link(folder.path().join("notes.db"), folder.path().join("other.db")).unwrap();

    let db = open(folder.path());
    let test = "db_08_an_open_store_without_writes_is_refused_under_another_name";
    Process::start(test, folder.path(), 0).finish();
    db.close().await;
}
