//! An application in the same file: its commits (DB-18), and tables that need its code (DB-19).

use std::{fs, thread::sleep, time::Duration};

use esker_db_sqlite::{Database, Error, Options, Schema, rusqlite::Connection};
use esker_testing::poll_while;

use crate::support::{Fixture, MINUTE, NOTES, notes, write_note};

const MOMENT: Duration = Duration::from_millis(5);
const LIMIT: u64 = 1 << 20;

/// An idle handle, and a connection that leaves checkpoints to it.
fn idle(idle_checkpoint: Duration) -> (Fixture, Connection) {
    let fx = Fixture::with(Options {
        wal_limit: LIMIT,
        idle_checkpoint,
        ..Options::default()
    });
    let app = Connection::open(fx.path()).unwrap();
    app.busy_timeout(MINUTE).unwrap();
    app.execute_batch("PRAGMA wal_autocheckpoint = 0; PRAGMA synchronous = off")
        .unwrap();
    (fx, app)
}

fn write(app: &Connection, bytes: u64) {
    app.execute("REPLACE INTO note VALUES (1, randomblob(?1))", [bytes])
        .unwrap();
}

#[test]
fn db_18_an_idle_handle_empties_the_log_of_an_application_that_keeps_writing() {
    let (fx, app) = idle(Duration::from_hours(1));
    poll_while!(fx.db.stats().checkpoints < 3, {
        write(&app, LIMIT / 16);
        sleep(MOMENT);
    });
    write(&app, 2 * LIMIT);
    poll_while!(fx.wal_bytes() > 0, sleep(MOMENT));
    assert_eq!(fx.notes(), [1]);
    assert_eq!(fx.db.stats().commits, 0);
}

#[test]
fn db_18_a_full_log_is_restarted_and_its_file_is_overwritten() {
    let (fx, app) = idle(Duration::from_hours(1));
    let full = LIMIT + LIMIT / 4;
    write(&app, full);
    let file_bytes = fx.wal_bytes();
    poll_while!(fx.db.stats().checkpoints < 1, sleep(MOMENT));

    // Without the restart, this commit would extend the file until it is emptied.
    app.execute("INSERT INTO note VALUES (2, randomblob(?1))", [full])
        .unwrap();
    poll_while!(fx.db.stats().checkpoints < 2, sleep(MOMENT));
    assert!((file_bytes..LIMIT + LIMIT / 2).contains(&fx.wal_bytes()));
    assert_eq!(fx.notes(), [1, 2]);
}

#[test]
fn db_18_a_smaller_log_is_only_copied_to_the_file() {
    let (fx, app) = idle(MOMENT);
    for bytes in [LIMIT / 8, LIMIT] {
        write(&app, bytes);
        poll_while!(fs::metadata(fx.path()).unwrap().len() < bytes, sleep(MOMENT));
    }
    assert!(fx.wal_bytes() > LIMIT);
    assert_eq!(fx.db.stats().checkpoints, 0);
}

#[test]
fn db_18_a_long_read_blocks_no_write_and_the_log_shrinks_after_it() {
    let (fx, app) = idle(Duration::from_hours(1));
    let reader = Connection::open(fx.path()).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    reader
        .query_one("SELECT count(*) FROM note", [], |_| Ok(()))
        .unwrap();
    write(&app, 2 * LIMIT);
    poll_while!(fx.db.stats().checkpoints_held_up < 2, sleep(MOMENT));
    app.busy_timeout(Duration::ZERO).unwrap();
    poll_while!(fx.db.stats().checkpoints_held_up < 8, {
        write(&app, 8);
        sleep(MOMENT);
    });
    drop(reader);
    poll_while!(fx.wal_bytes() > 0, sleep(MOMENT));
}

/// Tables with code that SQLite has, which [`adopted`] renames. The flag says whether a rewrite needs it.
const TABLES: [(&str, bool); 9] = [
    ("TABLE own (a UNIQUE COLLATE rtrim)", true),
    ("TABLE own (a PRIMARY KEY COLLATE rtrim) WITHOUT ROWID", true),
    ("TABLE own (a); CREATE INDEX by_a ON own (a COLLATE rtrim)", true),
    ("TABLE own (a CHECK (upper(a) <> ''))", true),
    ("TABLE own (a, b TEXT AS (upper(a)) NOT NULL)", true),
    ("TABLE own (a); CREATE INDEX by_a ON own (upper(a))", true),
    (
        "TABLE own (a); CREATE INDEX by_a ON own (a) WHERE upper(a) > ''",
        true,
    ),
    (
        "TABLE own (a); CREATE VIEW loud AS SELECT upper(a) FROM own",
        false,
    ),
    (
        "TABLE own (a); PRAGMA writable_schema = on;
        INSERT INTO sqlite_schema VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING theirs (a)')",
        false,
    ),
];

/// A store in an application's file with free pages. Its collation, function or module is `theirs`.
fn adopted(table: &str, then: &str) -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notes.db");
    let app = Connection::open(&path).unwrap();
    app.execute_batch(&format!(
        "PRAGMA synchronous = off; CREATE {table}; INSERT INTO own (a) VALUES ('x'); {then};
        CREATE TABLE gone AS SELECT zeroblob(400000); DROP TABLE gone; PRAGMA writable_schema = on"
    ))
    .unwrap();
    for name in ["rtrim", "upper"] {
        app.execute(
            "UPDATE sqlite_schema SET sql = replace(sql, ?1, 'theirs')",
            [name],
        )
        .unwrap();
    }
    drop(app);
    let db = Database::open(
        &path,
        Options {
            adopt: true,
            ..Options::default()
        },
        &[NOTES],
    )
    .unwrap();
    Fixture { folder, db }
}

async fn problems(db: &Database) -> Vec<String> {
    db.read(MINUTE, |snapshot| snapshot.check_table("own"))
        .await
        .unwrap()
}

#[tokio::test]
async fn db_19_backups_and_checks_do_without_the_code_of_the_application() {
    for (table, _) in TABLES {
        let fx = adopted(table, "");
        write_note(&fx.db, 1).await.unwrap();
        let copy = fx.folder.path().join("copy.db");
        assert!(fx.db.back_up(&copy, |_| true).await.expect(table));
        assert_eq!(notes(&copy), [1]);
        assert!(problems(&fx.db).await.is_empty(), "{table}");
    }
}

/// The next version of the notes' tables, which renames a table and drops a column.
const ALTERED: Schema = Schema {
    upgrades: &["CREATE TABLE draft (a, b); CREATE INDEX by_draft ON draft (a);
        ALTER TABLE draft RENAME TO final; ALTER TABLE final DROP COLUMN b"],
    ..NOTES
};

#[tokio::test]
async fn db_19_upgrades_do_without_the_code_of_the_application() {
    let own = "SELECT group_concat(sql) FROM sqlite_schema WHERE tbl_name IN ('own', 'loud', 'v', 'found')";
    let own_schema = |fx: &Fixture| -> String {
        let app = Connection::open(fx.path()).unwrap();
        app.query_one(own, [], |row| row.get(0)).unwrap()
    };
    let users = "CREATE VIEW found AS SELECT a FROM v;
        CREATE TRIGGER index_it AFTER INSERT ON own BEGIN INSERT INTO v VALUES (new.a); END";
    let plain = TABLES.map(|(table, _)| (table, ""));
    for (table, then) in plain.into_iter().chain([(TABLES[8].0, users)]) {
        let fx = adopted(table, then);
        fx.db.close().await;
        let before = own_schema(&fx);
        let db = Database::open(&fx.path(), Options::default(), &[ALTERED]).expect(table);
        assert_eq!(own_schema(&fx), before);
        let state = "SELECT sql, (SELECT * FROM pragma_writable_schema) FROM sqlite_schema \
            WHERE name = 'by_draft' OR name LIKE '%probe'";
        let found = db.write(move |savepoint| {
            Ok::<(String, bool), Error>(
                savepoint
                    .connection()
                    .query_one(state, [], |row| row.try_into())?,
            )
        });
        let expected = (r#"CREATE INDEX by_draft ON "final" (a)"#.to_owned(), false);
        assert_eq!(found.await.unwrap(), expected);
    }
}

#[tokio::test]
async fn db_19_an_upgrade_that_would_break_a_view_of_the_application_is_refused() {
    let fx = adopted("TABLE own (a)", "");
    fx.db.close().await;
    let app = Connection::open(fx.path()).unwrap();
    app.execute_batch("CREATE TABLE old (a, b); CREATE VIEW mine AS SELECT b FROM old")
        .unwrap();
    drop(app);
    let schema = Schema {
        upgrades: &["ALTER TABLE old DROP COLUMN b"],
        ..NOTES
    };
    let refused = Database::open(&fx.path(), Options::default(), &[schema]);
    assert!(matches!(refused, Err(Error::Migration { .. })), "{refused:?}");
}

#[tokio::test]
async fn db_19_damage_is_still_found_in_the_other_tables() {
    let fx = adopted("TABLE own (a)", "CREATE TABLE sorted (a UNIQUE COLLATE rtrim)");
    fx.db.close().await;
    let mut bytes = fs::read(fx.path()).unwrap();
    // The type of the first table's page.
    bytes[4096] = 0xff;
    fs::write(fx.path(), bytes).unwrap();
    let db = Database::open(&fx.path(), Options::default(), &[NOTES]).unwrap();
    let refused = db.back_up(&fx.folder.path().join("copy.db"), |_| true).await;
    assert!(matches!(refused, Err(Error::DamagedCopy(_))), "{refused:?}");
    assert!(!problems(&db).await.is_empty());
}

#[tokio::test]
async fn db_19_compacting_works_or_names_the_cause_and_a_way_that_works() {
    let remedy = "PRAGMA auto_vacuum = INCREMENTAL; VACUUM";
    for (table, needs_code) in TABLES {
        let mut fx = adopted(table, "");
        if needs_code {
            let refused = fx.db.compact(|_, _| ()).await.expect_err(table).to_string();
            assert!(
                refused.contains("theirs") && refused.contains(remedy),
                "{table}: {refused}"
            );
            fx = adopted(table, remedy);
        }
        let (before, after) = fx.db.compact(|_, _| ()).await.expect(table);
        assert!(after < before / 2, "{table}: {before} to {after}");
    }
}
