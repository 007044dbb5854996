//! Plans the passes of a mirror. A pass becomes due for three reasons:
//!
//! - There was a gap in the subscription. The recent events are fetched at once, but only a pass finds an event that
//!   arrived during the gap with an old date.
//! - The store has failed over or was restored, so its log does not tell what has changed.
//! - Events were left out: the relay refused them, did not send them or sent invalid ones, or the last pass may have
//!   missed some. They are retried after a long pause.

use std::{mem, time::Duration};

use esker_events_api::Backoff;
use esker_nostr::Filter;
use tokio::time::Instant;

use crate::{
    Direction, Seen,
    following::Following,
    options::Options,
    state::State,
    subscription::{CONTACT_STEP, POLLED},
};

/// The pause after a pass is this many times as long as the pass spent on reading the relay page by page. A large relay
/// without NIP-77 (set reconciliation) is then not read again after every short interruption.
const PASS_PAUSE_FACTOR: u32 = 100;
/// The pauses before the events that were left out are tried again.
const RETRY: Backoff = Backoff::new(Duration::from_hours(1), Duration::from_hours(24));
/// The pauses after passes that were interrupted.
const INTERRUPTED_PASS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_hours(1));

pub(crate) struct Mirror {
    pub(crate) following: Following,
    /// The filters of the subscriptions for withdrawals.
    pub(crate) withdrawals: Vec<Filter>,
    /// The earliest time for the next pass, in unix seconds. 0 means at once.
    pub(crate) next_pass: i64,
    /// True if a whole pass is due, because the two sides may have changed unseen.
    is_stale: bool,
    /// The time at which the events that were left out are tried again.
    retry_at: Option<Instant>,
    retry_backoff: Backoff,
    /// The earliest start of the next pass after an interrupted one. The requests of that pass may have caused the
    /// interruption, so it is not repeated at once.
    rest_until: Instant,
    /// The pauses for `rest_until`. It is reset by a pass that was not interrupted.
    rest_backoff: Backoff,
}

impl Mirror {
    pub(crate) fn new(following: Following, withdrawals: Vec<Filter>) -> Self {
        Self {
            following,
            withdrawals,
            next_pass: 0,
            is_stale: true,
            retry_at: None,
            retry_backoff: RETRY,
            rest_until: Instant::now(),
            rest_backoff: INTERRUPTED_PASS_BACKOFF,
        }
    }

    pub(crate) fn note_lost_log_position(&mut self) {
        self.is_stale = true;
        self.next_pass = 0;
    }

    /// Returns `true` until both pauses before the next pass are over.
    fn is_resting(&self, now: i64) -> bool {
        now < self.next_pass || Instant::now() < self.rest_until
    }

    /// Plans to fetch what the relay received during a gap: its recent events at once, and backdated ones in the next
    /// pass.
    pub(crate) fn close_gap(&mut self, state: &mut State, direction: Direction, now: i64) {
        let is_pass_next = !self.is_resting(now) && state.catch_up.is_done();
        if direction.downloads() && !is_pass_next {
            // The uploads come from the store's log.
            state.plan_since_contact(Direction::Down);
        }
        state.contact = Some(now);
        // A pass that has read nothing yet covers the gap. That is usual when its first request is challenged (NIP-42).
        let is_covered = direction.downloads() && state.catch_up.is_unread_pass();
        self.is_stale |= !is_covered;
    }

    /// Begins a pass if one is due. Returns the time at which to call again, if only a pause delays the next pass.
    pub(crate) fn plan_pass(&mut self, state: &mut State, options: &Options, now: i64) -> Option<Instant> {
        if !state.is_listening() {
            return None;
        }

        // An open subscription delivers each new event, so the time of contact advances.
        if state.subscription.is_open() && state.contact.is_some_and(|contact| now - contact >= CONTACT_STEP)
        {
            state.contact = Some(now);
        }

        if !state.catch_up.is_done() || state.is_catching_up {
            return None;
        }

        // Schedule a retry for as long as events are left out.
        if !state.status.has_left_out() {
            self.retry_at = None;
            self.retry_backoff.reset();
        } else if self.retry_at.is_none() {
            self.retry_at = Some(Instant::now() + self.retry_backoff.pause());
        }
        let is_retry = self.retry_at.is_some_and(|at| at <= Instant::now());
        if !self.is_stale && !is_retry {
            return self.retry_at;
        }

        let pause = Duration::from_secs((self.next_pass - now).max(0).unsigned_abs());
        let due = self.rest_until.max(Instant::now() + pause);
        if due > Instant::now() {
            return Some(due);
        }

        self.begin_pass(state, options, is_retry);
        None
    }

    fn begin_pass(&mut self, state: &mut State, options: &Options, is_retry: bool) {
        self.is_stale = false;
        self.following.delivered = Seen::default();
        if is_retry {
            self.retry_at = None;
            state.forget_refusals();
        }
        state.forget_failed_downloads();
        let was_interrupted = self.rest_backoff.taken() > 0;
        state.catch_up.start_over(was_interrupted && !is_retry);

        // A poll stands in for the subscription, so it only downloads. A retry is not a poll. Nor is a pass while
        // `next_pass` is 0, as after a fail-over, because it must also find the uploads that the log cannot tell.
        let is_poll = state.subscription.is_refused() && self.next_pass > 0 && !is_retry;
        let direction = if is_poll {
            Direction::Down
        } else {
            options.direction
        };
        state.begin_pass(options, direction);
    }

    /// Sets the earliest start of the next pass, once the catch-up has no task left.
    pub(crate) fn end_catch_up(&mut self, state: &mut State, now: i64) {
        let pause = PASS_PAUSE_FACTOR * mem::take(&mut state.catch_up.pass.paging_time);
        // A catch-up of only the recent events does not delay the next pass.
        if !mem::take(&mut state.catch_up.pass.is_whole) {
            return;
        }

        self.next_pass = now.saturating_add_unsigned(pause.as_secs());
        if self.is_stale {
            // A gap during the pass has made another one due, so this pass counts as interrupted.
            self.rest_until = Instant::now() + self.rest_backoff.pause();
        } else {
            self.rest_backoff.reset();
        }
    }

    pub(crate) fn possible_gaps(&self, state: &State, now: i64) -> Vec<String> {
        let polling = state
            .subscription
            .refusal()
            .into_iter()
            .map(|reason| format!("{POLLED} ({reason})"));
        let resting = (self.is_stale && self.is_resting(now)).then(|| {
            "events with an old date from the last interruption are found by a later pass".to_owned()
        });
        polling.chain(resting).collect()
    }
}
