//! The example on the crate's page, which a test runs.

use esker_coord::{Attempt, CancellationToken, Task, WorkOptions, open};
use serde::{Deserialize, Serialize};
use tokio::signal::{
    ctrl_c,
    unix::{SignalKind, signal},
};

#[derive(Serialize, Deserialize)]
struct SendMail {
    to: String,
}

impl Task for SendMail {
    const QUEUE: &'static str = "mails";
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A path, or "postgres://app@localhost/app".
    let store = open(&std::env::var("DATABASE_URL").unwrap_or("app.db".into())).await?;
    let mails = store.tasks::<SendMail>()?;
    mails
        .enqueue(SendMail {
            to: "ada@example.org".into(),
        })
        .await?;
    // Each night at 3:00 in Berlin, once for all processes.
    let digest = SendMail {
        to: "all@example.org".into(),
    };
    mails
        .schedule("digest", "0 3 * * * Europe/Berlin", digest)
        .await?;

    // Both run until Ctrl-C or SIGTERM, in as many processes as you like, and outlast a restart of the database.
    let stop = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let stopping = async {
        tokio::select! { _ = ctrl_c() => {}, _ = terminate.recv() => {} }
        stop.cancel();
        Ok(())
    };
    let send = async |mail: SendMail, _: &Attempt| {
        println!("to {}", mail.to);
        Ok(())
    };
    tokio::try_join!(
        mails.work(WorkOptions::default(), send, stop.clone()),
        store.run_schedules(stop.clone()),
        stopping,
    )?;
    store.close().await;
    Ok(())
}
