//! Serves a held transaction on the writer's thread (CT-01 to CT-05).

use super::{Writer, answer};
use crate::{
    Error,
    after_commit::AfterCommit,
    pacer::Pacer,
    requests::{BeginHeld, HeldCall, HeldCalls},
    savepoint::roll_back,
    work_queue::Popped,
};

impl Writer {
    /// Serves one held transaction from its begin to its end. All other writes wait.
    pub(super) fn run_held_transaction(&mut self, begin: BeginHeld) {
        let BeginHeld { calls, caller } = begin;
        if caller.is_closed() {
            return;
        }

        // From here on, closing the database ends this transaction too.
        if !self.shared.begin_held(&calls) {
            drop(caller.send(Err(Error::Closed)));
            return;
        }

        match self.begin(Pacer::begin) {
            Ok(()) => {
                drop(caller.send(Ok(())));
                let reason = self.serve_held(&calls);
                calls.end(reason);
            }
            Err(error) => drop(caller.send(Err(error))),
        }
        self.shared.end_held();
    }

    /// Runs the calls of a held transaction until it ends. Returns the error that later calls get, which is
    /// `Error::Closed` after a commit or a rollback.
    fn serve_held(&mut self, calls: &HeldCalls) -> Error {
        let idle = self.shared.options.idle_transaction;
        let mut after = AfterCommit {
            page_limit: self.growth.limit,
            ..AfterCommit::default()
        };

        let reason = loop {
            match calls.queue.pop_within(idle) {
                Popped::Item(HeldCall::Run(mut write)) => {
                    let result = self.run_write(&mut *write, &mut after);
                    if let Err(error) = &result {
                        write.fail(error);
                    }
                    if write.found_disk_full() {
                        self.note_disk_full(true);
                    }
                    answer(write);
                    if let Err(error) = result {
                        return error;
                    }
                }
                Popped::Item(HeldCall::Commit(caller)) => {
                    match self.commit(&after, true) {
                        Ok(()) => {
                            self.note_disk_full(false);
                            after.run(&self.shared.hub);
                            self.when_durable(move |flushed| drop(caller.send(flushed)));
                            self.restore_detector.after_commit(&self.db.conn, &self.shared);
                        }
                        Err(error) => {
                            if error.is_full() {
                                self.note_disk_full(true);
                            }
                            drop(caller.send(Err(error)));
                        }
                    }
                    return Error::Closed;
                }
                Popped::Item(HeldCall::Rollback(caller)) => {
                    self.undo_held();
                    drop(caller.send(Ok(())));
                    return Error::Closed;
                }
                Popped::TimedOut => break Error::IdleTransaction(idle),
                Popped::Closed => break Error::Closed,
            }
        };

        self.undo_held();
        reason
    }

    fn undo_held(&self) {
        self.shared.counters.rollbacks.increment();
        roll_back(&self.db.conn);
    }
}
