//! Lends the idle writer to a caller that may block, which saves a lone write two context switches (DB-80).
//!
//! The caller runs the same code on the same connection, so every check of a commit applies. It waits only for the
//! disk. Waits for the write lock, and restarts of the log, are left to the writer's thread.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::Writer;
use crate::{savepoint::execute, write::Write};

/// Holds the writer while its thread waits for a request.
#[derive(Default)]
pub(crate) struct IdleWriter(Mutex<Option<Box<Writer>>>);

impl IdleWriter {
    /// Lends the writer until a request arrives, the queue closes, or a checkpoint is due. The request stays in the
    /// queue until the writer is back, so that no later write overtakes it.
    pub(super) fn lend_until_needed(&self, writer: Box<Writer>) -> Box<Writer> {
        let shared = Arc::clone(&writer.shared);
        let pause = writer.checkpoints.next_due().unwrap_or(Duration::MAX);

        *self.lock() = Some(writer);
        shared.writes.wait(pause);
        self.lock().take().expect("only this thread takes the writer")
    }

    /// Commits and answers a write on the calling thread. Returns the write if it must join the queue instead.
    pub(crate) fn write_here(&self, write: Box<dyn Write>) -> Result<(), Box<dyn Write>> {
        match self.0.try_lock().as_deref_mut() {
            Ok(Some(writer)) => writer.write_here(write),
            _ => Err(write),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Box<Writer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Writer {
    fn write_here(&mut self, write: Box<dyn Write>) -> Result<(), Box<dyn Write>> {
        self.end_lone_streak_on_overlap();
        let is_lone = self.has_lone_caller() && !self.shared.writes.is_closed();
        let would_pause = self.contention.is_yielding() || self.pacer.may_pause();
        if !is_lone
            || would_pause
            || self
                .checkpoints
                .is_log_full(&self.shared, self.growth.is_low_on_space)
        {
            return Err(write);
        }

        let busy_timeout = self.db.busy_timeout.clone();
        let usual_timeout = self.shared.options.busy_timeout;
        let begun = self.begin(|_, conn| {
            busy_timeout.set(Duration::ZERO);
            let locked = execute(conn, "BEGIN IMMEDIATE");
            busy_timeout.set(usual_timeout);
            locked
        });
        if begun.is_err() {
            return Err(write);
        }

        self.group_commit(begun, write, 1);
        Ok(())
    }
}
