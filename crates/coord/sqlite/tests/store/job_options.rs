//! The views against the suite's table of a job's options.

use esker_coord_runtime::Clock;
use esker_coord_sqlite::{
    Settings,
    rusqlite::{self, Connection, ffi::SQLITE_CONSTRAINT_TRIGGER},
};
use esker_coord_suite::job_options::{Form, NOW, check};
use serde_json::json;

use crate::support::Fixture;

#[tokio::test]
async fn cj_62_the_views_take_the_options_of_the_table() {
    let fixture = Fixture::with(Settings {
        clock: Clock::manual(NOW),
        ..Settings::default()
    });
    let store = &fixture.store;
    let conn = Connection::open(fixture.folder.path().join("coord.db")).unwrap();
    let insert = |sql: &str, queue: &str, options: serde_json::Value| {
        Some(match conn.execute(sql, (queue, options.to_string(), NOW)) {
            Ok(_) => Ok(fixture.ask("SELECT id FROM esker_newest_job")),
            Err(rusqlite::Error::SqliteFailure(error, Some(reason)))
                if error.extended_code.get() == SQLITE_CONSTRAINT_TRIGGER =>
            {
                Err(reason)
            }
            Err(other) => panic!("{options}: {other}"),
        })
    };

    check(store, "columns", Form::Sql, async |queue, options| {
        let names = options.keys().map(|name| [", ", name].concat());
        let values = options.keys().map(|name| [", ?2 ->> '", name, "'"].concat());
        let (names, values): (String, String) = (names.collect(), values.collect());
        let sql = format!(
            "INSERT INTO esker_enqueue_job (queue, payload, created_at{names}) VALUES (?1, ?2, ?3{values})"
        );
        insert(&sql, queue, json!(options))
    })
    .await;

    let batch = r#"INSERT INTO esker_enqueue_jobs (queue, payloads, options, created_at) VALUES (?1, '["x"]', ?2, ?3)"#;
    check(store, "object", Form::Json, async |queue, options| {
        insert(batch, queue, json!(options))
    })
    .await;
    check(store, "array", Form::Json, async |queue, options| {
        insert(batch, queue, json!([options]))
    })
    .await;
}
