//! Plans the tasks of a pass. A *whole* pass covers all time. After a lost connection, a shorter one covers the time
//! since the last contact.

use std::time::Duration;

use esker_nostr::{Filter, PublicKey};

use super::{CatchUp, Purpose, Task, TaskProgress};
use crate::{Direction, options::Options, state::State, subscription::OVERLAP};

/// How a pass has gone so far.
#[derive(Default)]
pub(crate) struct PassSummary {
    /// True if the tasks cover all time, and not only the recent events. Resumed tasks do not count.
    pub(crate) is_whole: bool,
    /// True once a page was read, or saved tasks were resumed. Only then does a one-shot sync save its tasks.
    pub(crate) has_paged: bool,
    /// The time that was spent on pages. The pause before a mirror's next pass is a multiple of it.
    pub(crate) paging_time: Duration,
    pub(crate) access: RelayAccess,
}

/// Whether the relay serves this pass at all.
#[derive(Default, PartialEq, Eq)]
pub(crate) enum RelayAccess {
    /// It has neither served nor refused a request.
    #[default]
    Unknown,
    /// It has served no request, and has refused the last one for this reason.
    Refused(String),
    /// It has served at least one request.
    Served,
}

impl CatchUp {
    /// Replaces all tasks with a pass through all events of the filters.
    pub(super) fn plan_whole_pass(&mut self, filters: &[Filter], direction: Direction) {
        let mut tasks = Vec::new();
        // The stack runs its last task first.
        for filter in filters.iter().rev() {
            // With a limit, the newest matches differ between the two sides, so each direction needs its own task.
            let splits = filter.limit.is_some() && direction == Direction::Both;
            let directions = if splits {
                vec![Direction::Up, Direction::Down]
            } else {
                vec![direction]
            };
            tasks.extend(
                directions
                    .into_iter()
                    .map(|direction| Task::new(filter.clone(), direction)),
            );
        }

        self.tasks = tasks;
        self.dry_run_ids.clear();
        self.work = TaskProgress::default();
        self.forget_found();
        self.owes_upload = false;
        self.pass.is_whole = true;
    }

    /// Returns `true` if a whole pass has begun, and the relay has neither served nor refused any of it.
    pub(crate) fn is_unread_pass(&self) -> bool {
        self.pass.is_whole && self.pass.access == RelayAccess::Unknown
    }
}

impl State {
    /// Begins a pass through all events of the filters, and then through their withdrawals and the user's
    /// private messages.
    pub(crate) fn begin_pass(&mut self, options: &Options, direction: Direction) {
        let filters = if options.skips_events {
            &[][..]
        } else {
            &self.filters
        };
        self.catch_up.plan_whole_pass(filters, direction);

        let user = self.peer.keys.as_ref().filter(|_| options.has_users_key);
        let mut extra_downloads = Vec::new();
        for filter in self.filters.iter().filter(|_| direction.downloads()) {
            extra_downloads.extend(options.withdrawal_task(filter));
            extra_downloads.extend(user.map_or_default(|user| message_tasks(filter, options, user.public())));
        }
        // At the bottom of the stack, they run last.
        self.catch_up.tasks.splice(..0, extra_downloads);
    }

    /// Adds a task for each filter's events since the last contact, if there was one.
    pub(crate) fn plan_since_contact(&mut self, direction: Direction) {
        let Some(contact) = self.contact else { return };
        for filter in self.filters.clone() {
            let since = filter.since.max(Some(contact - OVERLAP));
            self.add_recent(Filter { since, ..filter }, direction);
        }
    }

    /// Puts a task for the newest events on top of the stack, unless the current task still covers them.
    fn add_recent(&mut self, filter: Filter, direction: Direction) {
        // A task covers the filter if it differs at most in an earlier `since`.
        let covers = |task: &Task| {
            (task.direction == direction || task.direction == Direction::Both)
                && task.filter.since <= filter.since
                && task.filter
                    == Filter {
                        since: task.filter.since,
                        ..filter.clone()
                    }
        };

        if !self.catch_up.tasks.last().is_some_and(covers) {
            self.catch_up.tasks.push(Task::new(filter, direction));
        }
        self.restart_task();
    }
}

/// The tasks for a user's private events that match a filter without kinds.
fn message_tasks(filter: &Filter, options: &Options, user: PublicKey) -> Vec<Task> {
    let kinds = options.excluded_kinds(filter);
    let private = filter.clone().kinds(kinds.iter().copied());
    // Some relays serve private events only to a filter that names the key.
    let filters = match filter {
        _ if kinds.is_empty() || filter.limit.is_some() || filter.search.is_some() => Vec::new(),
        Filter {
            authors: None, tags, ..
        } if tags.is_empty() => {
            vec![
                private.clone().authors([user]),
                private.tag('p', [user.to_string()]),
            ]
        }
        _ => vec![private],
    };
    let task = |filter| Task::new(filter, Direction::Down).with_purpose(Purpose::Messages);
    filters.into_iter().map(task).collect()
}
