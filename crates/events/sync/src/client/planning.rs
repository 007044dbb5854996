//! Plans the tasks of a client's mirror: after a gap, for added filters, and for a full comparison.
//!
//! A *client's mirror* keeps an app's store in sync with a relay. New events arrive through a subscription, or are
//! found in the store's change log and uploaded. Existing events are transferred by tasks.
//!
//! - A *task* is a filter whose events are to be transferred. Its *origin* is the app's filter that it serves.
//!   `catch_up.tasks` is a stack whose last task runs first, and `enqueue` puts a task at the bottom.
//! - The *checkpoint* lists the filters that are transferred or have a task, so that only additions need new tasks. A
//!   *full comparison* discards it, and so goes through all events again.
//! - A *gap* is a time without a subscription. `self.contact` is the time up to which every event that reached the
//!   relay is stored or has a task. After a gap, fetching resumes `OVERLAP` seconds earlier, because clocks differ.
//! - Deletion requests (NIP-09) need not match the app's filters, so they have tasks of their own. A `request_task`
//!   reads all requests that match a filter. A *lookup* asks only for those that name the stored events of a filter,
//!   from a time on, where 0 means all time.
//!
//! `self.filters` are the download filters. `self.client` and `self.following` are always set in a client's mirror.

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
/// The seconds by which the mirror's loop may be late in advancing `contact`. It wakes every minute, so a longer delay
/// suggests that the machine was suspended, and that the connection only seems to be open.
const MAX_DELAY: i64 = 120;
/// The pause before a comparison that retries left-out events starts at one hour, and doubles at most this often.
const MAX_DOUBLINGS: u32 = 5;

impl Synchronisation<'_> {
    /// Plans to fetch what the relay received during a gap. Without a gap, it plans only the added download filters.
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

    /// Does the periodic planning: begins a full comparison if one is due, and otherwise advances the time of contact.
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

        // While the subscription is open, `contact` advances every `CONTACT_STEP` seconds. If much more time has
        // passed, or the clock went back, events may have been missed. That is treated like a gap.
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

    /// Once all tasks are done, adds lookups for the stored events that did not come from this relay, which may have
    /// deletion requests for them. `unchecked` is the range of their `created_at`.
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

    /// Returns `true` if any event was *left out*: it may be missing, or was refused, unavailable or invalid.
    fn has_left_out_events(&self) -> bool {
        let figures = &self.status.figures;
        !self.catch_up.possible_gaps.is_empty()
            || !self.status.refused.is_empty()
            || figures.unavailable + figures.invalid > 0
    }

    /// Returns `true` if a full comparison should begin: at the first contact, after the app's interval, or to retry
    /// left-out events. The last two wait for unfinished tasks, because an app that runs only briefly might otherwise
    /// never finish.
    fn is_comparison_due(&self) -> bool {
        let Some(client) = &self.client else { return false };
        let now = self.clock.now();
        let interval = i64::try_from(client.interval.as_secs()).unwrap_or(i64::MAX);

        // A comparison more than `OVERLAP` seconds in the future is not recent. It means that the clock was wrong, and
        // so were the times of contact.
        let is_recent = |time: i64| (-OVERLAP..interval).contains(&(now - time));
        let is_due = !client.checkpoint.compared_at.is_some_and(is_recent)
            || client.checkpoint.retry_at.is_some_and(|time| time <= now);
        let is_first_contact = self.contact.is_none();
        is_first_contact || is_due && self.catch_up.is_done()
    }

    /// Empties the checkpoint and the record of failures, and plans all filters from the beginning.
    fn begin_full_comparison(&mut self) {
        // The stack is about to change, so the current task drops its work in progress.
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

        // Forget which events the relay has accepted or refused, so that they can be sent again.
        following.delivered = Seen::default();
        self.refused.clear();
        self.status.refused.clear();
        self.status.figures.unavailable = 0;
        self.status.figures.invalid = 0;
        // Forget the tasks and the relay's limits. `false` says that no interrupted pass is being repeated.
        self.catch_up.start_over(false);

        self.plan_added_uploads();
        self.plan_downloads();
    }

    /// Adds tasks for the stored events that only the newly added upload filters match. The events of the earlier
    /// filters are found through the change log.
    pub(crate) fn plan_added_uploads(&mut self) {
        let Some(client) = &mut self.client else { return };
        for FilterAddition { part, origin } in client.checkpoint.cover_uploads(&client.uploads) {
            // The new task must not skip the events that earlier tasks have found.
            self.catch_up.forget_handled();
            self.catch_up
                .enqueue(Task::new(part, Direction::Up).serving(&origin));
        }
    }

    /// Adds a download and a lookup for each newly added part of the download filters. The other parts need no task,
    /// because their subscription has had no gap.
    pub(super) fn plan_added_downloads(&mut self) {
        for FilterAddition { part, origin } in self.cover_downloads().added {
            let lookup = deletions::lookup_task(&part, 0);
            self.catch_up.forget_handled();
            self.catch_up
                .enqueue(Task::new(part, Direction::Down).serving(&origin));
            self.catch_up.enqueue(lookup.serving(&origin));
        }
    }

    /// Records the download filters in the checkpoint, as far as they are subscribed to. Returns the parts that are new
    /// to it (`added`), and the filters that it had at least in part (`resumed`). The caller must add tasks for the new
    /// parts.
    fn cover_downloads(&mut self) -> DownloadPlan {
        let Some(client) = &mut self.client else {
            return DownloadPlan::default();
        };
        // From this time on, the mirror sees all deletion requests for its filters.
        client.listening_since.get_or_insert(self.clock.now());

        let subscribed = |filter| sets::restrict(filter, &client.subscribed);
        let filters: Vec<_> = self.filters.iter().flat_map(subscribed).collect();
        client.checkpoint.cover_downloads(&filters)
    }

    /// Adds tasks for the whole history of the added filters, and for the gap of the resumed ones. Every event then has
    /// a task, so `contact` advances to the present.
    fn plan_downloads(&mut self) {
        self.restart_task();
        let plan = self.cover_downloads();
        let Some(client) = &self.client else { return };
        let now = self.clock.now();
        // The previous time of contact, at which the gap began.
        let contact = self.contact.replace(now).unwrap_or(now).min(now);
        // False if the relay has refused the subscription for deletion requests.
        let serves_all_deletions = client.deletion_refusal.is_none();

        // A task whose last step has failed may be why the relay hung up. It is put back on top below, because the
        // progress of other tasks would reset its count of attempts, and it would never be split into smaller requests.
        let failing = self.catch_up.take_failing_task();

        // The last task runs first, so adding in reverse keeps the order of the app's filters.
        for FilterAddition { part, origin } in plan.added.into_iter().rev() {
            self.add_task(deletions::lookup_task(&part, 0).serving(&origin));
            self.add_task(Task::new(part, Direction::Down).serving(&origin));
        }

        for filter in plan.resumed.into_iter().rev() {
            let since = contact - OVERLAP;
            let origin = Arc::new(filter.clone());
            if let Some(requests) = deletions::requests_for(slice::from_ref(&filter)) {
                // Reading all deletion requests of the gap is cheap if the filter names authors or the gap is short.
                // Otherwise a lookup is used. It covers all time if the relay refuses the subscription for deletion
                // requests.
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
            // A gift wrap that arrived in the gap may be dated before it.
            if let Some(gift_wraps) = gift_wraps_of(&filter) {
                let gift_wraps = not_before(gift_wraps, since - GIFT_WRAP_BACKDATING);
                self.add_task(Task::new(gift_wraps, Direction::Down).serving(&origin));
            }
            self.add_task(Task::new(not_before(filter, since), Direction::Down).serving(&origin));
        }
        self.catch_up.tasks.extend(failing);
    }

    /// Adds a task, unless an unfinished one contains it. A task for events goes on top of the stack. A task for
    /// deletion requests goes to the bottom, because they are kept only if their targets are stored.
    fn add_task(&mut self, task: Task) {
        let tasks = &mut self.catch_up.tasks;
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
        // Gift wraps have random authors, so a filter with authors matches none. The filter stays without kinds,
        // because naming this kind could make the relay demand authentication.
        None => filter.authors.is_none().then(|| filter.clone()),
    }
}
