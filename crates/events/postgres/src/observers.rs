//! Delivers the commits of other processes to this one's observers and caches, in offset order.
//!
//! Several relays share one database. Each follows its change log, and reads it again after a wake.
//!
//! The *known offset* is the newest one that was delivered. A mutex guards it. This process's own writes take that
//! mutex too, which keeps all deliveries in order.

use std::{sync::Weak, time::Duration};

use crate::{fail_over, log, shared::SharedState};
use esker_db_api::RESERVED;
use esker_db_postgres::{Channel, Error, WakeReceiver};

/// The channel on which relays wake each other after a commit.
pub(crate) fn channel() -> Channel {
    Channel::new(format!("{RESERVED}events"))
}

/// Follows the log until the store is dropped or closed. A wake may be lost, so this also polls at intervals.
pub(crate) async fn follow(shared: Weak<SharedState>, mut wakes: WakeReceiver, interval: Duration) {
    while wakes.recv_timeout(interval).await.is_ok() {
        let Some(shared) = shared.upgrade() else { return };
        if let Err(error) = shared.catch_up().await {
            tracing::warn!(%error, "events from other relays will reach live subscribers late");
        }
    }
}

impl SharedState {
    /// Tells the observers of everything that was committed so far.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let seen = *self.lock_known_offset().await;
        let mut state = log::state(&self.database).await?;
        // The log ends before an offset that it once had, so commits were lost, and `resume` makes the jump. A
        // standby is exempt, because it may only be lagging.
        if state.end.offset() < seen && !self.database.is_standby() {
            fail_over::resume(&self.database, seen).await?;
            state = log::state(&self.database).await?;
        }

        // The offsets have jumped since the last delivery, so delivered events may have been lost.
        if seen < state.resumed_at {
            self.warn_if_lost(seen).await;
        }

        let newest = state.end.offset();
        loop {
            // The lock is released after each page, so that this process's writes can run in between.
            let mut known = self.lock_known_offset().await;
            if *known >= newest {
                return Ok(());
            }
            self.deliver_next(&mut known, newest).await?;
        }
    }

    /// Delivers the next page of changes up to `until`, and advances `known`, the newest delivered offset.
    pub(crate) async fn deliver_next(&self, known: &mut i64, until: i64) -> Result<(), Error> {
        if !self.has_observers() && self.heads.followed().is_none() {
            // Nobody needs the changes, so they are skipped. If a query has started the head cache just now, the empty
            // range at `until` shows the cache that it has missed changes.
            self.update_caches(until, until, &[]);
            *known = until;
            return Ok(());
        }

        let next = log::changes_for_observers(self, *known, until).await?;
        // This page crosses the jump of a fail-over, which an empty list of changes announces to the observers.
        if (*known + 1..=next.up_to).contains(&next.state.resumed_at) {
            self.call_observers_with(&[]);
        }

        *known = next.up_to;
        // Tell the tasks that wait for the lock that its holder is not stuck.
        self.note_progress();
        self.update_caches(next.after, next.up_to, &next.changes);
        self.call_observers(&next.changes);
        Ok(())
    }
}
