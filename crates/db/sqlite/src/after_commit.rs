//! The work that the writes of one transaction leave for its commit: hooks and wakes.
//!
//! When a write is undone, its hooks and wakes are dropped with it.

use std::{
    any::{Any, TypeId},
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
};

use esker_db_api::{WakeHub, panic_message};

use crate::wakes::Wakes;

pub(crate) type Hook = Box<dyn FnOnce() + Send>;

/// The after-commit hooks and the wakes of one transaction, and the other state that its writes share.
#[derive(Default)]
pub(crate) struct AfterCommit {
    pub(crate) hooks: Vec<Hook>,
    pub(crate) wakes: Wakes,
    /// A write of the transaction found the file damaged.
    pub(crate) found_damage: bool,
    /// A write was refused because it grew the file into the disk space that is kept in reserve (`space.rs`). This is
    /// set even if the write's closure hides the error.
    pub(crate) found_no_space: bool,
    /// The pages that the file may have, if that is limited now.
    pub(crate) page_limit: Option<u32>,
    /// The values that the transaction's writes share, by type.
    pub(crate) shared: HashMap<TypeId, Rc<dyn Any>>,
}

/// The numbers of hooks and wakes at the start of a savepoint.
#[derive(Clone, Copy)]
pub(crate) struct AfterCommitLen {
    hooks: usize,
    wakes: usize,
}

impl AfterCommit {
    pub(crate) fn len(&self) -> AfterCommitLen {
        AfterCommitLen {
            hooks: self.hooks.len(),
            wakes: self.wakes.len(),
        }
    }

    /// Drops the hooks and wakes that were added since.
    pub(crate) fn truncate(&mut self, AfterCommitLen { hooks, wakes }: AfterCommitLen) {
        self.hooks.truncate(hooks);
        self.wakes.truncate(wakes);
    }

    /// Wakes this process's listeners, then runs the hooks in order. Wakes come first, so that no hook delays
    /// them.
    pub(crate) fn run(self, hub: &WakeHub) {
        self.wakes.send(hub);
        for hook in self.hooks {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(hook)) {
                tracing::error!(panic = panic_message(&*panic), "an after-commit hook panicked");
            }
        }
    }
}
