//! The statements of the release's `sql.md` give the answers that it shows.

#![allow(clippy::unwrap_used)]

use esker_coord::{
    postgres::tokio_postgres::SimpleQueryMessage,
    sqlite::rusqlite::{Connection, Row},
};
use esker_coord_suite::documented::{Statement, statements_of};
use esker_testing::postgres::Database;

async fn create_store(url: &str) {
    esker_coord::open(url).await.unwrap().close().await;
}

fn statements(database: &str) -> Vec<Statement> {
    let statements = statements_of(include_str!("../examples/docs/reference/sql.md"), database);
    assert!(statements.iter().any(|statement| statement.answer.is_some()));
    statements
}

#[tokio::test]
async fn rel_06_the_statements_of_the_release_work_on_sqlite() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("app.db");
    create_store(path.to_str().unwrap()).await;

    let conn = Connection::open(path).unwrap();
    let number = |row: &Row<'_>| row.get::<_, i64>(0).map(|number| number.to_string());
    for Statement { sql, answer } in statements("SQLite") {
        match answer {
            Some(answer) => assert_eq!(conn.query_row(&sql, [], number).as_deref(), Ok(answer), "{sql}"),
            None => assert_eq!(conn.execute_batch(&sql), Ok(()), "{sql}"),
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rel_06_the_statements_of_the_release_work_on_postgres() {
    let database = Database::new();
    create_store(&database.url()).await;

    let client = database.client().await;
    for Statement { sql, answer } in statements("PostgreSQL") {
        let messages = client.simple_query(&sql).await;
        let messages = messages.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
        let found = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0),
            _ => None,
        });
        assert!(answer.is_none() || found == answer, "{sql} answers {found:?}");
    }
}
