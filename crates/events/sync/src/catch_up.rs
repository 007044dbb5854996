//! Finds the events that only one side of a synchronisation has, from the newest back to the oldest (RELAY-46).
//!
//! The work is a stack of [`Task`]s, each a filter with a range of time. The main loop advances the top task by one
//! step of a few requests at a time (`steps.rs`). A task finds its events by reconciliation, also called a
//! *comparison*, or else by *pages*, which are `REQ`s with a limit. Two invariants keep the catch-up complete:
//!
//! - The relay's answer is not assumed to be complete, since any relay may cap it. It settles the time back to its
//!   oldest event, and the rest becomes a new task, until the relay has nothing older.
//! - A task stays on the stack until its events have gone to the receiver or the outbox. The work in progress can
//!   therefore be dropped at any time, and only the tasks need saving.
//!
//! This file has the state, and the changes of the current task. `passes.rs` fills the stack.

mod additions;
mod fetching;
mod local_set;
mod paging;
mod passes;
mod rechecking;
mod reconciliation;
mod recovery;
mod relay_limits;
mod result_caps;
mod retries;
mod steps;
mod support_test;
mod task;

use std::collections::{HashSet, VecDeque};

use esker_events_api::Query;
use esker_nostr::{EventId, Filter};

use self::{
    passes::PassSummary, reconciliation::Comparison, relay_limits::RelayLimits, retries::Retries,
    support_test::SupportTest,
};
pub(crate) use self::{
    passes::RelayAccess,
    task::{Purpose, Task},
};
use crate::{Seen, state::State};

/// The remaining tasks, and what the catch-up has learned about the relay.
#[derive(Default)]
pub(crate) struct CatchUp {
    // The remaining work and its result, which are saved.
    /// A stack, whose last task is the current one.
    pub(crate) tasks: Vec<Task>,
    /// Set when uploads were skipped so that they would not hold up downloads. A pass of their own follows.
    pub(crate) owes_upload: bool,
    /// The reasons why events may be missing.
    pub(crate) possible_gaps: Vec<String>,

    // The current task.
    work: TaskProgress,
    pub(crate) retries: Retries,
    /// True if the last step read the first page of a filter that a client has added. Such steps alternate with those
    /// of the current task.
    has_served_addition: bool,

    // The current pass.
    pub(crate) pass: PassSummary,
    /// The recent events that the pass has found, so that it queues none twice. Consecutive pages overlap by a
    /// second, and a step may be repeated.
    found: Seen,
    /// The last 64 bits of each id that a dry run has listed. A dry run transfers nothing, so it may find
    /// an event again after `found` has forgotten it.
    dry_run_ids: HashSet<[u8; 8]>,

    // The relay.
    /// The limits that its answers and refusals have shown.
    limits: RelayLimits,
    /// The test whether it supports reconciliation.
    support_test: SupportTest,
}

/// What is left of the current task. The task has not begun while all of this is empty, and is finished when only its
/// `successors` remain.
#[derive(Default)]
struct TaskProgress {
    /// The events that are yet to be requested.
    needed: VecDeque<EventId>,
    /// The events that were requested and have not arrived.
    asked: HashSet<EventId>,
    /// The events that the relay has listed but not sent. They count as unavailable, unless a recheck shows
    /// that they were removed.
    unsent: Vec<EventId>,
    /// The events to put into the outbox.
    pending_uploads: VecDeque<EventId>,
    /// The search of the store for events to upload, while it lasts.
    listing: Option<Listing>,
    /// The reconciliation that is under way.
    comparison: Option<Comparison>,
    /// The tasks that replace this one when the work above is done. `None` until they are known.
    successors: Option<Vec<Task>>,
    /// True if the task was given up, so that its end does not count as a success in [`Retries`].
    has_failed: bool,
}

impl TaskProgress {
    /// Returns `true` if events are known to be missing here, and have not arrived yet.
    fn is_fetching(&self) -> bool {
        !self.needed.is_empty() || !self.asked.is_empty()
    }
}

/// A paged query for the stored events that the relay lacks.
struct Listing {
    query: Query,
    /// The events that the relay is known to have.
    except: HashSet<EventId>,
    /// True if the relay is first asked which events of each page it has.
    asks_relay: bool,
}

impl CatchUp {
    /// Continues saved work.
    pub(crate) fn resume(&mut self, tasks: Vec<Task>, owes_upload: bool, possible_gaps: Vec<String>) {
        *self = Self {
            tasks,
            owes_upload,
            possible_gaps,
            ..Self::default()
        };
    }

    pub(crate) fn is_done(&self) -> bool {
        self.tasks.is_empty() && !self.owes_upload
    }

    /// Lets later tasks queue the events that earlier ones have found.
    pub(crate) fn forget_found(&mut self) {
        self.found = Seen::default();
    }

    /// Removes the current task if its last step has failed.
    pub(crate) fn take_failing_task(&mut self) -> Option<Task> {
        self.tasks.pop_if(|_| self.retries.is_failing())
    }

    /// The number of events that are known to be missing at the relay, and are not in the outbox yet.
    pub(crate) fn pending_uploads(&self) -> usize {
        self.work.pending_uploads.len()
    }

    /// Returns `true` if the next step needs free slots in the outbox.
    pub(crate) fn needs_free_slots(&self) -> bool {
        !self.work.is_fetching() && !self.work.pending_uploads.is_empty()
    }

    /// Returns `true` if a task downloads, and may therefore be waiting behind the uploads of the current one.
    pub(crate) fn has_downloads(&self) -> bool {
        self.tasks.iter().any(|task| task.direction.downloads())
    }

    /// Leaves the uploads of the current task to a later pass.
    pub(crate) fn postpone_uploads(&mut self) {
        self.work.pending_uploads = VecDeque::new();
        self.work.listing = None;
        self.owes_upload = true;
    }

    /// Forgets the reconciliation, because its connection is gone. Its task begins again.
    pub(crate) fn lose_connection(&mut self) {
        self.work.comparison = None;
        // The relay may hide events from a new connection until it has authenticated, and a recheck would take them for
        // removed.
        self.work.unsent.clear();
    }
}

impl State {
    /// Drops the work in progress, so that the stack can change. The current task stays, and starts again.
    pub(crate) fn restart_task(&mut self) {
        self.end_comparison();
        self.catch_up.work = TaskProgress::default();
        self.catch_up.forget_found();
    }

    /// Replaces the current task with its successors, of which the last runs first.
    fn replace_task(&mut self, mut next: Vec<Task>) {
        self.end_comparison();
        self.catch_up.work = TaskProgress::default();
        if let Some(finished) = self.catch_up.tasks.pop() {
            for task in &mut next {
                task.origin.clone_from(&finished.origin);
            }
            // If the relay turns out to support reconciliation after all, the task is repeated with it.
            self.catch_up.support_test.note_finished(finished);
        }
        self.catch_up.tasks.extend(next);
        self.catch_up_made_progress();
    }

    /// Resets the back-offs after a step has achieved something.
    fn catch_up_made_progress(&mut self) {
        self.catch_up.retries.reset_backoffs();
        self.made_progress();
    }

    /// Plans to upload the stored events of a filter, except those that the relay is known to have.
    fn plan_uploads(&mut self, task: &Task, filter: Filter, except: HashSet<EventId>) {
        if task.direction.uploads() && !filter.matches_nothing() {
            self.catch_up.work.listing = Some(Listing {
                query: Query::new([filter]),
                except,
                asks_relay: false,
            });
        }
    }
}
