//! The ways in which a client changes the catch-up's stack of tasks. `planning.rs` decides which tasks are needed.
//!
//! The work in progress belongs to the top task. So a change either leaves that task on top, or restarts it first.

use std::mem;

use esker_nostr::Filter;

use super::{Client, sets};
use crate::{
    Direction,
    catch_up::{CatchUp, Purpose, Task},
    state::State,
};

impl State {
    /// Adds tasks behind all others, so that the current one keeps its progress (SYNC-12).
    pub(super) fn add_without_interrupting(&mut self, tasks: impl IntoIterator<Item = Task>) {
        // The new tasks must not skip the events that earlier tasks have found.
        self.catch_up.forget_found();
        for task in tasks {
            self.catch_up.enqueue(task);
        }
    }

    /// Adds tasks whose events are fetched before those of the current one, which starts again afterwards. The last
    /// of them runs first.
    pub(super) fn interrupt_with(&mut self, tasks: impl IntoIterator<Item = Task>) {
        self.restart_task();

        // A task whose last step has failed may be why the relay hung up. It stays on top, because the progress of
        // other tasks would reset its count of attempts, and it would never be split into smaller requests.
        let failing = self.catch_up.take_failing_task();
        for task in tasks {
            self.catch_up.add_unless_planned(task);
        }
        self.catch_up.tasks.extend(failing);
    }

    /// Drops all tasks, with their work in progress and their possible gaps.
    pub(super) fn discard_tasks(&mut self) {
        self.restart_task();
        let was_interrupted = false;
        self.catch_up.start_over(was_interrupted);
    }
}

impl CatchUp {
    /// Adds a task, unless an unfinished one contains it. A task for events goes on top of the stack. A task for
    /// deletion requests goes to the bottom, because they are kept only if their targets are stored.
    pub(super) fn add_unless_planned(&mut self, task: Task) {
        let tasks = &mut self.tasks;
        // A *plain* filter can be intersected with others, for example because it has no limit. If the app drops a
        // filter, its tasks are cut down to what the remaining plain filters need. So only a task with a plain origin
        // may rely on a task with another origin.
        let is_plain = task.origin.as_deref().is_none_or(sets::is_plain);
        let is_planned = tasks.iter().any(|other| {
            other.direction == task.direction
                && other.purpose == task.purpose
                && (is_plain || other.origin == task.origin)
                && sets::contains(&other.filter, &task.filter)
        });
        match task.purpose {
            _ if is_planned => {}
            Purpose::Events | Purpose::Messages => tasks.push(task),
            Purpose::Deletions | Purpose::DeletionLookup { .. } => tasks.insert(0, task),
        }
    }
}

impl Client {
    /// Narrows each task that reaches beyond the current filters, and takes the cancelled part out of the coverage.
    /// The tasks that are still wanted in full keep their progress.
    pub(super) fn cancel_unwanted_tasks(&mut self, state: &mut State) {
        // If the current task is about to change, discard its work in progress.
        if state
            .catch_up
            .tasks
            .last()
            .is_some_and(|task| !self.is_wanted(&state.filters, task))
        {
            state.restart_task();
        }

        for task in mem::take(&mut state.catch_up.tasks) {
            if self.is_wanted(&state.filters, &task) {
                state.catch_up.tasks.push(task);
                continue;
            }

            let origin = task.origin.as_deref();
            let wanted = if task.direction == Direction::Up {
                self.coverage.restrict_uploads(&self.uploads, origin);
                &self.uploads
            } else {
                self.coverage.restrict_downloads(&state.filters, origin);
                self.has_new_downloads = true;
                &state.filters
            };
            let pieces = sets::restrict(&task.filter, wanted);
            state
                .catch_up
                .tasks
                .extend(pieces.into_iter().map(|piece| task.with(piece)));
        }
    }

    /// Returns `true` if the current filters still ask for all events of a task.
    fn is_wanted(&self, downloads: &[Filter], task: &Task) -> bool {
        let wanted = if task.direction == Direction::Up {
            &self.uploads
        } else {
            downloads
        };
        let is_covered = |filter: &Filter| sets::difference(filter, wanted).is_empty();
        match task.purpose {
            // A task that reads deletion requests cannot be compared with the filters, so it stays while any is left.
            Purpose::Deletions => !wanted.is_empty(),
            // The task of a filter with a limit changes its own filter as it progresses. So a task is also wanted if
            // its origin, the app's filter that it serves, is covered.
            Purpose::Events | Purpose::Messages | Purpose::DeletionLookup { .. } => {
                is_covered(&task.filter) || task.origin.as_deref().is_some_and(is_covered)
            }
        }
    }
}
