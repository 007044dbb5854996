//! The examples, run on a new file, and on a new database if the build contains Postgres.

#![cfg(any(feature = "sqlite", feature = "postgres"))]
#![allow(clippy::unwrap_used)]

use std::process::Command;

/// Runs an example, which must succeed, and returns its output.
fn run(example: &str, url: Option<&str>) -> String {
    let path = esker_testing::page::example_path(example);
    let output = Command::new(&path).args(url).output();
    let output = output.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert!(
        output.status.success(),
        "{example}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn expected(example: &str) -> &'static str {
    match example {
        "order" => "the third order failed: there is no soup\nshipping order 1\n",
        "webhook" => {
            "attempt 1: the hook answers 503\nattempt 2: the hook answers 204\ndelivered 1, tried again 1\n"
        }
        "schedule" => "runner one has ended\nthe boundary at ",
        _ => "applied 10 events\nthe total is 55\n",
    }
}

macro_rules! examples {
    ($($test:ident: $example:literal;)*) => {$(
        #[cfg(feature = "sqlite")]
        #[test]
        fn $test() {
            let printed = run($example, None);
            assert!(printed.contains(expected($example)), "{printed}");
        }
    )*};
}

examples! {
    ct_02_the_example_of_an_order_runs: "order";
    co_02_the_example_of_an_outbox_runs: "webhook";
    cd_02_the_example_of_a_schedule_runs: "schedule";
    cs_07_the_example_of_a_projection_runs: "projection";
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn cx_02_the_examples_run_on_postgres_by_the_url_alone() {
    let database = esker_testing::postgres::Database::new();
    for example in ["order", "webhook", "schedule", "projection"] {
        let printed = run(example, Some(&database.url()));
        assert!(printed.contains(expected(example)), "{printed}");
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cd_02_the_example_of_the_crates_page_outlasts_a_restart_of_postgres() {
    use esker_testing::{page::Example, postgres::Server};

    let server = Server::start();
    let mut example = Example::start("page", &std::env::temp_dir(), &server.admin());
    example.prints("to ada");
    server.stop("fast");
    server.start_again();
    let store = esker_coord::open(&server.admin()).await.unwrap();
    store
        .schedule("soon", "@every 1s", "mails", r#"{"to":"bob"}"#)
        .await
        .unwrap();
    example.prints("to bob");
    example.stop();
}
