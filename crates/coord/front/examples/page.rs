//! The example on the crate's page, which a test runs.

use esker_coord::{JobContext, JobError, Task, Worker};

#[derive(serde::Serialize, serde::Deserialize)]
struct SendMail {
    to: String,
}

impl Task for SendMail {
    const QUEUE: &str = "mails";
}

async fn send(mail: SendMail, _: JobContext) -> Result<(), JobError> {
    println!("to {}", mail.to);
    Ok(())
}

#[tokio::main]
async fn main() -> esker_coord::Result<()> {
    // A path, or "postgres://app@localhost/app".
    let store = esker_coord::open(&std::env::var("DATABASE_URL").unwrap_or("app.db".into())).await?;
    let mails = store.tasks::<SendMail>()?;
    mails.enqueue(SendMail { to: "ada".into() }).await?;

    // It runs until Ctrl-C or SIGTERM, in any number of processes, and outlasts a restart of the database.
    Worker::new(&store)
        .task(send)
        .schedule("digest", "0 3 * * * Europe/Berlin", SendMail { to: "all".into() })
        .run()
        .await?;
    Ok(())
}
