//! Finds out whether commits hang for lack of a synchronous standby (RELAY-210).
//!
//! Only a commit can tell. `pg_stat_replication` hides its details from most roles, and lists a frozen standby too.
//!
//! With synchronous replication, each commit that writes waits until a standby confirms it. Health checks call
//! `check_standbys`, which makes a *trial* commit that changes no data.

use std::time::Duration;

use crate::{Database, Error};

/// A commit waits for the standbys only if it has written to the log, which a row lock does. This lock blocks no writer.
/// The table `history` has exactly one row, and `waits_for_standby()` is false on a server without synchronous
/// standbys.
const TRIAL: &str = "SELECT FROM {schema}.history WHERE {schema}.waits_for_standby() FOR KEY SHARE";

/// The longest wait for the trial commit. It is below the five seconds after which health checks give up.
const TIME_LIMIT: Duration = Duration::from_secs(3);

/// The time after which a server that should answer at once counts as silent.
pub fn answer_timeout(database: &Database) -> Duration {
    TIME_LIMIT.min(database.shared().connections.silence().short)
}

/// Makes a trial commit, and fails with [`Error::NoStandby`] if it hangs.
pub async fn check_standbys(database: &Database) -> Result<(), Error> {
    // In a task of its own, the commit is cancelled even if the caller has given up.
    let trial = database.run(async |database| {
        let connections = &database.shared().connections;
        let limit = answer_timeout(&database);
        let connection = connections.connection().await?;
        match connections.write_within(connection, limit, TRIAL).await {
            Err(Error::Timeout { .. }) => Err(Error::NoStandby { after: limit }),
            other => other,
        }
    });
    trial.await
}
