//! Finds out whether commits hang for lack of a synchronous standby (RELAY-210).
//!
//! Only a commit can tell. `pg_stat_replication` hides its details from most roles, and lists a frozen standby too.

use std::time::Duration;

use crate::{Database, Error};

/// A commit waits for the standbys only if it has written to the log, which a row lock does. This lock blocks no writer.
const TRIAL: &str = "SELECT FROM {schema}.history WHERE {schema}.waits_for_standby() FOR KEY SHARE";

/// Health checks give up after five seconds.
const TIME_LIMIT: Duration = Duration::from_secs(3);

/// The time after which a server that should answer at once counts as silent.
pub fn patience(database: &Database) -> Duration {
    TIME_LIMIT.min(database.shared().connections.silence().short)
}

/// Makes a trial commit, and fails with [`Error::NoStandby`] if it hangs.
pub async fn check_standbys(database: &Database) -> Result<(), Error> {
    // In a task of its own, the commit is cancelled even if the caller has given up.
    let trial = database.run(async |database| {
        let connections = &database.shared().connections;
        let limit = patience(&database);
        let connection = connections.connection().await?;
        match connections.write_within(connection, limit, TRIAL).await {
            Err(Error::Timeout { .. }) => Err(Error::NoStandby { after: limit }),
            other => other,
        }
    });
    trial.await
}
