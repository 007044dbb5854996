//! Opening a file: its creation, the upgrades, and the refusals.

use std::{fs, path::Path};

use esker_db_sqlite::{Database, Error, Options, Schema, rusqlite::Connection};

use crate::support::{Fixture, MINUTE, NOTES, write_note};

fn open(path: &Path, schemas: &[Schema]) -> Result<Database, Error> {
    Database::open(path, Options::default(), schemas)
}

async fn text(db: &Database, sql: &'static str) -> String {
    db.write(move |tx| {
        let value: esker_db_sqlite::rusqlite::types::Value =
            tx.connection().query_row(sql, [], |row| row.get(0))?;
        Ok::<_, Error>(format!("{value:?}"))
    })
    .await
    .unwrap()
}

#[tokio::test]
async fn cx_09_open_creates_the_file_with_its_pragmas() {
    let fx = Fixture::new();
    for (pragma, value) in [
        ("PRAGMA journal_mode", "Text(\"wal\")"),
        ("PRAGMA page_size", "Integer(4096)"),
        ("PRAGMA cache_size", "Integer(-16000)"),
        ("PRAGMA temp_store", "Integer(2)"),
        ("PRAGMA wal_autocheckpoint", "Integer(0)"),
        ("PRAGMA journal_size_limit", "Integer(41943040)"),
        ("PRAGMA application_id", "Integer(1163086674)"),
    ] {
        assert_eq!(text(&fx.db, pragma).await, value, "{pragma}");
    }
    assert_eq!(fx.db.path(), fx.path());
}

const V1: Schema = Schema::new("things", "CREATE TABLE a (x)");
const V2: Schema = Schema {
    upgrades: &["CREATE TABLE b (x); ALTER TABLE a ADD y"],
    ..Schema::new("things", "CREATE TABLE a (x, y); CREATE TABLE b (x)")
};
const BROKEN: Schema = Schema {
    upgrades: &["CREATE TABLE b (x); DROP TABLE a", "CREATE TABLE b (x)"],
    ..Schema::new("things", "CREATE TABLE b (x); CREATE TABLE b (x)")
};

#[tokio::test]
async fn store_k04_upgrades_run_once_each_and_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.db");
    open(&path, &[V1]).unwrap().close().await;
    for _ in 0..2 {
        let db = open(&path, &[V2, NOTES]).unwrap();
        let versions = "SELECT group_concat(component || version) FROM esker_schema \
            WHERE component != 'epoch' AND component NOT GLOB 'log *'";
        assert_eq!(
            text(&db, versions).await,
            "Text(\"history1,notes1,things2,wakes2\")"
        );
        assert_eq!(text(&db, "SELECT count(y) FROM a").await, "Integer(0)");
        db.close().await;
    }
}

#[tokio::test]
async fn store_k04_an_up_to_date_file_is_not_written() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.db");
    open(&path, &[V2]).unwrap().close().await;
    let before = (
        fs::read(&path).unwrap(),
        fs::metadata(&path).unwrap().modified().unwrap(),
    );
    open(&path, &[V2]).unwrap().close().await;
    let after = (
        fs::read(&path).unwrap(),
        fs::metadata(&path).unwrap().modified().unwrap(),
    );
    assert_eq!(before, after);
}

#[tokio::test]
async fn store_k04_a_failing_upgrade_does_not_change_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.db");
    open(&path, &[V1]).unwrap().close().await;
    let before = fs::read(&path).unwrap();
    // The tables of the component before it are not kept either.
    let error = open(&path, &[NOTES, BROKEN]).unwrap_err();
    assert!(
        matches!(
            error,
            Error::Migration {
                component: "things",
                version: 2,
                ..
            }
        ),
        "{error:?}"
    );
    assert!(fs::read(&path).unwrap() == before);
    open(&path, &[V2]).unwrap().close().await;
}

#[tokio::test]
async fn cx_09_newer_tables_are_refused_with_both_versions() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.db");
    open(&path, &[V2]).unwrap().close().await;
    let error = open(&path, &[V1]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the file's things tables are at version 2, but this build supports only up to 1; use a newer build"
    );
}

#[test]
fn cx_09_a_file_of_another_program_is_refused_and_not_changed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.db");
    for script in [
        "CREATE TABLE theirs (x)",
        "PRAGMA application_id = 252006674",
        "DROP TABLE theirs",
    ] {
        let conn = Connection::open(&path).unwrap();
        conn.execute_batch(script).unwrap();
        conn.close().unwrap();
        let before = fs::read(&path).unwrap();
        let error = open(&path, &[V1]).unwrap_err();
        assert!(matches!(error, Error::ForeignFile { .. }), "{error:?}");
        assert!(fs::read(&path).unwrap() == before);
    }
}

#[test]
fn cx_09_a_file_that_is_no_database_is_refused_and_not_changed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.db");
    let letter = "Dear Sir or Madam, ".repeat(1000);
    fs::write(&path, &letter).unwrap();
    assert!(matches!(open(&path, &[V1]), Err(Error::NotADatabase(_))));
    assert_eq!(fs::read_to_string(&path).unwrap(), letter);
}

#[test]
fn cx_09_a_path_that_names_no_file_is_refused() {
    for path in ["", ":memory:", "file:a.db?mode=memory"] {
        assert!(
            matches!(open(Path::new(path), &[]), Err(Error::NotAPath(_))),
            "{path}"
        );
    }
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("missing").join("a.db");
    assert!(matches!(open(&missing, &[]), Err(Error::NoFolder(_))));
    assert!(open(folder.path(), &[]).is_err());
}

#[tokio::test]
async fn cx_09_after_a_file_is_replaced_the_old_one_is_not_written() {
    let fx = Fixture::new();
    write_note(&fx.db, 1).await.unwrap();
    let other = fx.folder.path().join("other.db");
    open(&other, &[NOTES]).unwrap().close().await;
    let kept = fx.folder.path().join("kept.db");
    fs::hard_link(fx.path(), &kept).unwrap();
    let before = fs::metadata(&kept).unwrap();
    let wal_before = fx.wal_bytes();

    let mut held = fx.db.begin().await.unwrap();
    held.run(|tx| crate::support::note(tx, 5)).await.unwrap();
    fs::rename(&other, fx.path()).unwrap();
    assert!(matches!(held.commit().await, Err(Error::Replaced(_))));
    for n in 2..4 {
        assert!(matches!(write_note(&fx.db, n).await, Err(Error::Replaced(_))));
    }
    assert!(matches!(fx.db.begin().await.map(drop), Err(Error::Replaced(_))));
    let read = fx.db.read(MINUTE, |_| Ok::<_, Error>(())).await;
    assert!(matches!(read, Err(Error::Replaced(_))));
    assert_eq!(fx.db.stats().commits, 1);
    assert_eq!(fx.wal_bytes(), wal_before);
    fx.db.close().await;
    let after = fs::metadata(&kept).unwrap();
    assert_eq!(
        (after.len(), after.modified().unwrap()),
        (before.len(), before.modified().unwrap())
    );
}

#[tokio::test]
async fn cx_09_readers_notice_a_removed_file() {
    let fx = Fixture::new();
    fx.db.read(MINUTE, |_| Ok::<_, Error>(())).await.unwrap();
    fs::remove_file(fx.path()).unwrap();
    // A reader checks the file only every 100 ms.
    esker_testing::poll_while!(fx.db.read(MINUTE, |_| Ok::<_, Error>(())).await.is_ok());
    assert!(fx.db.is_closed());
    assert!(matches!(write_note(&fx.db, 1).await, Err(Error::Replaced(_))));
    fx.db.close().await;
    assert!(!fx.path().exists());
}

/// SQLite writes the log beside the real file, and so that log must be flushed (CX-08).
#[cfg(unix)]
#[tokio::test]
async fn cx_08_a_store_behind_links_flushes_the_log_of_the_real_file() {
    let folder = tempfile::tempdir().unwrap();
    let real = folder.path().join("data/real.db");
    fs::create_dir(folder.path().join("data")).unwrap();
    std::os::unix::fs::symlink("data", folder.path().join("folder")).unwrap();
    std::os::unix::fs::symlink("folder/real.db", folder.path().join("link.db")).unwrap();
    // An old log beside the link must not be taken for the store's.
    fs::write(folder.path().join("link.db-wal"), "").unwrap();
    // At first the link leads to no file.
    for _ in 0..2 {
        let db = open(&folder.path().join("link.db"), &[V1]).unwrap();
        assert_eq!(db.path(), fs::canonicalize(&real).unwrap());
        db.write(|tx| {
            Ok::<_, Error>(
                tx.connection()
                    .execute("INSERT INTO a VALUES (1)", [])
                    .map(drop)?,
            )
        })
        .await
        .unwrap();
        assert!(db.stats().flushes > 0);
        assert!(db.disk_bytes() > fs::metadata(&real).unwrap().len());
        db.close().await;
    }
    assert_eq!(fs::read(folder.path().join("link.db-wal")).unwrap(), b"");
}

/// Python has the file open, so an upgrade is refused where the system shows that.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs Python"]
async fn db_28_an_upgrade_waits_for_the_older_program_to_stop_and_then_keeps_it_out() {
    use std::{
        io::Read as _,
        process::{Command, Stdio},
    };

    const ADDS: &str = "ALTER TABLE note ADD stars INTEGER";
    let fx = Fixture::new();
    let upgrade = |upgrades| open(&fx.path(), &[Schema { upgrades, ..NOTES }]);
    let script = "import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); c.execute('SELECT * FROM note'); print(flush=True); sys.stdin.read()";
    let mut python = Command::new("python3");
    python
        .args(["-c", script])
        .arg(fx.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut other = python.spawn().unwrap();
    other.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    write_note(&fx.db, 1).await.unwrap();
    #[cfg(not(esker_portable))]
    assert!(matches!(upgrade(&[ADDS]), Err(Error::InUse(_))));
    write_note(&upgrade(&[]).unwrap(), 2).await.unwrap();
    assert!(other.wait().unwrap().success());
    upgrade(&[ADDS]).unwrap().close().await;
    // The script would fail if it ran again.
    upgrade(&[ADDS]).unwrap().close().await;
    assert!(matches!(upgrade(&[]), Err(Error::NewerSchema { found: 2, .. })));
}

#[tokio::test]
async fn db_68_an_upgrade_replaces_views_and_triggers_and_keeps_those_of_the_application() {
    let old = Schema {
        views: "CREATE VIEW put (x) AS SELECT y FROM a;
            CREATE TRIGGER put_insert INSTEAD OF INSERT ON put BEGIN INSERT INTO a (x, y) VALUES (NEW.x, 0); END;",
        optional_triggers: "CREATE TRIGGER watch AFTER INSERT ON a BEGIN INSERT INTO seen VALUES (NEW.y); END;",
        ..Schema::new("things", "CREATE TABLE a (x, y); CREATE TABLE seen (x)")
    };
    let new = Schema {
        views: "CREATE VIEW put (x, unused) AS SELECT x, NULL FROM b;
            CREATE TRIGGER put_insert INSTEAD OF INSERT ON put BEGIN INSERT INTO b VALUES (NEW.x + 1); END;",
        optional_triggers: "CREATE TRIGGER watch AFTER INSERT ON b BEGIN INSERT INTO seen VALUES (NEW.x); END;",
        upgrades: &["ALTER TABLE a DROP y; ALTER TABLE a RENAME TO b"],
        ..old
    };
    let own = "CREATE TABLE own (x); CREATE VIEW mine AS SELECT x FROM put;
        CREATE TRIGGER forward AFTER INSERT ON own BEGIN INSERT INTO put (x) VALUES (NEW.x); END;";

    for (optional, seen) in [("", None), (old.optional_triggers, Some(8))] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.db");
        open(&path, &[old]).unwrap().close().await;
        let app = esker_db_sqlite::rusqlite::Connection::open(&path).unwrap();
        app.execute_batch(&[own, optional].concat()).unwrap();

        open(&path, &[new]).unwrap().close().await;
        app.execute_batch("INSERT INTO own VALUES (7)").unwrap();
        let found = app.query_one("SELECT x, (SELECT x FROM seen) FROM mine", [], |row| {
            row.try_into()
        });
        assert_eq!(found, Ok((8, seen)));
    }
}
