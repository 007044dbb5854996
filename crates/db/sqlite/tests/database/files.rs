//! The files of a store: their removal while it is open, copies of them, and their permissions.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use esker_db_sqlite::{Database, Error, Options, Outcome, Synchronous, rusqlite::Connection};
use esker_testing::poll_while;

use crate::support::{Fixture, NOTES, note, notes, write_note};

const HOUR: Duration = Duration::from_hours(1);

/// A store whose log is not copied to the database file before its close.
fn busy() -> Fixture {
    Fixture::with(Options {
        idle_checkpoint: HOUR,
        ..Options::default()
    })
}

fn beside(fx: &Fixture, suffix: &str) -> PathBuf {
    fx.folder.path().join(format!("notes.db{suffix}"))
}

/// Copies the database file alone. Another process does it, because closing a descriptor of the file in this one would drop
/// SQLite's locks.
fn copy(fx: &Fixture, name: &str) -> PathBuf {
    let to = fx.folder.path().join(name);
    let copied = Command::new("cp").arg(fx.path()).arg(&to).status().unwrap();
    assert!(copied.success());
    to
}

fn open(path: &Path) -> Result<Database, Error> {
    Database::open(path, Options::default(), &[NOTES])
}

#[tokio::test]
async fn db_01_after_a_file_is_removed_nothing_is_written_and_earlier_commits_are_saved() {
    for removed in [&["-wal"][..], &["-shm"], &["-wal", "-shm"]] {
        let fx = busy();
        write_note(&fx.db, 1).await.unwrap();
        for suffix in removed {
            fs::remove_file(beside(&fx, suffix)).unwrap();
        }
        for n in 2..4 {
            let refused = write_note(&fx.db, n).await.unwrap_err();
            assert!(matches!(refused, Error::Replaced(_)), "{removed:?}: {refused:?}");
            assert_eq!(refused.outcome(), Outcome::Aborted);
        }
        assert!(fx.db.is_closed());
        fx.db.close().await;
        assert_eq!(fx.notes(), [1], "{removed:?}");
        open(&fx.path()).unwrap().close().await;
    }
}

#[tokio::test]
async fn db_01_a_commit_is_not_confirmed_if_its_log_is_removed_before_the_flush() {
    for synchronous in [Synchronous::Full, Synchronous::Normal] {
        let fx = Fixture::with(Options {
            synchronous,
            idle_checkpoint: HOUR,
            ..Options::default()
        });
        let log = beside(&fx, "-wal");
        let unconfirmed = fx.db.write(move |tx| {
            note(tx, 1)?;
            tx.after_commit(move || fs::remove_file(log).unwrap());
            Ok::<_, Error>(())
        });
        let unconfirmed = unconfirmed.await.unwrap_err();
        assert_eq!(unconfirmed.outcome(), Outcome::Unknown, "{unconfirmed}");
        assert!(write_note(&fx.db, 2).await.is_err());
        fx.db.close().await;
        assert_eq!(fx.notes(), [1]);
    }
}

#[tokio::test]
async fn db_01_an_idle_store_saves_a_removed_log_before_it_is_closed() {
    let fx = Fixture::with(Options {
        idle_checkpoint: Duration::from_millis(1),
        ..Options::default()
    });
    let log = beside(&fx, "-wal");
    let unconfirmed = fx.db.write(move |tx| {
        note(tx, 1)?;
        tx.after_commit(move || fs::remove_file(log).unwrap());
        Ok::<_, Error>(())
    });
    unconfirmed.await.unwrap_err();
    poll_while!(notes(&copy(&fx, "copy.db")).is_empty());
}

#[tokio::test]
async fn db_01_a_log_that_another_process_began_is_left_alone() {
    let fx = busy();
    write_note(&fx.db, 1).await.unwrap();
    fs::remove_file(beside(&fx, "-wal")).unwrap();
    fs::write(beside(&fx, "-wal"), "of another process").unwrap();
    let before = fs::metadata(fx.path()).unwrap().modified().unwrap();
    assert!(matches!(write_note(&fx.db, 2).await, Err(Error::Replaced(_))));
    fx.db.close().await;
    assert_eq!(fs::read(beside(&fx, "-wal")).unwrap(), b"of another process");
    assert_eq!(fs::metadata(fx.path()).unwrap().modified().unwrap(), before);
}

#[tokio::test]
async fn db_62_a_copy_without_the_log_is_refused_unless_its_loss_is_accepted() {
    let fx = busy();
    write_note(&fx.db, 1).await.unwrap();
    let path = copy(&fx, "copy.db");
    for _ in 0..2 {
        let refused = open(&path).unwrap_err();
        assert!(matches!(refused, Error::MissingLog(_)), "{refused:?}");
    }
    let accepting = Options {
        accept_missing_log: true,
        ..Options::default()
    };
    let accepted = Database::open(&path, accepting, &[NOTES]).unwrap();
    write_note(&accepted, 2).await.unwrap();
    accepted.close().await;
    let again = open(&path).unwrap();
    write_note(&again, 3).await.unwrap();
    again.close().await;
    assert_eq!(notes(&path), [2, 3]);
    assert_intact(&path);

    // The copy counts as restored, so its counters have jumped.
    let has_jumped = |path: &Path| -> bool {
        let conn = Connection::open(path).unwrap();
        conn.query_one("SELECT jumped_to > 0 FROM esker_history", [], |row| row.get(0))
            .unwrap()
    };
    assert!(has_jumped(&path) && !has_jumped(&fx.path()));
}

#[tokio::test]
async fn db_02_a_copy_of_an_idle_or_closed_store_is_complete() {
    let fx = Fixture::with(Options {
        idle_checkpoint: Duration::from_millis(1),
        ..Options::default()
    });
    write_note(&fx.db, 1).await.unwrap();
    // An open refuses the copy as long as the file lacks the commit.
    let copied = loop {
        match open(&copy(&fx, "idle.db")) {
            Err(Error::MissingLog(_)) => {}
            opened => break opened.unwrap(),
        }
    };
    copied.close().await;
    assert_eq!(notes(copied.path()), [1]);

    write_note(&fx.db, 2).await.unwrap();
    fx.db.close().await;
    let closed = copy(&fx, "closed.db");
    open(&closed).unwrap().close().await;
    assert_eq!(notes(&closed), [1, 2]);
}

#[tokio::test]
async fn db_61_a_failed_commit_leaves_no_mark() {
    let fx = busy();
    let failed = fx.db.write(|tx| {
        tx.connection().execute("INSERT INTO child VALUES (1)", [])?;
        Ok::<_, Error>(())
    });
    assert!(failed.await.is_err(), "the child has no parent");
    open(&copy(&fx, "copy.db")).unwrap().close().await;

    write_note(&fx.db, 1).await.unwrap();
    assert!(matches!(open(&copy(&fx, "later.db")), Err(Error::MissingLog(_))));
}

#[tokio::test]
async fn db_02_other_programs_may_close_or_copy_the_store() {
    let fx = busy();
    write_note(&fx.db, 1).await.unwrap();
    let copy = fx.folder.path().join("copy.db");
    let other = Connection::open(fx.path()).unwrap();
    other.execute("VACUUM INTO ?1", [copy.to_str().unwrap()]).unwrap();
    open(&copy).unwrap().close().await;
    assert_eq!(notes(&copy), [1]);

    // The other program closes the file last, and so copies and removes the log.
    write_note(&fx.db, 2).await.unwrap();
    fx.db.close().await;
    other.execute("INSERT INTO note (n) VALUES (3)", []).unwrap();
    other.close().unwrap();
    assert!(!beside(&fx, "-wal").exists());
    open(&fx.path()).unwrap().close().await;
    assert_eq!(fx.notes(), [1, 2, 3]);
}

#[tokio::test]
async fn db_63_the_mark_does_not_disturb_sqlite() {
    let fx = Fixture::with(Options {
        idle_checkpoint: HOUR,
        wal_limit: 16 * 4096,
        ..Options::default()
    });
    // The file grows and the log is restarted several times.
    for n in 1..300 {
        let written = fx.db.write(move |tx| {
            let insert = "INSERT INTO note VALUES (?1, zeroblob(2000))";
            tx.connection().prepare_cached(insert)?.execute([n])?;
            Ok::<_, Error>(())
        });
        written.await.unwrap();
        // The writer has ended the checkpoint when it begins this.
        fx.db.write(|_| Ok::<_, Error>(())).await.unwrap();
        assert_eq!(
            fs::metadata(fx.path()).unwrap().len() % 4096,
            513 * u64::from(fx.db.stats().wal_pages > 0)
        );
        if n % 50 == 0 {
            assert_intact(&fx.path());
        }
    }
    fx.db.close().await;
    assert_eq!(fs::metadata(fx.path()).unwrap().len() % 4096, 0);
    assert_intact(&fx.path());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn db_63_the_mark_damages_no_page_that_another_handle_copies() {
    let options = || Options {
        idle_checkpoint: Duration::from_nanos(1),
        ..Options::default()
    };
    let fx = Fixture::with(options());
    let other = Database::open(&fx.path(), options(), &[NOTES]).unwrap();
    // Each write adds pages to the file, and each handle copies the log as soon as it can.
    let fill = async |db: Database, from: i64| {
        for n in from..from + 1000 {
            write_page(&db, n).await.unwrap();
        }
    };
    tokio::join!(fill(fx.db.clone(), 0), fill(other.clone(), 1000));
    other.close().await;
    fx.db.close().await;
    assert_intact(&fx.path());
    assert_eq!(fx.notes(), (0..2000).collect::<Vec<_>>());
}

fn assert_intact(path: &Path) {
    let conn = Connection::open(path).unwrap();
    let check: String = conn
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .unwrap();
    assert_eq!(check, "ok");
}

#[tokio::test]
async fn db_04_a_new_store_is_readable_by_its_owner_alone() {
    let fx = busy();
    write_note(&fx.db, 1).await.unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for suffix in ["", "-wal", "-shm"] {
        assert_eq!(mode(&beside(&fx, suffix)), 0o600, "{suffix}");
    }
    fx.db.close().await;
    // An existing file keeps its permissions.
    fs::set_permissions(fx.path(), fs::Permissions::from_mode(0o640)).unwrap();
    let db = open(&fx.path()).unwrap();
    assert_eq!(mode(&fx.path()), 0o640);
    assert_eq!(mode(&beside(&fx, "-wal")), 0o640);
    db.close().await;
}

#[tokio::test]
async fn db_05_a_store_on_a_full_disk_can_delete_and_reuse_its_space() {
    let fx = Fixture::new();
    for n in 0..100 {
        write_page(&fx.db, n).await.unwrap();
    }
    fx.db.close().await;
    // No disk has this much free space.
    let options = Options {
        disk_reserve: Some(u64::MAX),
        ..Options::default()
    };
    let db = Database::open(&fx.path(), options, &[NOTES]).unwrap();
    assert!(matches!(db.check_writable().await, Err(Error::DiskFull)));
    let mut n = 100;
    let full = loop {
        match write_page(&db, n).await {
            Ok(()) => n += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(full, Error::DiskFull), "{full:?}");
    assert!(n < 500, "the file grew by {n} pages");
    let deleted =
        db.write(|tx| Ok::<_, Error>(tx.connection().execute("DELETE FROM note WHERE n < 50", [])?));
    assert_eq!(deleted.await.unwrap(), 50);
    for n in 0..40 {
        write_page(&db, n).await.unwrap();
    }
    db.close().await;
    assert_intact(&fx.path());
}

async fn write_page(db: &Database, n: i64) -> Result<(), Error> {
    db.write(move |tx| {
        let insert = "INSERT INTO note VALUES (?1, zeroblob(3500))";
        tx.connection().prepare_cached(insert)?.execute([n])?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn db_05_a_store_is_writable_again_when_a_write_succeeds() {
    let fx = Fixture::with(Options {
        max_pages: Some(64),
        ..Options::default()
    });
    fx.db.check_writable().await.unwrap();
    assert_eq!(fx.db.stats().writes, 0);
    let too_large = fx.db.write(|tx| {
        tx.connection()
            .execute("INSERT INTO note VALUES (1, zeroblob(1000000))", [])?;
        Ok::<_, Error>(())
    });
    assert!(matches!(too_large.await, Err(Error::DiskFull)));
    // A small write is tried, once.
    for _ in 0..2 {
        fx.db.check_writable().await.unwrap();
        assert_eq!(fx.db.stats().writes, 2);
    }
    fx.db.close().await;
    assert!(matches!(fx.db.check_writable().await, Err(Error::Closed)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn db_06_a_backup_is_one_snapshot_of_a_store_in_use() {
    let fx = busy();
    for n in 0..500 {
        write_page(&fx.db, n).await.unwrap();
    }
    let to = fx.folder.path().join("backup.db");
    let db = fx.db.clone();
    let (began, begins) = std::sync::mpsc::channel();
    let (go_on, wait) = std::sync::mpsc::channel::<()>();
    let backup = {
        let to = to.clone();
        tokio::spawn(async move {
            let progress = move |part| {
                // Only the first step waits.
                began.send(part).is_ok() && wait.recv().is_err()
            };
            db.back_up(&to, progress).await
        })
    };
    tokio::task::block_in_place(|| begins.recv().unwrap());
    for n in 500..600 {
        write_page(&fx.db, n).await.unwrap();
    }
    let deleted = fx
        .db
        .write(|tx| Ok::<_, Error>(tx.connection().execute("DELETE FROM note WHERE n < 400", [])?));
    deleted.await.unwrap();
    assert!(!to.exists(), "an unfinished copy has the final name");
    drop(go_on);
    assert!(backup.await.unwrap().unwrap());
    assert_eq!(notes(&to), (0..500).collect::<Vec<_>>());
    assert_eq!(fs::metadata(&to).unwrap().permissions().mode() & 0o777, 0o600);
    open(&to).unwrap().close().await;
    assert!(matches!(
        fx.db.back_up(&to, |_| true).await,
        Err(Error::Exists(_))
    ));
}

#[tokio::test]
async fn db_06_a_stopped_or_failed_backup_leaves_nothing() {
    let fx = busy();
    for n in 0..10 {
        write_page(&fx.db, n).await.unwrap();
    }
    let folder = fx.folder.path().join("backups");
    fs::create_dir(&folder).unwrap();
    let to = folder.join("backup.db");
    let missing = folder.join("none/backup.db");
    assert!(matches!(
        fx.db.back_up(&missing, |_| true).await,
        Err(Error::NoFolder(_))
    ));
    // Something takes the name meanwhile.
    let taken = to.clone();
    let taking = move |_| fs::write(&taken, "other").is_ok();
    assert!(matches!(fx.db.back_up(&to, taking).await, Err(Error::Exists(_))));
    assert_eq!(fs::read(&to).unwrap(), b"other");
    fs::remove_file(&to).unwrap();
    assert!(!fx.db.back_up(&to, |_| false).await.unwrap());
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
}

#[tokio::test]
async fn db_07_a_store_can_be_opened_for_reading_only() {
    let reading = || Options {
        read_only: true,
        ..Options::default()
    };
    let fx = busy();
    assert!(Database::open(&fx.folder.path().join("none.db"), reading(), &[]).is_err());
    assert!(!fx.folder.path().join("none.db").exists());
    write_note(&fx.db, 1).await.unwrap();
    let count = async |db: &Database| {
        let read = db.read(crate::support::MINUTE, |snapshot| {
            let count = "SELECT count(*) FROM note";
            Ok::<_, Error>(
                snapshot
                    .connection()
                    .query_row(count, [], |row| row.get::<_, i64>(0))?,
            )
        });
        read.await.unwrap()
    };
    // Beside another process, after its end, and without its log.
    let copied = copy(&fx, "copy.db");
    for (path, notes) in [(fx.path(), 1), (fx.path(), 1), (copied, 0)] {
        let before = fs::metadata(&path).unwrap().modified().unwrap();
        let db = Database::open(&path, reading(), &[NOTES]).unwrap();
        assert_eq!(count(&db).await, notes, "{}", path.display());
        assert!(matches!(write_note(&db, 2).await, Err(Error::ReadOnly)));
        db.close().await;
        assert_eq!(fs::metadata(&path).unwrap().modified().unwrap(), before);
        fx.db.close().await;
    }
    assert!(!beside(&fx, "-wal").exists());

    let more = esker_db_sqlite::Schema {
        component: "more",
        ..NOTES
    };
    let missing = Database::open(&fx.path(), reading(), &[more]).unwrap_err();
    assert!(matches!(missing, Error::NoTables("more")), "{missing:?}");
    let newer = esker_db_sqlite::Schema {
        upgrades: &["CREATE TABLE b (x)"],
        ..NOTES
    };
    let old = Database::open(&fx.path(), reading(), &[newer]).unwrap_err();
    assert!(
        matches!(
            old,
            Error::OldTables {
                found: 1,
                known: 2,
                ..
            }
        ),
        "{old:?}"
    );
}

#[tokio::test]
async fn db_60_a_backup_refuses_the_log_of_the_file_that_it_replaces() {
    let fx = busy();
    write_note(&fx.db, 1).await.unwrap();
    let backup = fx.folder.path().join("backup.db");
    assert!(fx.db.back_up(&backup, |_| true).await.unwrap());
    write_note(&fx.db, 2).await.unwrap();
    // A crash has left the log.
    let restored = beside(&fx, ".restored");
    fs::copy(beside(&fx, "-wal"), beside(&fx, ".restored-wal")).unwrap();
    fs::copy(&backup, &restored).unwrap();
    let before = fs::read(&restored).unwrap();
    for read_only in [false, true] {
        let options = Options {
            read_only,
            ..Options::default()
        };
        let refused = Database::open(&restored, options, &[NOTES]).unwrap_err();
        assert!(matches!(refused, Error::ForeignLog(_)), "{refused:?}");
    }
    assert_eq!(fs::read(&restored).unwrap(), before, "nothing was changed");
    fs::remove_file(beside(&fx, ".restored-wal")).unwrap();
    let db = open(&restored).unwrap();
    write_note(&db, 3).await.unwrap();
    // Its own log is accepted from then on.
    open(&restored).unwrap().close().await;
    db.close().await;
    assert_intact(&restored);
    assert_eq!(notes(&restored), [1, 3]);
}

#[tokio::test]
async fn db_09_a_damaged_store_is_not_writable() {
    let fx = busy();
    for n in 0..200 {
        write_page(&fx.db, n).await.unwrap();
    }
    fx.db.close().await;
    // The last pages hold notes.
    let mut bytes = fs::read(fx.path()).unwrap();
    let length = bytes.len();
    bytes[length - 40 * 4096..].fill(0xff);
    fs::write(fx.path(), bytes).unwrap();
    let db = open(&fx.path()).unwrap();
    db.check_writable().await.unwrap();
    let change = db.write(|tx| Ok::<_, Error>(tx.connection().execute("UPDATE note SET n = n + 1000", [])?));
    let damage = change.await.unwrap_err();
    assert!(damage.to_string().contains("malformed"), "{damage}");
    assert!(matches!(db.check_writable().await, Err(Error::Damaged(_))));
}
