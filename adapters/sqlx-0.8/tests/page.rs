//! The example on the crate's page.

use esker_testing::page::Example;

#[tokio::test]
async fn cj_20_the_example_finishes_its_jobs_when_it_is_stopped() -> Result<(), Box<dyn std::error::Error>> {
    let database = esker_testing::postgres::Database::new();
    let url = database.url();
    database
        .client()
        .await
        .batch_execute("CREATE TABLE orders (item text)")
        .await?;
    let mut example = Example::start("sqlx_0_8_page", &std::env::temp_dir(), &url);
    example.prints("sending");
    example.prints("sending");
    example.stop();
    let queues = esker_coord::open(&url).await?.inspect().await?.queues;
    assert_eq!(
        queues
            .iter()
            .map(|queue| queue.ready + queue.running)
            .collect::<Vec<_>>(),
        [0, 0]
    );
    Ok(())
}
