//! The example on the crate's page, which a test runs.

use esker_coord::{Attempt, CancellationToken, QueueOptions, WorkOptions};
use esker_coord_sqlx_0_8::Join;
use tokio::signal::{
    ctrl_c,
    unix::{SignalKind, signal},
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = &std::env::var("DATABASE_URL")?; // Your database, with a table of orders.
    let pool = sqlx::PgPool::connect(url).await?;

    // This adds the store's tables. All three handles can be cloned into the state of a web server.
    let store = esker_coord::adopt(url).await?;
    let mails = store.queue("mails", QueueOptions::default())?;
    let hooks = store.outbox("hooks")?;
    // This adds or changes a schedule, so call it at each start.
    mails
        .schedule("digest", "0 3 * * * Europe/Berlin", "the digest")
        .await?;

    let mut tx = pool.begin().await?;
    sqlx::query("INSERT INTO orders VALUES ('tea')")
        .execute(&mut *tx)
        .await?;
    let mut effects = store.join(&mut tx)?;
    mails.enqueue_in(&mut effects, "your tea is on its way").await?;
    hooks.enqueue_in(&mut effects, "tea").await?;
    effects.publish("orders", "tea").await?;
    drop(effects); // This only ends the borrow of `tx`.
    tx.commit().await?;

    // After Ctrl-C or SIGTERM, running jobs have 20 seconds to finish. A web server is one more branch below.
    let stop = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let stopping = async {
        tokio::select! { _ = ctrl_c() => {}, _ = terminate.recv() => {} }
        stop.cancel();
        Ok(())
    };
    let send = async |job: &Attempt| {
        println!("sending {:?}", job.payload);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        Ok(())
    };
    tokio::try_join!(
        mails.work(WorkOptions::default(), send, stop.clone()),
        hooks.run(WorkOptions::default(), send, stop.clone()),
        store.run_schedules(stop.clone()),
        stopping,
    )?;
    store.close().await;
    Ok(())
}
