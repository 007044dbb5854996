//! Commands on queues, streams, locks and schedules: opening their store, and waiting out failures of its database.

use std::time::Duration;

use esker_coord::{Error, Store};

use crate::{
    context::Context,
    exit::Exit,
    store::{self, Access, Purpose},
};

/// Runs `work` on the configured store, and closes the store afterwards.
pub(crate) async fn run(
    context: &Context,
    access: Access,
    work: impl AsyncFnOnce(&Store) -> anyhow::Result<Exit>,
) -> anyhow::Result<Exit> {
    let store = store::open(&context.config, Purpose::Coordination, access).await?;
    let exit = work(store.coordination()?).await;
    store.close().await;
    exit
}

/// Like [`run`], for a command that runs until it is stopped: it waits for a database that is not there yet.
pub(crate) async fn run_when_available(
    context: &Context,
    access: Access,
    work: impl AsyncFnOnce(&Store) -> anyhow::Result<Exit>,
) -> anyhow::Result<Exit> {
    let open = async || store::open(&context.config, Purpose::Coordination, access).await;
    let Some(store) = context.unless_interrupted(store::when_available(open)).await? else {
        return Ok(Exit::Interrupted);
    };
    let exit = work(store.coordination()?).await;
    store.close().await;
    exit
}

/// The pause after a failure of the database: a server needs time to come back.
const PAUSE: Duration = Duration::from_secs(1);

/// Pauses before the next try if the database failed. Any other error is returned, as a retry would not help.
pub(crate) async fn pause_before_retry(store: &Store, error: Error) -> Result<(), Error> {
    if store.is_closed() || !matches!(error, Error::Database { .. }) {
        return Err(error);
    }
    tracing::warn!(error = error.report(), "the database failed; retrying");
    tokio::time::sleep(PAUSE).await;
    Ok(())
}
