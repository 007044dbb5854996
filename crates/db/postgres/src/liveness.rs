//! Pings a pooled connection that has been idle, before a statement is sent on it. Only a coordination store with
//! its own pool enables this (DB-38).
//!
//! A frozen process, such as a serverless function, does not notice that its connections are closed. A write
//! that fails on such a connection cannot be retried, because the same error can follow a commit.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use tokio::time::timeout;
use tokio_postgres::Client;

use crate::Database;

/// A connection that was used more recently needs no ping, so a busy pool makes no extra round trips.
const PING_AFTER: Duration = Duration::from_millis(500);

/// A gateway that has forgotten a connection may drop its packets without an answer.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes a handle ping its idle connections before it uses them.
pub fn ping_idle_connections(database: &Database) {
    let manager = database.shared().connections.pool.manager();
    manager.liveness.is_enabled.store(true, Relaxed);
}

/// Decides whether the connections of one pool can still be used.
#[derive(Default)]
pub(crate) struct Liveness {
    is_enabled: AtomicBool,
    unanswered_pings: AtomicU64,
}

/// The moment at which a connection was last taken from its pool.
#[derive(Clone, Copy)]
pub(crate) struct Checkout {
    /// This is the wall clock, because the monotonic clock stands still while a machine is suspended.
    time: SystemTime,
    unanswered_pings: u64,
}

impl Liveness {
    pub(crate) fn checkout(&self) -> Checkout {
        Checkout {
            time: SystemTime::now(),
            unanswered_pings: self.unanswered_pings.load(Relaxed),
        }
    }

    pub(crate) async fn is_alive(&self, client: &Client, last: Checkout) -> bool {
        if !self.is_enabled.load(Relaxed) || last.time.elapsed().is_ok_and(|idle| idle < PING_AFTER) {
            return true;
        }

        // One timeout discards all idle connections, so that a call does not wait for each in turn.
        if last.unanswered_pings != self.unanswered_pings.load(Relaxed) {
            return false;
        }

        // The ping is the protocol's `Sync` message, which runs no statement.
        let Ok(answer) = Box::pin(timeout(PING_TIMEOUT, client.check_connection())).await else {
            self.unanswered_pings.fetch_add(1, Relaxed);
            return false;
        };
        answer.is_ok()
    }
}
