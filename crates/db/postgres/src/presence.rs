//! Tells whether any process has a store open (RELAY-104).
//!
//! Each handle's listening connection shares an advisory lock. The server holds it for as long as the session lasts,
//! so it needs no renewal, and a frozen process keeps it.

use tokio_postgres::error::SqlState;

use crate::{
    Error, Options, connections::Connections, conninfo::process_environment, schema, target::Target,
};

/// The arguments that name the lock. `Options::check` has left no quote in the schema's name.
fn key(schema: &str) -> String {
    format!("x'45534b55'::int, hashtext('{schema}')")
}

/// The statement that shares the lock until the session ends.
pub(crate) fn announce(schema: &str) -> String {
    format!("SELECT pg_advisory_lock_shared({})", key(schema))
}

/// Returns `true` if a handle of any process, including this one, listens on the store of this URL.
pub async fn is_in_use(url: &str) -> Result<bool, Error> {
    let mut options = Options::default();
    let target = Target::parse(url, &mut options, &process_environment)?;
    options.check()?;
    schema::use_preferred(&target, &mut options).await?;

    // The session of a process that has just ended may last a moment longer, so wait for the lock.
    let wait = "SET LOCAL lock_timeout = '2s'";
    let probe = format!("SELECT pg_advisory_xact_lock({})", key(&options.schema));
    let connections = Connections::open(&target, &options, std::sync::Arc::default()).await;
    let locked = connections
        .read_with(wait, options.operation_timeout, &probe, &[])
        .await;
    connections.close();
    match locked {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => Ok(true),
        other => other.map(|_| false),
    }
}
