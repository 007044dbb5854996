//! Statements that the server keeps, and poolers that do not allow it.

use std::time::Duration;

use esker_db_postgres::{BY_INDEX, Database, Error, Options, Planner, tokio_postgres::Row};
use esker_testing::postgres::{self, Pooler};

use crate::support::{NOTES, notes};

/// Reads often enough that every connection has seen the statement, and gives the number of statements that one session keeps.
async fn kept_after_reads(url: &str) -> i64 {
    let options = Options {
        pool_size: 2,
        ..Options::default()
    };
    let handle = Database::open(url, options, &[NOTES]).await.unwrap();
    for _ in 0..10 {
        assert!(notes(&handle).await.is_empty());
    }
    let kept = handle.read("SELECT count(*) FROM pg_prepared_statements", &[]);
    let kept = kept.await.unwrap()[0].get(0);
    handle.close().await;
    kept
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn cw_08_the_server_keeps_repeated_statements_unless_a_pooler_is_in_between() {
    let database = postgres::Database::new();
    assert!(kept_after_reads(&database.url()).await > 0);
    let pooler = Pooler::start(&database);
    assert_eq!(kept_after_reads(&pooler.url()).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn cw_08_the_planner_settings_of_a_read_reach_no_other_work() {
    const SETTINGS: &str = "SELECT md5(string_agg(setting, ' ' ORDER BY name)) FROM pg_settings \
        WHERE category LIKE 'Query Tuning%' OR category LIKE 'Resource Usage%'";
    let database = postgres::Database::new();
    let pooler = Pooler::start(&database);
    for (url, has_sessions) in [(database.url(), true), (pooler.url(), false)] {
        let handle = Database::open(&url, Options::default(), &[NOTES]).await.unwrap();
        let text = |rows: Result<Vec<Row>, Error>| rows.unwrap()[0].get::<_, String>(0);
        let planned = async |planner| text(handle.read_planned(planner, Duration::MAX, SETTINGS, &[]).await);
        let usual = text(handle.read(SETTINGS, &[]).await);
        let by_index = text(handle.read_with(BY_INDEX, Duration::MAX, SETTINGS, &[]).await);
        assert_ne!(usual, by_index);

        assert_eq!(planned(Planner::ByIndex).await, by_index);
        assert_eq!(planned(Planner::Any).await == by_index, has_sessions);
        assert_eq!(text(handle.write(SETTINGS, &[]).await), usual);

        assert_eq!(planned(Planner::ByIndex).await, by_index);
        let mut transaction = handle.begin().await.unwrap();
        assert_eq!(text(transaction.query(SETTINGS, &[]).await), usual);
        transaction.rollback().await.unwrap();
        assert_eq!(planned(Planner::Any).await, usual);
        handle.close().await;
    }
}
