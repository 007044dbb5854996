//! `esker migrate`, and stores that may not migrate themselves (DB-29).

use esker_coord::sqlite::rusqlite::Connection;
use esker_testing::postgres::{Server, connect};
use serde_json::json;

use crate::{
    releases::database_of,
    support::{Folder, lines, note, words},
};

fn assert_not_migrated(folder: &Folder, url: &str) {
    for command in ["queue enqueue q x", "import -"] {
        let done = folder.run(&[&words(command)[..], &["--store", url]].concat());
        assert!(
            done.code == Some(1) && done.stderr.contains("esker migrate"),
            "{done:?}"
        );
    }
}

#[test]
fn db_29_only_migrate_creates_the_tables_of_a_file() {
    let (folder, url) = (Folder::new(), "sqlite:app.db?migrate=false");
    assert_not_migrated(&folder, url);
    assert!(!folder.path("app.db").exists());
    let created = folder.json(&["migrate", "--store", url]);
    let version = &created["coord"]["to"];
    assert_eq!(created, json!({ "coord": { "from": 0, "to": version } }));
    assert_eq!(
        folder.json(&["migrate", "--store", url])["coord"]["from"],
        *version
    );
    folder.ok(&["queue", "enqueue", "q", "x", "--store", url]);
    assert_eq!(folder.run(&["import", "-", "--store", url]).code, Some(1));
    assert_eq!(
        folder.json(&["migrate", "--events", "--store", url])["events"]["from"],
        0
    );
    folder.ok(&["import", "-", "--store", url]);
    assert_eq!(
        folder.run(&["migrate", "--grant", "app", "--store", url]).code,
        Some(2)
    );
}

#[test]
fn db_29_an_app_installs_the_tables_in_its_file_with_the_script() {
    let (folder, url) = (Folder::new(), "sqlite:app.db?adopt=true&migrate=false");
    let app = || Connection::open(folder.path("app.db")).unwrap();
    app().execute_batch("CREATE TABLE orders (id)").unwrap();
    let before = folder.read("app.db");
    let script = folder.ok(&["migrate", "--sql", "--store", url]);
    assert_not_migrated(&folder, url);
    assert_eq!(folder.read("app.db"), before);
    assert_eq!(
        script,
        folder.ok(&["migrate", "--sql", "--fresh", "--store", url])
    );
    app()
        .execute_batch(&format!("PRAGMA journal_mode = WAL; BEGIN; {script} COMMIT"))
        .unwrap();
    assert_eq!(folder.ok(&["queue", "enqueue", "q", "x", "--store", url]), "1\n");
    assert_eq!(folder.json(&["migrate", "--sql", "--store", url])["sql"], "");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_29_the_script_upgrades_the_postgres_store_of_a_release() {
    let (folder, database) = (Folder::new(), database_of("084b191").await);
    let url = format!("{}?migrate=false", database.url());
    assert_not_migrated(&folder, &url);
    let script = folder.ok(&["migrate", "--sql", "--store", &url]);
    assert_not_migrated(&folder, &url);
    database.client().await.batch_execute(&script).await.unwrap();
    folder.ok(&[
        "queue",
        "enqueue",
        "q",
        "x",
        "--attempts-per-step",
        "--store",
        &url,
    ]);
    let found = folder.json(&["migrate", "--store", &url]);
    assert_eq!(found["coord"]["from"], found["coord"]["to"]);
    assert!(found["events"]["from"].as_i64() < found["events"]["to"].as_i64());
    folder.ok(&["check", "--store", &url]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_37_the_advised_migration_creates_an_event_store() {
    let folder = Folder::new();
    let database = esker_testing::postgres::Database::new();
    let url = format!("{}?migrate=false", database.url());
    let import = ["import", "-", "--store", &url];

    let error = folder.run(&import).stderr;
    let quoted = |start| error.split('`').find(|part| part.starts_with(start)).unwrap();
    let command = format!("{} {}", quoted("esker migrate"), quoted("--events")).replace("OWNER_URL", &url);
    folder.ok(&words(&command)[1..]);

    folder.ok(&import);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_37_the_doctors_migration_lets_another_role_use_a_new_relay_store() {
    let folder = Folder::new();
    let server = Server::start();
    server.ask("CREATE ROLE app LOGIN");
    let app = server.admin().replacen("postgres@", "app@", 1) + "?migrate=false";
    folder.write("esker.toml", format!("store = '{app}'\nlisten = '127.0.0.1:0'"));
    folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));

    let report = folder.run(&["doctor"]).stdout;
    let quoted = |start| {
        report
            .split('`')
            .find(|part| part.starts_with(start))
            .expect(&report)
    };
    let command = ["esker migrate", "--grant", "--events"].map(quoted).join(" ");
    let command = command
        .replace("OWNER_URL", &server.admin())
        .replace("ROLE", "app");
    folder.ok(&words(&command)[1..]);

    folder.ok(&["import", "in.jsonl"]);
    folder.ok(&["ban", "--kind", "7"]);
    assert_eq!(folder.ok(&["count"]).trim(), "1");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_37_the_migration_that_check_advises_upgrades_a_job_database() {
    let folder = Folder::new();
    let database = database_of("7176708").await;
    folder.write("esker.toml", format!("store = '{}'", database.url()));

    let error = folder.run(&["check"]).stderr;
    let command = error.split('`').nth(1).expect(&error);
    folder.ok(&words(command)[1..]);

    folder.ok(&["check"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_29_a_role_works_with_the_grants_of_the_command_or_of_the_script() {
    let (folder, server) = (Folder::new(), Server::start());
    server.ask(r#"CREATE ROLE "my-app" LOGIN"#);
    let app = format!(
        "{}?migrate=false",
        server.admin().replacen("postgres@", "my-app@", 1)
    );
    let migrate = ["migrate", "--grant", "my-app", "--store", &server.admin()];
    assert_eq!(
        folder.run(&[&migrate[..], &["--grant", "nobody"]].concat()).code,
        Some(2)
    );
    for has_script in [true, false] {
        assert_not_migrated(&folder, &app);
        if has_script {
            let script = folder.ok(&[&migrate[..], &["--sql", "--fresh"]].concat());
            connect(&server.admin())
                .await
                .unwrap()
                .batch_execute(&script)
                .await
                .unwrap();
        } else {
            folder.ok(&migrate);
        }
        for line in [
            "queue configure q --keep-done 1h",
            "queue enqueue q x --tenant a --tenant-limit 1",
            "queue cancel q 1",
            "stream publish s 1",
        ] {
            folder.ok(&[&words(line)[..], &["--store", &app]].concat());
        }
        assert_eq!(
            server
                .ask("SELECT has_schema_privilege('my-app', 'esker', 'CREATE')")
                .trim(),
            "f"
        );
        server.ask("DROP SCHEMA esker CASCADE");
    }
}
