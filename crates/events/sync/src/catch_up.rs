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

mod additions;
mod fetching;
mod local_set;
mod paging;
mod rechecking;
mod reconciliation;
mod recovery;
mod relay_limits;
mod result_caps;
mod steps;
mod support_test;
mod task;

use std::{
    collections::{HashSet, VecDeque},
    time::Duration,
};

use esker_events_api::{Backoff, Query};
use esker_nostr::{EventId, Filter, PublicKey};
use tokio::time::Instant;

pub(crate) use self::task::{Purpose, Task};
use self::{reconciliation::Comparison, relay_limits::RelayLimits, support_test::SupportTest};
use crate::{
    Direction, Seen, options::Options, outbox::RATE_LIMIT_BACKOFF, state::State, subscription::OVERLAP,
};

/// The remaining tasks, and what the catch-up has learned about the relay.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct CatchUp {
    /// A stack, whose last task is the current one.
    pub(crate) tasks: Vec<Task>,
    /// The progress of the current task, which is not saved.
    work: TaskProgress,
    /// Set when uploads were skipped so that they would not hold up downloads. A pass of their own follows.
    pub(crate) owes_upload: bool,
    pub(crate) possible_gaps: Vec<String>,
    /// The limits of the relay that its answers and refusals have shown.
    limits: RelayLimits,
    /// The test whether the relay supports reconciliation.
    support_test: SupportTest,
    /// True if the last step read the first page of a filter that a client has added. Such steps alternate with those
    /// of the current task.
    has_served_addition: bool,
    /// The recent events that this pass has queued, so that it queues none twice. Consecutive pages overlap by a
    /// second, and a step may be repeated.
    handled: Seen,
    /// The last 64 bits of each id that a dry run has listed. A dry run transfers nothing, so it may find
    /// an event again after `handled` has forgotten it.
    dry_run_ids: HashSet<[u8; 8]>,
    /// The back-off that counts the current step's failures since the last progress.
    attempts: Backoff,
    narrowings: Narrowings,
    /// Applies while the relay limits the rate.
    rate_backoff: Backoff,
    /// The earliest time of the next step, after a refusal.
    pub(crate) not_before: Instant,
    /// The time that this pass has spent on pages. The pause before a mirror's next pass is a multiple of it.
    pub(crate) paging_time: Duration,
    /// True if the tasks cover all time, and not only the recent events. Resumed tasks do not count.
    pub(crate) is_whole_pass: bool,
    /// True once a page was read.
    pub(crate) has_paged: bool,
    pub(crate) access: RelayAccess,
}

/// Whether the relay serves this pass at all.
#[derive(PartialEq, Eq)]
pub(crate) enum RelayAccess {
    /// It has neither served nor refused a request.
    Unknown,
    /// It has served no request, and has refused the last one for this reason.
    Refused(String),
    /// It has served at least one request.
    Served,
}

/// The consecutive refusals after which a task was retried with narrower filters.
#[derive(Default)]
struct Narrowings {
    of_pages: u32,
    of_reconciliations: u32,
}

impl Narrowings {
    fn count_mut(&mut self, reconciles: bool) -> &mut u32 {
        if reconciles {
            &mut self.of_reconciliations
        } else {
            &mut self.of_pages
        }
    }
}

/// What is left of the current task.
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
    /// True if the task was given up, so that its end does not reset its count in `Narrowings`.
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

/// The pauses between the attempts of one step.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

impl CatchUp {
    pub(crate) fn new() -> Self {
        Self {
            tasks: Vec::new(),
            work: TaskProgress::default(),
            owes_upload: false,
            possible_gaps: Vec::new(),
            limits: RelayLimits::default(),
            support_test: SupportTest::default(),
            has_served_addition: false,
            handled: Seen::default(),
            dry_run_ids: HashSet::new(),
            attempts: RETRY,
            narrowings: Narrowings::default(),
            rate_backoff: RATE_LIMIT_BACKOFF,
            not_before: Instant::now(),
            paging_time: Duration::ZERO,
            is_whole_pass: false,
            has_paged: false,
            access: RelayAccess::Unknown,
        }
    }

    /// Continues saved work.
    pub(crate) fn resume(&mut self, tasks: Vec<Task>, owes_upload: bool, possible_gaps: Vec<String>) {
        *self = Self {
            tasks,
            owes_upload,
            possible_gaps,
            ..Self::new()
        };
    }

    /// Replaces all tasks with a pass through all events of the filters.
    fn plan_whole_pass(&mut self, filters: &[Filter], direction: Direction) {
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
        self.handled = Seen::default();
        self.owes_upload = false;
        self.is_whole_pass = true;
    }

    pub(crate) fn is_done(&self) -> bool {
        self.tasks.is_empty() && !self.owes_upload
    }

    /// Returns `true` if a whole pass has begun, and the relay has neither served nor refused any of it.
    pub(crate) fn is_unread_pass(&self) -> bool {
        self.is_whole_pass && self.access == RelayAccess::Unknown
    }

    /// Empties `handled`, so that later tasks do not skip the events that earlier ones have found.
    pub(crate) fn forget_handled(&mut self) {
        self.handled = Seen::default();
    }

    /// Removes the current task if its last step has failed.
    pub(crate) fn take_failing_task(&mut self) -> Option<Task> {
        self.tasks.pop_if(|_| self.attempts.taken() > 0)
    }

    /// The number of events that are known to be missing at the relay, and are not in the outbox yet.
    pub(crate) fn pending_uploads(&self) -> usize {
        self.work.pending_uploads.len()
    }

    /// Returns `true` if the next step needs free slots in the outbox.
    pub(crate) fn needs_free_slots(&self) -> bool {
        !self.work.is_fetching() && !self.work.pending_uploads.is_empty()
    }

    /// Returns `true` if downloads are waiting behind the uploads of the current task.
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

    /// Drops the work in progress, so that the stack can change. The current task stays, and starts again.
    pub(crate) fn restart_task(&mut self) {
        self.end_comparison();
        self.catch_up.work = TaskProgress::default();
        self.catch_up.handled = Seen::default();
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
        self.catch_up.attempts.reset();
        self.catch_up.rate_backoff.reset();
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
