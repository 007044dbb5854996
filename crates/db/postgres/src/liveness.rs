//! Finds pooled connections that have gone silent, for example because a gateway has forgotten them.
//!
//! - A coordination store with its own pool pings a connection that has been idle, before it sends a statement (DB-38).
//!   A frozen process, such as a serverless function, does not notice that its connections are closed. A write
//!   that fails on such a connection cannot be retried, because the same error can follow a commit.
//! - A short read needs no ping, because it can be [repeated](read_promptly) (DB-66).
//!
//! Connections usually go silent together, so one timeout discards all others. A call then does not wait for each in turn.
//!
//! The pool counts these timeouts, and each connection remembers the count at its last checkout.
//! The pool discards a connection whose count is out of date.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use futures_util::future::{Either, select};
use tokio::time::timeout;
use tokio_postgres::{Client, Row};

use crate::{Database, Error, Parameter, Planner, standbys::answer_timeout};

/// A connection that was used more recently needs no ping, so a busy pool makes no extra round trips.
const PING_AFTER: Duration = Duration::from_millis(500);

/// A gateway that has forgotten a connection may drop its packets without an answer.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes a handle ping its idle connections before it uses them.
pub fn ping_idle_connections(database: &Database) {
    let manager = database.shared().connections.pool.manager();
    manager.liveness.pings_idle_connections.store(true, Relaxed);
}

/// Runs a read that takes the server almost no time, and that other work queues behind. While it has no answer, it is
/// repeated on a new connection every few seconds. The first attempt goes on meanwhile, because it may only be slow.
pub async fn read_promptly(
    database: &Database,
    planner: Planner,
    template: &str,
    parameters: &[Parameter<'_>],
) -> Result<Vec<Row>, Error> {
    let time_limit = answer_timeout(database);
    let read = |limit| database.read_planned(planner, limit, template, parameters);
    // The first attempt is limited only by the operation timeout.
    let mut first = pin!(read(Duration::MAX));
    if let Ok(rows) = timeout(time_limit, &mut first).await {
        return rows;
    }

    let liveness = &database.shared().connections.pool.manager().liveness;
    let repeats = Box::pin(async {
        loop {
            // This makes the pool discard all present connections, including those of abandoned attempts, so the read
            // gets a new one.
            liveness.note_silence();

            // The inner limit cancels the statement. The outer one also covers the attempt to connect.
            match timeout(2 * time_limit, read(time_limit)).await {
                Ok(Err(Error::Timeout { .. })) | Err(_) => {}
                Ok(rows) => return rows,
            }
        }
    });
    match select(first, repeats).await {
        Either::Left((rows, _)) | Either::Right((rows, _)) => rows,
    }
}

/// Decides whether the connections of one pool can still be used.
#[derive(Default)]
pub(crate) struct Liveness {
    pings_idle_connections: AtomicBool,
    /// The number of times that a connection was found silent. Connections from before the last time are discarded.
    silences: AtomicU64,
}

/// The moment at which a connection was last taken from its pool.
#[derive(Clone, Copy)]
pub(crate) struct Checkout {
    /// This is the wall clock, because the monotonic clock stands still while a machine is suspended.
    time: SystemTime,
    /// The pool's count of silences at that moment.
    silences: u64,
}

impl Liveness {
    pub(crate) fn checkout(&self) -> Checkout {
        Checkout {
            time: SystemTime::now(),
            silences: self.silences.load(Relaxed),
        }
    }

    /// Records that a connection has not answered, which makes all present connections count as dead.
    fn note_silence(&self) {
        self.silences.fetch_add(1, Relaxed);
    }

    /// Returns `true` if a connection that was last taken from the pool at `last` may be used again.
    pub(crate) async fn is_alive(&self, client: &Client, last: Checkout) -> bool {
        if last.silences != self.silences.load(Relaxed) {
            return false;
        }
        if !self.pings_idle_connections.load(Relaxed)
            || last.time.elapsed().is_ok_and(|idle| idle < PING_AFTER)
        {
            return true;
        }

        // The ping is the protocol's `Sync` message, which runs no statement.
        let Ok(answer) = Box::pin(timeout(PING_TIMEOUT, client.check_connection())).await else {
            self.note_silence();
            return false;
        };
        answer.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use esker_testing::{postgres, wire::Wire};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn db_38_a_connection_that_was_unused_for_half_a_second_has_two_seconds_to_answer() {
        let database = postgres::Database::new();
        let wire = Wire::to(&database.url());
        let client = postgres::connect(wire.url()).await.unwrap();
        let liveness = Liveness::default();
        let unused_for = |milliseconds| Checkout {
            time: SystemTime::now() - Duration::from_millis(milliseconds),
            ..liveness.checkout()
        };

        // From here on no ping is answered, so a connection passes only without one.
        wire.stall();
        tokio::time::pause();
        assert!(
            liveness.is_alive(&client, unused_for(60_000)).await,
            "pings are off"
        );
        liveness.pings_idle_connections.store(true, Relaxed);
        assert!(liveness.is_alive(&client, unused_for(300)).await);

        let other_connection = liveness.checkout();
        let began = Instant::now();
        assert!(!liveness.is_alive(&client, unused_for(500)).await);
        assert!((2000..=2001).contains(&began.elapsed().as_millis()));

        // The other connections are discarded without a ping of their own, but new ones are not.
        let other_connection = Checkout {
            time: SystemTime::now(),
            ..other_connection
        };
        assert!(!liveness.is_alive(&client, other_connection).await);
        assert!(liveness.is_alive(&client, liveness.checkout()).await);

        // A clock that was set back says nothing about the time since the last use.
        let before_clock_change = Checkout {
            time: SystemTime::now() + Duration::from_hours(1),
            ..liveness.checkout()
        };
        assert!(!liveness.is_alive(&client, before_clock_change).await);
    }
}
