//! The example on the crate's page.

use esker_testing::page::Example;

#[tokio::test]
async fn cj_20_the_example_finishes_its_jobs_when_it_is_stopped() -> Result<(), Box<dyn std::error::Error>> {
    let folder = tempfile::tempdir()?;
    let url = format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display());
    let pool = sqlx::SqlitePool::connect(&url).await?;
    sqlx::query("CREATE TABLE orders (item TEXT)")
        .execute(&pool)
        .await?;
    pool.close().await;
    let mut example = Example::start("sqlx_page", folder.path(), "");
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
