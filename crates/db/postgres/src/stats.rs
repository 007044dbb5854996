//! Counters of one handle.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use esker_db_api::Counter;

/// The work that a handle has done since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Statements sent, without commits and without those that open the handle.
    pub statements: u64,
    /// Batches of concurrent calls: each is one statement and one commit.
    pub batches: u64,
    /// Statements that sent wakes to other processes (CW-05).
    pub notifications: u64,
    /// Vacuums of tables that had lost many row versions (CQ-08).
    pub vacuums: u64,
    /// Reads that found something new although no wake had announced it (CW-05).
    pub lost_wakes: u64,
    /// Times that the listening connection was lost and opened again (CW-08).
    pub reconnects: u64,
    /// Times that every listener was woken because no notifications arrive (CW-08).
    pub polls: u64,
    /// Channels with listeners.
    pub channels: usize,
    /// `true` once every [deferred index](crate::DeferredIndex) is built.
    pub indexes_ready: bool,
}

/// The live values behind `Stats`, whose fields have the same meanings.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) statements: Counter,
    pub(crate) batches: Counter,
    pub(crate) notifications: Counter,
    pub(crate) vacuums: Counter,
    pub(crate) lost_wakes: Counter,
    pub(crate) reconnects: Counter,
    pub(crate) polls: Counter,
    pub(crate) indexes_ready: AtomicBool,
}

impl Counters {
    /// Reads the counters.
    pub(crate) fn stats(&self, channels: usize) -> Stats {
        Stats {
            statements: self.statements.get(),
            batches: self.batches.get(),
            notifications: self.notifications.get(),
            vacuums: self.vacuums.get(),
            lost_wakes: self.lost_wakes.get(),
            reconnects: self.reconnects.get(),
            polls: self.polls.get(),
            channels,
            indexes_ready: self.indexes_ready.load(Relaxed),
        }
    }
}
