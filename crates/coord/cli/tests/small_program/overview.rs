//! The cost of the dashboard's overview and metrics (CI-19).

use esker_coord::Store;
use esker_dashboard::internal as dashboard;
use tempfile::tempdir;

/// The fewest statements or reads that the overview and the metrics take. Background work can only add some.
async fn cost_of_overview(store: &Store, counter: &str) -> u64 {
    let read_counter = || {
        let counters = esker_coord_runtime::engine(store).counters();
        counters.iter().find(|(name, _)| *name == counter).unwrap().1
    };
    let mut fewest = u64::MAX;
    for _ in 0..3 {
        let before = read_counter();
        dashboard::show(store, "").await.unwrap();
        assert!(
            dashboard::Metrics::new(store.clone())
                .respond()
                .await
                .status()
                .is_success()
        );
        fewest = fewest.min(read_counter() - before);
    }
    fewest
}

async fn overview_has_a_fixed_cost(url: &str, counter: &str) {
    let store = esker_coord::open(url).await.unwrap();
    let queue = store.inspected_queue("first").unwrap();
    queue.enqueue("x").await.unwrap();
    let with_one = cost_of_overview(&store, counter).await;

    for number in 0..30 {
        store
            .inspected_queue(&number.to_string())
            .unwrap()
            .enqueue("x")
            .await
            .unwrap();
    }
    let with_many = cost_of_overview(&store, counter).await;
    assert!(
        (1..with_one + 30).contains(&with_many),
        "{with_one}, then {with_many}"
    );

    for (added, shown) in [(9999, ">10,000<"), (1, ">10,000+<")] {
        queue.enqueue_batch(vec!["x"; added]).await.unwrap();
        let page = dashboard::show(&store, "").await.unwrap();
        assert!(page.body.into_string().contains(shown), "{shown}");
    }
    store.close().await;
}

#[tokio::test]
async fn ci_19_the_overview_takes_no_read_for_each_queue() {
    let folder = tempdir().unwrap();
    overview_has_a_fixed_cost(folder.path().join("esker.db").to_str().unwrap(), "reads").await;
}

#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_19_the_overview_sends_no_statement_for_each_queue() {
    let database = esker_testing::postgres::Database::new();
    overview_has_a_fixed_cost(&database.url(), "statements").await;
}
