//! Finds the events that only one side of a synchronisation has, from the newest back to the oldest (RELAY-46).
//!
//! The work is a stack of tasks, each a filter with a range of time. The main loop advances the top task by one *step*
//! of a few requests at a time. A task finds its events by reconciliation (NIP-77), also called a *comparison*, or else
//! by *pages*, which are `REQ`s with a limit. Two invariants keep the catch-up complete:
//!
//! - The relay's answer is not assumed to be complete, since any relay may cap it. It settles the time back to its
//!   oldest event, and the rest becomes a new task, until the relay has nothing older.
//! - A task stays on the stack until its events have gone to the receiver or the outbox. The work in progress can
//!   therefore be dropped at any time, and only the tasks need saving.

mod additions;
mod fetching;
mod paging;
mod probe;
mod rechecking;
mod reconciliation;
mod recovery;
mod result_caps;

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{Backoff, Query, sums::PRIVATE};
use esker_nostr::{Canonical, EventFields as _, EventId, Filter, Keys, PublicKey, kind};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::{probe::Probe, reconciliation::Comparison, recovery::RelayLimits};
use crate::{
    Direction, Error, Failure, Progress, Seen, Synchronisation,
    options::Options,
    outbox::RATE_LIMIT_BACKOFF,
    state::State,
    status,
    subscription::OVERLAP,
    withdrawals::{WITHDRAWALS, expand_lookup},
};

/// The events of one filter, in a range of time.
#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) filter: Filter,
    pub(crate) direction: Direction,
    pub(crate) purpose: Purpose,
    /// The client's filter that the task serves. It is not saved, so it is unknown after a restart.
    pub(crate) origin: Option<Arc<Filter>>,
    /// True if the task fetches the events of a filter that a client has just added, until its first page is requested.
    /// That page goes ahead of the other tasks, because the user is probably waiting for it.
    is_new_addition: bool,
    /// Set once reconciliation has failed for this task.
    by_pages: bool,
    /// True if the relay is known to have an event whose `created_at` is the filter's `until`. If a page lacks that
    /// event, the relay treats `until` as exclusive.
    has_last_second: bool,
    /// A larger page size, if the events of a single second do not fit in the usual page.
    page: Option<u64>,
}

/// The use that a task makes of its filter. Only `Events` can upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    /// Transfers the events that match.
    Events,
    /// Downloads the private events of the key's user, which a relay does not list for a filter without kinds.
    Messages,
    /// Reads the withdrawals that match, and keeps those whose targets are stored.
    Deletions,
    /// Reads the stored events that match, and turns into `Deletions` tasks for the requests that may delete them.
    /// `since` is the earliest time for which the relay is asked by author.
    DeletionLookup { since: i64 },
}

impl Task {
    pub(crate) fn new(filter: Filter, direction: Direction) -> Self {
        Self {
            filter,
            direction,
            purpose: Purpose::Events,
            origin: None,
            is_new_addition: false,
            by_pages: false,
            has_last_second: false,
            page: None,
        }
    }

    pub(crate) fn with_purpose(self, purpose: Purpose) -> Self {
        Self { purpose, ..self }
    }

    /// Sets the client's filter that the task serves.
    pub(crate) fn serving(self, origin: &Arc<Filter>) -> Self {
        Self {
            origin: Some(Arc::clone(origin)),
            ..self
        }
    }

    /// Returns `true` if no event can match the task.
    fn is_empty(&self) -> bool {
        self.filter.matches_nothing()
            || self.filter.until.is_some_and(|until| until < 0)
            || self.filter.limit == Some(0)
    }

    /// The same task with another filter.
    pub(crate) fn with(&self, filter: Filter) -> Self {
        Self {
            purpose: self.purpose,
            origin: self.origin.clone(),
            by_pages: self.by_pages,
            ..Self::new(filter, self.direction)
        }
    }
}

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
    /// The state of the test whether the relay supports reconciliation.
    probe: Probe,
    /// True if the last step read the first page of a filter that a client has added. Such steps alternate with those
    /// of the current task.
    has_served_addition: bool,
    /// The recent events that this pass has queued, so that it queues none twice. Consecutive pages overlap by a
    /// second, and a step may be repeated.
    handled: Seen,
    /// The last 64 bits of each id that a dry run has listed. A dry run transfers nothing, so it may find
    /// an event again after `handled` has forgotten it.
    listed: HashSet<[u8; 8]>,
    /// The back-off that counts the failures since the last progress.
    attempts: Backoff,
    /// The number of consecutive refusals after which a task was retried with narrower filters. Index 0 counts refused
    /// pages, and index 1 refused reconciliations.
    narrowed: [u32; 2],
    /// The back-off while the relay limits the rate.
    rate: Backoff,
    /// The earliest time of the next step, after a refusal.
    pub(crate) not_before: Instant,
    /// The time that this pass has spent on pages. The pause before a mirror's next pass is a multiple of it.
    pub(crate) paging_time: Duration,
    /// True if the tasks cover all time, and not only the recent events. Resumed tasks do not count.
    pub(crate) is_whole_pass: bool,
    /// True once a page was read.
    pub(crate) has_paged: bool,
    /// `Ok` once the relay has served any request. Until then, it holds the last refusal, if any.
    pub(crate) served_any: Result<(), Option<String>>,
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
    /// The tasks that follow this one, once they are known.
    next: Option<Vec<Task>>,
    /// True if the task was given up, so that its end does not reset `narrowed`.
    has_failed: bool,
}

/// A paged query for the stored events that the relay lacks.
struct Listing {
    query: Query,
    /// The events that the relay is known to have.
    except: HashSet<EventId>,
    /// True if the relay is first asked which events of each page it has.
    asks: bool,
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
            probe: Probe::default(),
            has_served_addition: false,
            handled: Seen::default(),
            listed: HashSet::new(),
            attempts: RETRY,
            narrowed: [0; 2],
            rate: RATE_LIMIT_BACKOFF,
            not_before: Instant::now(),
            paging_time: Duration::ZERO,
            is_whole_pass: false,
            has_paged: false,
            served_any: Err(None),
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

    /// Begins a pass through all events of the filters.
    pub(crate) fn begin_pass(&mut self, filters: &[Filter], direction: Direction) {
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
        self.listed.clear();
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
        self.is_whole_pass && self.served_any == Err(None)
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
        self.work.needed.is_empty() && self.work.asked.is_empty() && !self.work.pending_uploads.is_empty()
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
    /// Begins a pass through all events of the filters, and then through the downloads that go with them.
    pub(crate) fn begin_pass(&mut self, options: &Options, direction: Direction) {
        let filters = if options.skips_events {
            &[][..]
        } else {
            &self.filters
        };
        self.catch_up.begin_pass(filters, direction);

        let user = self.peer.keys.as_ref().filter(|_| options.has_users_key);
        let mut later = Vec::new();
        for filter in self.filters.iter().filter(|_| direction.downloads()) {
            later.extend(options.withdrawal_task(filter));
            later.extend(user.map_or_default(|user| message_tasks(filter, options, user.public())));
        }
        self.catch_up.tasks.splice(..0, later);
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
            self.catch_up.probe.note_finished(finished);
        }
        self.catch_up.tasks.extend(next);
        self.catch_up_made_progress();
    }

    /// Resets the back-offs after a step has achieved something.
    fn catch_up_made_progress(&mut self) {
        self.catch_up.attempts.reset();
        self.catch_up.rate.reset();
        self.made_progress();
    }

    /// Plans to upload the stored events of a filter, except those that the relay is known to have.
    fn list_stored(&mut self, task: &Task, filter: Filter, except: HashSet<EventId>) {
        if task.direction.uploads() && !filter.matches_nothing() {
            self.catch_up.work.listing = Some(Listing {
                query: Query::new([filter]),
                except,
                asks: false,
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

impl Synchronisation<'_> {
    /// Notes why events may be missing. A mirror also logs each new reason.
    pub(crate) fn note_possible_gap(&mut self, possible_gap: &str) {
        if status::add_possible_gap(&mut self.state.catch_up.possible_gaps, possible_gap)
            && self.mode.is_continuous()
        {
            tracing::warn!(reason = possible_gap, "events may be missing");
        }
    }

    /// True if the current task fetches withdrawals that the caller's filters do not ask for.
    fn is_fetching_extra(&self) -> bool {
        let current = self.state.catch_up.tasks.last();
        !self.mode.is_client() && current.is_some_and(|task| task.purpose == Purpose::Deletions)
    }

    /// Takes one step: at most a few requests.
    pub(crate) async fn catch_up_step(&mut self) -> Result<(), Failure> {
        if let Some(index) = self.state.catch_up.addition_to_serve() {
            return self.read_first_page(index).await;
        }

        let Some(mut task) = self.state.catch_up.tasks.last().cloned() else {
            // A catch-up without tasks is unfinished only if it has postponed uploads.
            let filters = self.mode.upload_filters(&self.state).to_vec();
            self.state.catch_up.begin_pass(&filters, Direction::Up);
            return Ok(());
        };
        // Events older than the horizon are not transferred.
        task.filter.since = task.filter.since.max((self.options.horizon)());
        self.check_for_missing_key(&task);

        let is_fetching =
            !self.state.catch_up.work.needed.is_empty() || !self.state.catch_up.work.asked.is_empty();
        match self.continue_task(&task, is_fetching).await {
            Err(failure @ (Failure::Refused(_) | Failure::Lost(_))) => {
                self.recover(&task, is_fetching, failure).await
            }
            // The relay has asked for authentication. The task begins its reconciliation again afterwards.
            Err(Failure::Challenged) => {
                self.state.end_comparison();
                Err(Failure::Challenged)
            }
            other => other,
        }
    }

    /// Notes a possible gap if a task asks for private events, and the relay has asked for a key that is not their user's.
    fn check_for_missing_key(&mut self, task: &Task) {
        let Filter {
            kinds, authors, tags, ..
        } = &task.filter;
        let recipients = tags.iter().find(|condition| condition.name == 'p');
        // A filter without kinds finds messages by their recipient.
        let asks_for_private = match kinds {
            Some(kinds) => PRIVATE.iter().any(|kind| kinds.contains(kind)),
            None => recipients.is_some(),
        };

        let peer = &self.state.peer;
        let serves = |key: PublicKey| match (recipients, authors.as_deref()) {
            (_, Some([only])) if *only == key => true,
            (Some(recipients), _) => matches!(&recipients.values[..], [only] if **only == key.to_string()),
            (None, _) => self.options.has_users_key,
        };
        // An app asks for its user's conversations with others.
        let has_other_key = peer.has_used_keys
            && !self.mode.is_client()
            && !peer.keys.as_ref().map(Keys::public).is_some_and(serves);

        if task.direction.downloads() && asks_for_private && (peer.lacks_keys() || has_other_key) {
            self.state.status.needs_key = true;
            self.note_possible_gap("the relay asks for authentication, so private events may be missing; give their recipient's key");
        }
    }

    /// Does the next piece of a task. Events that were already found come first, which bounds their memory.
    async fn continue_task(&mut self, task: &Task, is_fetching: bool) -> Result<(), Failure> {
        let work = &mut self.state.catch_up.work;
        if is_fetching {
            self.fetch_needed(task).await
        } else if !work.pending_uploads.is_empty() {
            let count = self.state.outbox.free_slots().min(work.pending_uploads.len());
            for id in work.pending_uploads.drain(..count).collect::<Vec<_>>() {
                self.queue_upload(id);
            }
            Ok(())
        } else if work.listing.is_some() {
            self.list_page(task).await
        } else if work.comparison.is_some() {
            self.compare(task).await
        } else if work.next.is_some() && !work.unsent.is_empty() {
            self.recheck_unsent(task).await
        } else if let Some(next) = work.next.take() {
            // The task is finished. Its success ends the series of refusals for the method that it has used.
            if !work.has_failed {
                self.state.catch_up.narrowed[usize::from(self.state.catch_up.reconciles(task))] = 0;
            }
            self.state.replace_task(next);
            Ok(())
        } else {
            self.start_task(task).await
        }
    }

    /// Takes the first step of a task that has no work in progress.
    async fn start_task(&mut self, task: &Task) -> Result<(), Failure> {
        if task.is_empty() {
            self.state.replace_task(Vec::new());
            Ok(())
        } else if let Purpose::DeletionLookup { since } = task.purpose {
            // A deletion request that was discarded before its target arrived must be read again.
            self.state.catch_up.forget_handled();
            // The lookup must see the downloads that are still being written.
            self.store_arrived().await?;
            // A request to vanish can be found only by its author.
            let is_client = self.mode.is_client();
            let kinds: &[u16] = if is_client {
                &[kind::DELETION]
            } else {
                &WITHDRAWALS
            };
            let is_from_relay = |id| is_client && self.mode.is_from_relay(id);
            let next = expand_lookup(&*self.store, &task.filter, since, kinds, is_from_relay).await?;
            self.state.replace_task(next);
            Ok(())
        } else if task.filter.limit.is_some() && !task.direction.downloads() {
            // This task uploads the store's newest matches. The relay's newest matches may be other events, so the
            // relay is asked about each id.
            self.state.list_stored(task, task.filter.clone(), HashSet::new());
            if let Some(listing) = &mut self.state.catch_up.work.listing {
                listing.asks = true;
            }
            self.state.catch_up.work.next = Some(Vec::new());
            Ok(())
        } else if let Some(halves) = self.state.catch_up.limits.split_if_too_long(&task.filter) {
            self.state.replace_task(halves.map(|half| task.with(half)).into());
            Ok(())
        } else if self.state.catch_up.reconciles(task) {
            self.begin_comparison(task).await
        } else {
            self.read_page(task).await
        }
    }

    /// Reads the next page of the listing from the store, and queues the events that the relay lacks.
    async fn list_page(&mut self, task: &Task) -> Result<(), Failure> {
        let left_out = self.options.excluded_kinds(&task.filter);
        let Some(listing) = &self.state.catch_up.work.listing else {
            return Ok(());
        };

        let page = self.store.page(listing.query.clone()).await?;
        let events = page
            .events
            .iter()
            .map(|json| Canonical::new(json))
            .filter(|event| !left_out.contains(&event.kind()));
        let mut ids: Vec<_> = events
            .map(|event| event.id())
            .filter(|id| !listing.except.contains(id))
            .collect();
        if listing.asks {
            let present = self.times_at_relay(task, &ids).await?;
            ids.retain(|id| !present.contains_key(id));
        }

        // The listing continues with the next page, or ends if there is none.
        let listing = self.state.catch_up.work.listing.take();
        self.state.catch_up.work.listing = listing
            .zip(page.next)
            .map(|(listing, query)| Listing { query, ..listing });
        Ok(self.queue_missing(Direction::Up, ids)?)
    }

    /// Queues events that only one side has for transfer. A dry run reports them instead.
    fn queue_missing(&mut self, direction: Direction, mut ids: Vec<EventId>) -> Result<(), Error> {
        // `add` returns `false` for an event that was queued before.
        ids.retain(|id| self.state.catch_up.handled.add(*id));
        if !ids.is_empty() {
            self.state.catch_up_made_progress();
        }

        if self.options.is_dry_run {
            // Chunk 3 is the last 8 of the id's 32 bytes.
            return Ok(ids
                .into_iter()
                .filter(|id| self.state.catch_up.listed.insert(id.0.as_chunks().0[3]))
                .try_for_each(|id| self.reporter.tell(Progress::Missing(direction, id)))?);
        }

        let work = &mut self.state.catch_up.work;
        if direction == Direction::Up {
            work.pending_uploads.extend(ids);
        } else {
            work.needed.extend(ids);
        }
        Ok(())
    }

    /// Queues those of the relay's events for download that the store lacks.
    async fn queue_downloads(&mut self, mut ids: Vec<EventId>) -> Result<(), Error> {
        if !ids.is_empty() {
            let mut is_stored = self.store.contains(ids.clone()).await?.into_iter();
            ids.retain(|_| is_stored.next() != Some(true));
        }
        self.queue_missing(Direction::Down, ids)
    }
}
