//! Plans the tasks of a client's mirror: after a gap, for added filters, and for a full comparison.
//!
//! A *gap* is a time without an open subscription, and begins at `State::contact`. A *lookup* is a task that asks the
//! relay for the deletion requests that name stored events.
//!
//! Only the filters that the [`Coverage`] lacks need their whole history. A *full comparison* discards the coverage, and
//! so goes through all events again.

use std::{mem, ops::Range, slice, sync::Arc};

use esker_nostr::{Filter, kind};

use super::{
    Client, Coverage,
    coverage::{DownloadPlan, FilterAddition},
    sets,
};
use crate::{
    Direction, Seen,
    catch_up::Task,
    state::State,
    subscription::{CONTACT_STEP, OVERLAP},
    withdrawals,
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

impl Client {
    /// Plans to fetch what the relay received during a gap. Without a gap, it plans only the added download filters.
    pub(crate) fn close_gap(&mut self, state: &mut State, now: i64) {
        if !state.subscription.has_gap {
            return self.plan_added_downloads(state, now);
        }
        // The gap lasts until a subscription is open.
        state.subscription.has_gap = !state.subscription.is_open();

        // Downloads were given up while the relay refused everything, and it accepts requests again.
        if self.coverage.was_locked_out && state.subscription.is_open() {
            self.coverage.make_comparison_due();
        }

        if self.is_comparison_due(state, now) {
            self.begin_full_comparison(state, now);
        } else {
            self.plan_downloads(state, now);
        }
    }

    /// Does the periodic planning: begins a full comparison if one is due, and otherwise advances the time of contact.
    pub(crate) fn plan_pass(&mut self, state: &mut State, now: i64) {
        let has_left_out = has_left_out_events(state);

        let coverage = &mut self.coverage;
        if mem::take(&mut self.has_lost_log_position) {
            coverage.make_comparison_due();
        }
        // Events that were left out are retried by an early comparison, after a pause that doubles.
        if has_left_out && state.catch_up.is_done() {
            let pause = HOUR << coverage.retries.min(MAX_DOUBLINGS);
            coverage.retry_at.get_or_insert(now + pause);
        } else if !has_left_out && state.outbox.len() == 0 {
            coverage.retry_at = None;
        }

        if !state.is_listening() {
            return;
        }
        let is_subscribed = state.subscription.is_open();

        // While the subscription is open, `contact` advances every `CONTACT_STEP` seconds. If much more time has
        // passed, or the clock went back, events may have been missed. That is treated like a gap.
        let elapsed = now - state.contact.unwrap_or(now);
        if self.is_comparison_due(state, now) {
            self.begin_full_comparison(state, now);
        } else if is_subscribed && !(0..=CONTACT_STEP + MAX_DELAY).contains(&elapsed) {
            self.plan_downloads(state, now);
        } else if is_subscribed && elapsed >= CONTACT_STEP {
            state.contact = Some(now);
        }
        self.plan_lookups(state);
    }

    /// Once all tasks are done, adds lookups for the stored events that did not come from this relay, which may have
    /// deletion requests for them.
    fn plan_lookups(&mut self, state: &mut State) {
        let Some((oldest, newest)) = self
            .coverage
            .pending_lookup_range
            .take_if(|_| state.catch_up.is_done())
        else {
            return;
        };

        for filter in state.filters.clone() {
            let until = filter.until.unwrap_or(newest).min(newest);
            let lookup = withdrawals::lookup_task(&not_before(filter.clone(), oldest).until(until));
            state
                .catch_up
                .add_unless_planned(lookup.serving(&Arc::new(filter)));
        }
    }

    /// Returns `true` if a full comparison should begin: at the first contact, after the app's interval, or to retry
    /// left-out events. The last two wait for unfinished tasks, because an app that runs only briefly might otherwise
    /// never finish.
    fn is_comparison_due(&self, state: &State, now: i64) -> bool {
        let interval = i64::try_from(self.comparison_interval.as_secs()).unwrap_or(i64::MAX);

        // A comparison more than `OVERLAP` seconds in the future is not recent. It means that the clock was wrong, and
        // so were the times of contact.
        let is_recent = |time: i64| (-OVERLAP..interval).contains(&(now - time));
        let is_due = !self.coverage.compared_at.is_some_and(is_recent)
            || self.coverage.retry_at.is_some_and(|time| time <= now);
        let is_first_contact = state.contact.is_none();
        is_first_contact || is_due && state.catch_up.is_done()
    }

    /// Empties the coverage and the record of failures, and plans all filters from the beginning.
    fn begin_full_comparison(&mut self, state: &mut State, now: i64) {
        let retries = if has_left_out_events(state) {
            self.coverage.retries + 1
        } else {
            0
        };
        self.coverage = Coverage::for_comparison(now, retries);

        // Forget which events the relay has accepted or refused, so that they can be sent again.
        self.following.delivered = Seen::default();
        state.forget_refusals();
        state.forget_failed_downloads();
        state.discard_tasks();

        self.plan_added_uploads(state);
        self.plan_downloads(state, now);
    }

    /// Adds tasks for the stored events that only the newly added upload filters match. The events of the earlier
    /// filters are found through the change log.
    pub(super) fn plan_added_uploads(&mut self, state: &mut State) {
        for FilterAddition { part, origin } in self.coverage.cover_uploads(&self.uploads) {
            state.add_without_interrupting([Task::new(part, Direction::Up).serving(&origin)]);
        }
    }

    /// Adds a download and a lookup for each newly added part of the download filters. The other parts need no task,
    /// because their subscription has had no gap.
    pub(super) fn plan_added_downloads(&mut self, state: &mut State, now: i64) {
        for addition in self.cover_downloads(state, now).added {
            state.add_without_interrupting(history_tasks(addition));
        }
    }

    /// Records the download filters in the coverage, as far as they are subscribed to. Returns the parts that are new
    /// to it (`added`), and the filters that it had at least in part (`resumed`). The caller must add tasks for the new
    /// parts.
    fn cover_downloads(&mut self, state: &State, now: i64) -> DownloadPlan {
        // From this time on, the mirror sees all deletion requests for its filters.
        self.deletions.listening_since.get_or_insert(now);

        let subscribed = |filter| sets::restrict(filter, &self.subscribed);
        let filters: Vec<_> = state.filters.iter().flat_map(subscribed).collect();
        self.coverage.cover_downloads(&filters)
    }

    /// Adds tasks for the whole history of the added filters, and for the gap of the resumed ones. Every event then has
    /// a task, so `contact` advances to the present.
    fn plan_downloads(&mut self, state: &mut State, now: i64) {
        let DownloadPlan { added, resumed } = self.cover_downloads(state, now);
        let gap_start = state.contact.replace(now).unwrap_or(now).min(now);

        // The last task runs first, so adding in reverse keeps the order of the app's filters.
        let histories = added.into_iter().rev().flat_map(history_tasks);
        let gaps = resumed
            .into_iter()
            .rev()
            .flat_map(|filter| self.gap_tasks(filter, gap_start..now));
        state.interrupt_with(histories.chain(gaps));
    }

    /// Returns the tasks for the events of a filter that the relay received during a gap, and for their deletion requests.
    fn gap_tasks(&self, filter: Filter, gap: Range<i64>) -> impl Iterator<Item = Task> + use<> {
        let since = gap.start - OVERLAP;
        let origin = Arc::new(filter.clone());
        let download_since = |filter, time| Task::new(not_before(filter, time), Direction::Down);

        let deletions = self.gap_deletions_task(&filter, gap);
        // A gift wrap that arrived in the gap may be dated before it.
        let gift_wraps =
            gift_wraps_of(&filter).map(|part| download_since(part, since - GIFT_WRAP_BACKDATING));
        let events = download_since(filter, since);

        let tasks = deletions.into_iter().chain(gift_wraps).chain([events]);
        tasks.map(move |task| task.serving(&origin))
    }

    /// Returns the task for the deletion requests that were missed during a gap, if the filter's events can have any.
    fn gap_deletions_task(&self, filter: &Filter, gap: Range<i64>) -> Option<Task> {
        let requests = withdrawals::requests_for(slice::from_ref(filter))?;
        let since = gap.start - OVERLAP;
        let are_few = requests.authors.is_some() || gap.end - gap.start <= SHORT_GAP;
        Some(if self.deletions.refusal.is_some() {
            // Without their subscription, requests were also missed before the gap.
            withdrawals::lookup_task(filter)
        } else if are_few {
            withdrawals::request_task(not_before(requests, since))
        } else {
            withdrawals::lookup_task_since(filter, since)
        })
    }
}

/// Returns the tasks for the whole history of an added filter: its download, and the lookup of its deletion requests.
fn history_tasks(FilterAddition { part, origin }: FilterAddition) -> [Task; 2] {
    let lookup = withdrawals::lookup_task(&part);
    let download = Task::new(part, Direction::Down);
    [download, lookup].map(|task| task.serving(&origin))
}

/// Returns `true` if any event was *left out*: it may be missing, or was refused, unavailable or invalid.
fn has_left_out_events(state: &State) -> bool {
    let figures = &state.status.figures;
    !state.catch_up.possible_gaps.is_empty()
        || !state.status.refused.is_empty()
        || figures.unavailable + figures.invalid > 0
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
