//! Plans the tasks of a client's mirror: after a gap, for added filters, and for a full comparison.
//!
//! A *client's mirror* keeps an app's store in sync with a relay. A *task* is a filter whose existing events are to
//! be transferred. Tasks form a stack: `add_task` puts downloads on top, and `enqueue` puts a task at the bottom.
//! The *checkpoint* lists the filters that are transferred or have a task, and a *full comparison* discards it.
//!
//! A *gap* is a time without a subscription. `contact` is the time up to which every event that reached the relay
//! is stored or has a task, so fetching resumes `OVERLAP` seconds before it. A *lookup* is a task that asks for the
//! deletion requests of stored events, from a time on, where 0 means all time.

use std::{mem, slice, sync::Arc};

use esker_nostr::{Filter, kind};

use super::{
    Checkpoint,
    checkpoint::{DownloadPlan, FilterAddition},
    deletions, sets,
};
use crate::{
    Direction, Seen, Synchronisation,
    catch_up::{Purpose, Task},
    following::{CONTACT_STEP, OVERLAP},
};

const HOUR: i64 = 3_600;
/// The seconds by which senders backdate gift wraps, to hide when they were sent (NIP-17).
const GIFT_WRAP_BACKDATING: i64 = 48 * HOUR;
/// The longest gap, in seconds, for which the deletion requests of all authors are read. After a longer one,
/// they are looked up by their targets, so that the cost does not depend on the size of the relay.
const SHORT_GAP: i64 = HOUR;
/// The seconds by which the loop may be late in noting a contact. It wakes every minute, so a longer delay
/// suggests that the machine was suspended, and that the connection only seems to be open.
const MAX_DELAY: i64 = 120;
/// The most times that the pause before a retry doubles, from one hour.
const MAX_DOUBLINGS: u32 = 5;

impl Synchronisation<'_> {
    /// Plans to fetch what the relay received while there was no subscription.
    pub(crate) fn close_client_gap(&mut self) {
        if !self.subscription.has_gap {
            return self.plan_added_downloads();
        }
        // The gap lasts until a subscription is open.
        self.subscription.has_gap = !self.subscription.is_open();

        // Downloads were given up while the relay refused everything. It accepts requests again, so a full
        // comparison is due.
        if let Some(client) = &mut self.client
            && client.checkpoint.was_locked_out
            && self.subscription.is_open()
        {
            client.checkpoint.compared_at = None;
        }

        if self.is_comparison_due() {
            self.begin_full_comparison();
        } else {
            self.plan_downloads();
        }
    }

    /// Notes the time of contact, and begins a full comparison if one is due.
    pub(crate) fn plan_client_pass(&mut self) {
        let now = self.clock.now();
        let has_left_out = self.has_left_out_events();
        let (Some(client), Some(following)) = (&mut self.client, &mut self.following) else {
            return;
        };

        let checkpoint = &mut client.checkpoint;
        // The store was restored or has failed over, so the checkpoint cannot be trusted.
        if mem::take(&mut following.is_stale) {
            checkpoint.compared_at = None;
        }
        // Events that were left out are retried by an early comparison, after a pause that doubles.
        if has_left_out && self.catch_up.is_done() {
            let pause = HOUR << checkpoint.retries.min(MAX_DOUBLINGS);
            checkpoint.retry_at.get_or_insert(now + pause);
        } else if !has_left_out && self.outbox.len() == 0 {
            checkpoint.retry_at = None;
        }

        // Planning needs a connection, and a subscription that is either open or refused.
        let is_subscribed = self.subscription.is_open();
        if self.peer.session.is_none() || !is_subscribed && self.subscription.refusal.is_none() {
            return;
        }
        // If far too much time has passed, or the clock went back, events may have been missed, and are fetched.
        // Otherwise the open subscription lets the time of contact advance.
        let elapsed = now - self.contact.unwrap_or(now);
        if self.is_comparison_due() {
            self.begin_full_comparison();
        } else if is_subscribed && !(0..=CONTACT_STEP + MAX_DELAY).contains(&elapsed) {
            self.plan_downloads();
        } else if is_subscribed && elapsed >= CONTACT_STEP {
            self.contact = Some(now);
        }
        self.plan_lookups();
    }

    /// Once other work is done, adds lookups for the stored events that came from other sources than this relay.
    fn plan_lookups(&mut self) {
        let Some(client) = &mut self.client else { return };
        let Some((oldest, newest)) = client.checkpoint.unchecked.take_if(|_| self.catch_up.is_done()) else {
            return;
        };

        for filter in self.filters.clone() {
            let until = filter.until.unwrap_or(newest).min(newest);
            let lookup = deletions::lookup_task(&not_before(filter.clone(), oldest).until(until), 0);
            self.add_task(lookup.serving(&Arc::new(filter)));
        }
    }

    /// Returns `true` if any event may be missing, or was refused, unavailable or invalid.
    fn has_left_out_events(&self) -> bool {
        let figures = &self.status.figures;
        !self.catch_up.possible_gaps.is_empty()
            || !self.status.refused.is_empty()
            || figures.unavailable + figures.invalid > 0
    }

    /// Returns `true` if a full comparison should begin. Except at the first contact, it waits for unfinished
    /// tasks, because an app that runs only briefly might otherwise never finish.
    fn is_comparison_due(&self) -> bool {
        let Some(client) = &self.client else { return false };
        let now = self.clock.now();
        let interval = i64::try_from(client.interval.as_secs()).unwrap_or(i64::MAX);

        // A comparison in the future means that the clock was wrong, and so were the times of contact.
        let is_recent = |time: i64| (-OVERLAP..interval).contains(&(now - time));
        let is_due = !client.checkpoint.compared_at.is_some_and(is_recent)
            || client.checkpoint.retry_at.is_some_and(|time| time <= now);
        let is_first_contact = self.contact.is_none();
        is_first_contact || is_due && self.catch_up.is_done()
    }

    /// Empties the checkpoint and the record of failures, and plans all filters from the beginning.
    fn begin_full_comparison(&mut self) {
        self.restart_task();
        let has_left_out = self.has_left_out_events();
        let (Some(client), Some(following)) = (&mut self.client, &mut self.following) else {
            return;
        };

        let retries = if has_left_out {
            client.checkpoint.retries + 1
        } else {
            0
        };
        client.checkpoint = Checkpoint::for_comparison(self.clock.now(), retries);
        following.delivered = Seen::default();
        self.refused.clear();
        self.status.refused.clear();
        self.status.figures.unavailable = 0;
        self.status.figures.invalid = 0;
        self.catch_up.start_over(false);

        self.plan_added_uploads();
        self.plan_downloads();
    }

    /// Adds tasks for the stored events that only the new upload filters match. The log has the others.
    pub(crate) fn plan_added_uploads(&mut self) {
        let Some(client) = &mut self.client else { return };
        for FilterAddition { part, origin } in client.checkpoint.cover_uploads(&client.uploads) {
            self.catch_up.forget_handled();
            self.catch_up
                .enqueue(Task::new(part, Direction::Up).serving(&origin));
        }
    }

    /// Adds tasks for the history of what the download filters have gained. The rest has had no gap.
    pub(super) fn plan_added_downloads(&mut self) {
        for FilterAddition { part, origin } in self.cover_downloads().added {
            let lookup = deletions::lookup_task(&part, 0);
            self.catch_up.forget_handled();
            self.catch_up
                .enqueue(Task::new(part, Direction::Down).serving(&origin));
            self.catch_up.enqueue(lookup.serving(&origin));
        }
    }

    /// Records the download filters in the checkpoint, as far as the subscriptions have followed them.
    fn cover_downloads(&mut self) -> DownloadPlan {
        let Some(client) = &mut self.client else {
            return DownloadPlan::default();
        };
        client.listening_since.get_or_insert(self.clock.now());

        let subscribed = |filter| sets::restrict(filter, &client.subscribed);
        let filters: Vec<_> = self.filters.iter().flat_map(subscribed).collect();
        client.checkpoint.cover_downloads(&filters)
    }

    /// Adds tasks for what the download filters lack, which makes the present the time of the last contact.
    fn plan_downloads(&mut self) {
        self.restart_task();
        let plan = self.cover_downloads();
        let Some(client) = &self.client else { return };
        let now = self.clock.now();
        let contact = self.contact.replace(now).unwrap_or(now).min(now);
        let serves_all_deletions = client.deletion_refusal.is_none();

        // The current task may be why the relay hung up. It stays first, because the progress of other tasks
        // would reset its count of attempts, and it would never be narrowed.
        let failing = self.catch_up.take_failing_task();

        for FilterAddition { part, origin } in plan.added.into_iter().rev() {
            self.add_task(deletions::lookup_task(&part, 0).serving(&origin));
            self.add_task(Task::new(part, Direction::Down).serving(&origin));
        }

        for filter in plan.resumed.into_iter().rev() {
            let since = contact - OVERLAP;
            let origin = Arc::new(filter.clone());
            if let Some(requests) = deletions::requests_for(slice::from_ref(&filter)) {
                // Reading all requests of the gap is cheap if authors or time limit them. Otherwise they are looked
                // up by target, and for all time if the relay refuses the subscription for them.
                let are_few = requests.authors.is_some() || now - contact <= SHORT_GAP;
                let task = if !serves_all_deletions {
                    deletions::lookup_task(&filter, 0)
                } else if are_few {
                    deletions::request_task(not_before(requests, since))
                } else {
                    deletions::lookup_task(&filter, since)
                };
                self.add_task(task.serving(&origin));
            }
            if let Some(gift_wraps) = gift_wraps_of(&filter) {
                let gift_wraps = not_before(gift_wraps, since - GIFT_WRAP_BACKDATING);
                self.add_task(Task::new(gift_wraps, Direction::Down).serving(&origin));
            }
            self.add_task(Task::new(not_before(filter, since), Direction::Down).serving(&origin));
        }
        self.catch_up.tasks.extend(failing);
    }

    /// Adds a task, unless an unfinished one contains it. It runs first, but deletion requests come last,
    /// because they are kept only if their targets are stored.
    fn add_task(&mut self, task: Task) {
        let tasks = &mut self.catch_up.tasks;
        // A cancelled task is narrowed only to plain filters, so others cannot rely on another filter's task.
        let is_plain = task.origin.as_deref().is_none_or(sets::is_plain);
        let is_planned = tasks.iter().any(|other| {
            other.direction == task.direction
                && other.purpose == task.purpose
                && (is_plain || other.origin == task.origin)
                && sets::contains(&other.filter, &task.filter)
        });
        match task.purpose {
            _ if is_planned => {}
            Purpose::Events => tasks.push(task),
            Purpose::Deletions | Purpose::DeletionLookup { .. } => tasks.insert(0, task),
        }
    }
}

/// Raises a filter's `since` to at least `time`.
fn not_before(filter: Filter, time: i64) -> Filter {
    let since = filter.since.unwrap_or(0).max(time);
    filter.since(since)
}

/// The part of a filter that can match gift wraps.
fn gift_wraps_of(filter: &Filter) -> Option<Filter> {
    match &filter.kinds {
        Some(kinds) => kinds
            .contains(&kind::GIFT_WRAP)
            .then(|| filter.clone().kinds([kind::GIFT_WRAP])),
        // Gift wraps have random authors. Naming their kind could make the relay demand authentication.
        None => filter.authors.is_none().then(|| filter.clone()),
    }
}
