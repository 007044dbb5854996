//! Particular pairs of a database file and a log, which the generated ones in `pairing_model.rs` lack.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use esker_db_sqlite::{
    Database, Error, Options,
    rusqlite::{Connection, MAIN_DB},
    with_suffix,
};
use esker_testing::poll_while;

use crate::support::{Fixture, NOTES, notes, write_note};

/// Options with which an idle handle runs no checkpoint.
fn never_idle() -> Options {
    Options {
        idle_checkpoint: Duration::from_hours(1),
        ..Options::default()
    }
}

/// A store with one note, which is only in the log.
async fn busy() -> Fixture {
    let fx = Fixture::with(never_idle());
    write_note(&fx.db, 1).await.unwrap();
    fx
}

fn copy_path(fx: &Fixture) -> PathBuf {
    fx.folder.path().join("copy.db")
}

/// Copies the database file in another process, because closing it in this one would drop SQLite's locks.
fn copy_file(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg(from).arg(to).status().unwrap().success());
}

fn copy_log(from: &Path, to: &Path) {
    fs::copy(with_suffix(from, "-wal"), with_suffix(to, "-wal")).unwrap();
}

/// Copies the files as a crash would leave them.
fn crashed(fx: &Fixture) -> PathBuf {
    copy_file(&fx.path(), &copy_path(fx));
    copy_log(&fx.path(), &copy_path(fx));
    copy_path(fx)
}

fn stamp_of(conn: &Connection) -> String {
    let read = "SELECT component FROM esker_schema WHERE component GLOB 'log stamp *'";
    conn.query_one(read, [], |row| row.get(0)).unwrap()
}

fn is_marked(fx: &Fixture) -> bool {
    fs::metadata(fx.path()).unwrap().len() % 4096 == 513
}

/// Waits for the checkpoint that follows the last write, if one is due.
async fn write_nothing(db: &Database) {
    db.write(|_| Ok::<_, Error>(())).await.unwrap();
}

async fn opens(path: &Path) -> bool {
    match Database::open(path, Options::default(), &[NOTES]) {
        Err(Error::ForeignLog(_)) => false,
        opened => {
            opened.unwrap().close().await;
            true
        }
    }
}

#[tokio::test]
async fn db_60_the_log_of_another_store_is_refused() {
    let fx = busy().await;
    let other = busy().await;
    let copy = crashed(&fx);
    copy_log(&other.path(), &copy);
    assert!(!opens(&copy).await);
}

#[tokio::test]
async fn db_60_the_file_of_a_stopped_store_is_complete_once_its_earlier_log_is_removed() {
    let fx = busy().await;
    let copy = crashed(&fx);
    write_note(&fx.db, 2).await.unwrap();
    fx.db.close().await;
    copy_file(&fx.path(), &copy);
    assert!(!opens(&copy).await);

    fs::remove_file(with_suffix(&copy, "-wal")).unwrap();
    assert!(opens(&copy).await);
    assert_eq!(notes(&copy), [1, 2]);
}

#[tokio::test]
async fn db_60_a_log_without_stamps_is_refused_if_the_file_has_newer_tables() {
    for is_upgraded in [false, true] {
        let fx = busy().await;
        fx.db.close().await;
        let older = Connection::open(fx.path()).unwrap();
        older.execute_batch("CREATE TABLE grows_the_file (x)").unwrap();
        let copy = crashed(&fx);
        if is_upgraded {
            older.execute_batch("ALTER TABLE grows_the_file ADD y").unwrap();
        }
        drop(older);

        copy_file(&fx.path(), &copy);
        assert_eq!(opens(&copy).await, !is_upgraded);
    }
}

#[cfg(all(target_os = "linux", not(esker_portable)))]
#[tokio::test]
async fn db_60_a_copy_by_sqlite_refuses_any_log() {
    let fx = busy().await;
    let copy = copy_path(&fx);
    let app = Connection::open(fx.path()).unwrap();
    app.execute("VACUUM INTO ?1", [copy.to_str().unwrap()]).unwrap();
    copy_log(&fx.path(), &copy);
    assert!(!opens(&copy).await);
}

#[tokio::test]
async fn db_61_an_app_may_restore_a_backup_into_the_open_store() {
    for is_restored_first in [false, true] {
        let fx = busy().await;
        let backup = fx.folder.path().join("backup.db");
        assert!(fx.db.back_up(&backup, |_| true).await.unwrap());
        write_note(&fx.db, 2).await.unwrap();
        fx.db.close().await;

        // The restored stamp is older than the file's.
        let mut app = Connection::open(fx.path()).unwrap();
        let options = Options {
            idle_checkpoint: Duration::from_hours(1),
            ..Options::default()
        };
        let db = Database::open(&fx.path(), options, &[NOTES]).unwrap();
        let reader = Connection::open(fx.path()).unwrap();
        let expected: &[i64] = if is_restored_first {
            reader.execute_batch("BEGIN; SELECT count(*) FROM note").unwrap();
            app.restore(MAIN_DB, &backup, None::<fn(_)>).unwrap();
            write_note(&db, 3).await.unwrap();
            &[1, 3]
        } else {
            write_note(&db, 3).await.unwrap();
            app.restore(MAIN_DB, &backup, None::<fn(_)>).unwrap();
            app.execute_batch("PRAGMA wal_checkpoint").unwrap();
            &[1]
        };

        let copy = crashed(&fx);
        assert!(opens(&copy).await);
        assert_eq!(notes(&copy), expected);
    }
}

#[tokio::test]
async fn db_61_stored_content_cannot_imitate_a_stamp() {
    let fx = busy().await;
    let app = Connection::open(fx.path()).unwrap();
    let imitate =
        "INSERT INTO note SELECT 2, CAST(component AS BLOB) FROM esker_schema WHERE component GLOB 'log *'";
    assert_eq!(app.execute(imitate, []), Ok(1));
    app.execute("INSERT INTO parent VALUES (1)", []).unwrap();
    fx.db.close().await;

    // This is the only commit of a new log, and its page has an earlier stamp's text.
    app.execute("INSERT INTO note (n) VALUES (3)", []).unwrap();
    assert!(opens(&crashed(&fx)).await);
}

#[tokio::test]
async fn db_61_a_stamp_that_a_power_cut_has_torn_refuses_no_log() {
    let fx = busy().await;
    let copy = crashed(&fx);
    let mut file = fs::read(&copy).unwrap();
    let stamp = file.windows(10).position(|text| text == b"log stamp ").unwrap();
    file[stamp + 10..][..8].fill(b'7');
    fs::write(&copy, file).unwrap();
    assert!(opens(&copy).await);
    assert_eq!(notes(&copy), [1]);
}

#[tokio::test]
async fn db_61_a_power_cut_may_keep_the_mark_and_take_its_commit() {
    let fx = busy().await;
    let copy = crashed(&fx);
    let log = with_suffix(&copy, "-wal");
    fs::write(&log, &fs::read(&log).unwrap()[..32]).unwrap();

    // Neither a reader nor a failed open removes the log.
    let reading = Options {
        read_only: true,
        ..Options::default()
    };
    Database::open(&copy, reading, &[NOTES]).unwrap().close().await;
    let broken = esker_db_sqlite::Schema {
        upgrades: &["not SQL"],
        ..NOTES
    };
    let failed = Database::open(&copy, Options::default(), &[broken]);
    assert!(matches!(failed, Err(Error::Migration { .. })));

    for _ in 0..2 {
        assert!(opens(&copy).await);
    }
    assert!(!log.exists());
}

#[tokio::test]
async fn db_63_only_the_first_commit_to_a_log_and_its_checkpoint_write_a_stamp() {
    let fx = busy().await;
    let app = Connection::open(fx.path()).unwrap();
    let stamp = || stamp_of(&app);

    let first = stamp();
    for n in 2..6 {
        write_note(&fx.db, n).await.unwrap();
        app.execute("INSERT INTO note (n) VALUES (?1)", [-n]).unwrap();
    }
    assert_eq!(stamp(), first);
    fx.db.close().await;
    let last = stamp();
    assert_ne!(last, first);

    assert!(opens(&fx.path()).await);
    assert_eq!(stamp(), last);
}

#[tokio::test]
async fn db_31_the_stamp_before_a_checkpoint_causes_no_flush_for_a_write_that_changes_nothing() {
    let fx = Fixture::with(Options {
        wal_limit: 16 * 4096,
        idle_checkpoint: Duration::from_hours(1),
        ..Options::default()
    });
    for n in 0..40 {
        write_note(&fx.db, n).await.unwrap();
        let flushes = fx.db.stats().flushes;
        fx.db.write(|_| Ok::<_, Error>(())).await.unwrap();
        assert_eq!(fx.db.stats().flushes, flushes);
    }
    assert!(fx.db.stats().checkpoints > 0);
}

#[tokio::test]
async fn db_60_a_log_whose_damage_hides_commits_of_the_file_is_refused() {
    const FRAME_BYTES: usize = 24 + 4096;
    let fx = busy().await;
    write_note(&fx.db, 2).await.unwrap();

    // The app keeps the log after the handle's last checkpoint.
    let app = Connection::open(fx.path()).unwrap();
    stamp_of(&app);
    fx.db.close().await;
    let frames: u32 = app
        .query_one("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1))
        .unwrap();
    let last_frame = 32 + (frames as usize - 1) * FRAME_BYTES;
    assert!(opens(&crashed(&fx)).await);

    // The damage is in the frame's salt, in its checksum, or in its page.
    for offset in [8, 16, 20, 24 + 100] {
        let copy = crashed(&fx);
        let log = with_suffix(&copy, "-wal");
        let mut bytes = fs::read(&log).unwrap();
        bytes[last_frame + offset] ^= 1;
        fs::write(&log, bytes).unwrap();
        assert!(!opens(&copy).await, "{offset}");
    }
}

#[tokio::test]
async fn db_63_each_handle_stamps_its_first_commit_that_changes_something() {
    let fx = Fixture::with(never_idle());
    let other = Database::open(&fx.path(), never_idle(), &[NOTES]).unwrap();
    let app = Connection::open(fx.path()).unwrap();
    let mut stamp = stamp_of(&app);

    write_nothing(&fx.db).await;
    assert!(stamp_of(&app) == stamp && !is_marked(&fx));

    for (n, db, is_stamped) in [
        (1, &fx.db, true),
        (2, &other, true),
        (3, &fx.db, false),
        (4, &other, false),
    ] {
        write_note(db, n).await.unwrap();
        let before = std::mem::replace(&mut stamp, stamp_of(&app));
        assert_eq!(stamp != before, is_stamped, "{n}");
        assert!(is_marked(&fx));
    }
}

#[tokio::test]
async fn db_63_a_stamp_precedes_the_checkpoint_of_a_full_log() {
    let fx = Fixture::with(Options {
        wal_limit: 16 * 4096,
        ..never_idle()
    });
    let app = Connection::open(fx.path()).unwrap();
    write_note(&fx.db, 1).await.unwrap();
    let first = stamp_of(&app);

    let fill = "INSERT INTO note VALUES (2, zeroblob(100000))";
    fx.db
        .write(move |tx| Ok::<_, Error>(tx.connection().execute_batch(fill)?))
        .await
        .unwrap();
    write_nothing(&fx.db).await;
    assert_eq!(fx.db.stats().checkpoints, 1);
    assert_ne!(stamp_of(&app), first);
}

#[tokio::test]
async fn db_63_a_stamp_precedes_the_checkpoint_of_a_log_that_an_app_has_filled() {
    let fx = busy().await;
    fx.db.close().await;
    let app = Connection::open(fx.path()).unwrap();
    app.execute_batch("INSERT INTO note VALUES (2, zeroblob(200000))")
        .unwrap();
    let before = stamp_of(&app);

    let options = Options {
        wal_limit: 16 * 4096,
        ..never_idle()
    };
    let db = Database::open(&fx.path(), options, &[NOTES]).unwrap();
    poll_while!(db.stats().checkpoints == 0);
    assert_ne!(stamp_of(&app), before);
}

#[tokio::test]
async fn db_63_the_commits_of_an_app_are_stamped_and_copied_so_that_the_file_can_be_marked() {
    let fx = Fixture::with(never_idle());
    let app = Connection::open(fx.path()).unwrap();
    app.execute_batch("INSERT INTO note (n) VALUES (1)").unwrap();
    let before = stamp_of(&app);
    assert!(!is_marked(&fx));

    write_note(&fx.db, 2).await.unwrap();
    assert!(is_marked(&fx));

    let file_alone = copy_path(&fx);
    copy_file(&fx.path(), &file_alone);
    assert_eq!(notes(&file_alone), [1]);
    assert_ne!(stamp_of(&Connection::open(&file_alone).unwrap()), before);
}
