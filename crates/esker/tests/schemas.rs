//! The upgrades lead from the store of each release to the schema of a new store (DB-68, DB-69).
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "the names of tests document them, and tests fail by panicking"
)]

use std::{collections::BTreeSet, fs, path::Path};

/// The file of this name of each release, unpacked.
fn fixtures(name: &str) -> Vec<(String, Vec<u8>)> {
    let releases = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")).unwrap();
    let unpack = |release: fs::DirEntry| {
        let packed = fs::read(release.path().join(name)).ok()?;
        let commit = release.file_name().into_string().unwrap();
        Some((commit, zstd::decode_all(&packed[..]).unwrap()))
    };
    let found: Vec<_> = releases.map(Result::unwrap).filter_map(unpack).collect();
    assert!(found.len() >= 6);
    found
}

fn assert_same(release: &str, upgraded: &BTreeSet<String>, new: &BTreeSet<String>) {
    let lacking: Vec<_> = new.difference(upgraded).collect();
    let left_over: Vec<_> = upgraded.difference(new).collect();
    assert!(
        lacking.is_empty() && left_over.is_empty(),
        "the upgraded store of {release} lacks {lacking:#?}, and has {left_over:#?}"
    );
}

mod sqlite {
    use esker_db_sqlite::{Database, Options, rusqlite::Connection};

    use super::*;

    /// Creates or upgrades a store, and returns its statements and versions. Comments, quotes and layout are left out,
    /// because `ALTER TABLE` quotes new names and keeps old comments.
    async fn definition(path: &Path) -> BTreeSet<String> {
        let schemas = [esker_coord::sqlite::SCHEMA, esker_events_sqlite::SCHEMA];
        Database::open(path, Options::default(), &schemas)
            .unwrap()
            .close()
            .await;

        let file = Connection::open(path).unwrap();
        let query = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL \
            UNION ALL SELECT component || version FROM esker_schema WHERE component GLOB 'coord*'";
        let mut query = file.prepare(query).unwrap();
        let rows = query.query_map([], |row| {
            let sql: String = row.get(0)?;
            let code = sql.lines().filter_map(|line| line.split("--").next());
            let characters = code.flat_map(str::chars);
            Ok(characters.filter(|c| !c.is_whitespace() && *c != '"').collect())
        });
        rows.unwrap().map(Result::unwrap).collect()
    }

    #[tokio::test]
    async fn db_68_the_sqlite_store_of_each_release_gets_the_schema_of_a_new_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new.db");
        let new = definition(&path).await;
        let journals = esker_coord::sqlite::SCHEMA.optional_triggers;
        Connection::open(&path).unwrap().execute_batch(journals).unwrap();
        let new_with_journals = definition(&path).await;

        for (release, file) in fixtures("sqlite.db.zst") {
            let path = folder.path().join(&release);
            fs::write(&path, file).unwrap();
            // The first release has no journals, and the other stores keep one.
            let expected = if release == "7176708" {
                &new
            } else {
                &new_with_journals
            };
            assert_same(&release, &definition(&path).await, expected);
        }
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use esker_db_postgres::{Database, Migrator, Options, Schema, tokio_postgres::error::SqlState};
    use esker_testing::{poll_while, postgres};
    use futures_util::future::{join, try_join_all};

    use super::*;

    const SCHEMAS: [Schema; 2] = [esker_coord::postgres::SCHEMA, esker_events_postgres::SCHEMA];

    /// The release from which applications can enqueue throughout the upgrade.
    const LAST_RELEASE: &str = "eceda847";

    async fn restore(dump: &[u8]) -> postgres::Database {
        let database = postgres::Database::new();
        let dump = str::from_utf8(dump).unwrap();
        database.client().await.batch_execute(dump).await.unwrap();
        database
    }

    async fn last_release() -> postgres::Database {
        let mut dumps = fixtures("postgres.sql.zst").into_iter();
        restore(&dumps.find(|(release, _)| release == LAST_RELEASE).unwrap().1).await
    }

    /// Creates or upgrades a store, and returns all that defines its schema.
    async fn definition(database: &postgres::Database) -> BTreeSet<String> {
        let url = database.url();
        let store = Database::open(&url, Options::default(), &SCHEMAS).await.unwrap();
        poll_while!(!store.stats().indexes_ready, tokio::task::yield_now().await);
        let rows = store.read(include_str!("schemas.sql"), &[]).await.unwrap();
        store.close().await;
        rows.iter().map(|row| row.get(0)).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn db_68_the_postgres_store_of_each_release_gets_the_schema_of_a_new_one() {
        let new = definition(&postgres::Database::new()).await;
        for (release, dump) in fixtures("postgres.sql.zst") {
            assert_same(&release, &definition(&restore(&dump).await).await, &new);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn db_67_a_worker_of_the_last_release_claims_no_job_after_the_upgrade() {
        let database = last_release().await;
        let worker = database.client().await;
        let claims = [
            "SELECT esker.claim_first(NULL, 'none', 7, 'w')",
            "SELECT esker.claim(NULL, '{none}', '{w}', '{7}', '{2}', 1000, 1000)",
        ];
        for claim in claims {
            worker.batch_execute(claim).await.unwrap();
        }

        definition(&database).await;
        for claim in claims {
            let refused = worker.batch_execute(claim).await.unwrap_err();
            assert_eq!(refused.code(), Some(&SqlState::UNDEFINED_FUNCTION));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PostgreSQL"]
    async fn db_69_an_application_enqueues_before_during_and_after_the_upgrade() {
        // Each call and the number of jobs that three of them leave.
        let calls = [
            ("enqueue_job('app', 'x')", 3),
            ("enqueue_job('app', 'x', delay => 0.5, serial_key => 'a')", 3),
            ("enqueue_job('app', 'x', unique_key => 'b')", 1),
            (r#"enqueue_job_with('app', 'x', '{"idempotency_key":"c"}')"#, 1),
            (r#"enqueue_or_find_job('app', 'x', '{"unique_key":"d"}')"#, 1),
            (
                r#"enqueue_jobs('app', ARRAY['x', 'y'], '{"tenant":"e","tenant_limit":1}')"#,
                6,
            ),
        ];
        let database = last_release().await;
        let mut apps = Vec::new();
        for (call, _) in calls {
            let app = database.client().await;
            let statement = app.prepare(&format!("SELECT esker.{call}::text")).await.unwrap();
            apps.push((app, statement));
        }
        let enqueue = || try_join_all(apps.iter().map(|(app, statement)| app.execute(statement, &[])));
        enqueue().await.unwrap();

        // The lock stops each call inside the old functions, until the upgrade has committed.
        let migrator = Migrator::new(&database.url()).unwrap();
        let script = migrator.script(&migrator.versions().await.unwrap(), &SCHEMAS);
        let upgrade = format!(
            "BEGIN; LOCK esker.queues, esker.jobs, esker.idempotency_keys; {}",
            script.unwrap()
        );
        let owner = database.client().await;
        owner.batch_execute(&upgrade).await.unwrap();
        let count = async |query| -> i64 { owner.query_one(query, &[]).await.unwrap().get(0) };
        let commit = async {
            let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";
            poll_while!(count(waiting).await < 6, tokio::task::yield_now().await);
            owner.batch_execute("COMMIT").await.unwrap();
        };
        join(enqueue(), commit).await.0.unwrap();

        enqueue().await.unwrap();
        let expected: i64 = calls.iter().map(|(_, jobs)| jobs).sum();
        assert_eq!(
            count("SELECT count(*) FROM esker.jobs WHERE queue = 'app'").await,
            expected
        );
    }
}
