//! Recovers from a failed step of a catch-up: by waiting, asking for less, asking in another way, or noting a
//! possible gap.
//!
//! This file only prepares the next attempt, and the main loop then repeats the step. To *shrink* is to ask for
//! fewer events or send smaller messages, and to *narrow* is to replace the filter with smaller ones.

use std::collections::HashSet;

use esker_nostr::{Filter, negentropy::MESSAGE_MIN};
use tokio::time::Instant;

use super::{CatchUp, Task, TaskProgress, paging::PAGE_MAX, result_caps::ListingMethod};
use crate::{
    Failure, Seen, Synchronisation,
    mode::Mode,
    narrowing::{by_list, narrow},
    refusal::{RefusalCause, RelayRefusal},
    state::State,
};

/// The attempts of a step that makes no progress. They are enough to shrink a page to one event.
const ATTEMPTS: u32 = 8;
/// The attempts of a reconciliation, since pages can do its work too.
pub(super) const RECONCILIATION_ATTEMPTS: u32 = 3;
/// The number of consecutive refusals after which filters are no longer narrowed. This leaves room to spare, since
/// about 40 bisections reduce any range of time to one second.
const MAX_NARROWINGS: u32 = 80;
/// The number of lost connections after which a mirror blames a long filter.
const HANG_UPS: u32 = 3;
/// The bytes from which a filter counts as long.
const LONG_FILTER: usize = 512;

/// The events that a page asks for. Most relays give fewer.
const DEFAULT_PAGE_SIZE: u64 = 5_000;

/// What the relay has shown of its abilities and limits.
pub(super) struct RelayLimits {
    /// Whether the relay supports reconciliation. `None` until one was tried.
    pub(super) reconciles: Option<bool>,
    /// False once a `COUNT` has failed (NIP-45).
    pub(super) counts: bool,
    /// The most ids in one `REQ`.
    pub(super) ids: usize,
    /// The current limit of a page.
    pub(super) page: u64,
    /// The upper bound of a page's limit.
    pub(super) page_max: u64,
    /// The size of a reconciliation's messages. In hexadecimal, they must fit into the 128 KiB that many
    /// relays accept.
    pub(super) message: usize,
    /// Whether the relay treats `since` and `until` as exclusive, once that is known.
    pub(super) excludes_edges: Option<bool>,
    /// True once a page did not come newest first.
    pub(super) is_unordered: bool,
    /// The most events that the relay has listed in one answer, indexed by `ListingMethod`. An answer with fewer events
    /// was not cut short by the relay's cap.
    largest: [usize; 2],
    /// The connections that were lost over long filters. Progress does not reset this count, because a
    /// mirror begins each connection with new tasks for the recent events.
    hang_ups: u32,
    /// The length from which a filter makes the relay hang up.
    fatal_length: Option<usize>,
}

impl Default for RelayLimits {
    fn default() -> Self {
        Self {
            reconciles: None,
            counts: true,
            ids: 500,
            page: DEFAULT_PAGE_SIZE,
            page_max: PAGE_MAX,
            message: 60_000,
            excludes_edges: None,
            is_unordered: false,
            largest: [0; 2],
            hang_ups: 0,
            fatal_length: None,
        }
    }
}

impl RelayLimits {
    /// Counts a lost connection against a long filter. After `HANG_UPS`, filters of that length are split before
    /// they are sent.
    fn note_hang_up(&mut self, filter: &Filter) {
        let length = filter.to_string().len();
        self.hang_ups += u32::from(length >= LONG_FILTER);
        if self.hang_ups >= HANG_UPS {
            self.hang_ups = 0;
            self.fatal_length = Some(self.fatal_length.unwrap_or(length).min(length));
        }
    }

    /// If the filter is so long that the relay would hang up, splits its longest list of values to make two filters.
    pub(super) fn split_if_too_long(&self, filter: &Filter) -> Option<[Filter; 2]> {
        if self.fatal_length? <= filter.to_string().len() {
            by_list(filter)
        } else {
            None
        }
    }

    pub(super) fn largest(&self, method: ListingMethod) -> usize {
        self.largest[method as usize]
    }

    pub(super) fn note_size(&mut self, method: ListingMethod, events: usize) {
        self.largest[method as usize] = self.largest(method).max(events);
    }

    /// Lets the page size recover by a quarter after a success.
    pub(super) fn page_arrived(&mut self) {
        self.page = (self.page + self.page.div_ceil(4))
            .min(DEFAULT_PAGE_SIZE)
            .min(self.page_max);
    }
}

impl CatchUp {
    /// Forgets the limits and possible gaps of the last pass, because the relay may have changed. After an
    /// interrupted pass, a failed reconciliation is not retried, since it may have made the relay hang up.
    pub(crate) fn start_over(&mut self, was_interrupted: bool) {
        let reconciles = self
            .limits
            .reconciles
            .filter(|reconciles| was_interrupted && !reconciles);
        *self = Self {
            // A pause that the relay has caused still applies.
            not_before: self.not_before,
            // The probe tests whether the relay reconciles. It starts again, and remembers only if the relay is slow.
            probe: self.probe.renewed(),
            limits: RelayLimits {
                reconciles,
                fatal_length: self.limits.fatal_length,
                ..RelayLimits::default()
            },
            ..Self::new()
        };
    }

    /// Makes the next request smaller, and returns whether that was possible.
    ///
    /// `is_limit` is true if the relay has refused the `limit` of a page. That limit is then halved for the rest of the
    /// pass. After a lost connection, it is quartered, but grows again with each page that arrives.
    fn shrink(&mut self, task: &Task, is_fetching: bool, is_limit: bool) -> bool {
        let reconciles = self.reconciles(task);
        let is_comparing = self.work.comparison.is_some();
        let limits = &mut self.limits;

        if is_fetching {
            // Ask for half as many ids. `asked` has the ids that were requested and have not arrived.
            let before = limits.ids.min(self.work.asked.len());
            if before > 1 {
                limits.ids = before / 2;
            }
            before > 1
        } else if is_comparing {
            let before = limits.message;
            limits.message = (before / 4).max(MESSAGE_MIN);
            limits.message < before
        } else if reconciles {
            // The opening message of a reconciliation has nothing to shrink.
            false
        } else {
            // `task.page` is set if the task has raised its limit, to fit all events of one second into a page.
            let before = task.page.unwrap_or(limits.page);
            limits.page = limits.page.min(before / if is_limit { 2 } else { 4 }).max(1);
            if is_limit && before == 1 {
                // The relay has refused even a limit of 1, so the limit was not the reason.
                limits.page = DEFAULT_PAGE_SIZE;
                limits.page_max = PAGE_MAX;
            } else if is_limit || task.page.is_some() {
                // Lower the upper bound too, so that neither growth nor a raised limit repeats the failure.
                limits.page_max = (before / 2).max(1);
                if let Some(current) = self.tasks.last_mut() {
                    current.page = None;
                }
            }
            before > 1
        }
    }
}

impl State {
    /// Ends the reconciliation, unless only a fetch has failed, which leaves it valid.
    fn end_comparison_unless(&mut self, is_fetching: bool) {
        if !is_fetching {
            self.end_comparison();
        }
    }

    /// Returns `true` if a refusal for size is about a size that `shrink` can reduce: the number of ids in a fetch, the
    /// size of a reconciliation's message, or the limit of a page. Returns `false` if the words of the refusal point to
    /// the filter's own conditions, which only narrowing can reduce.
    fn blames_request(&self, task: &Task, is_fetching: bool, refusal: &RelayRefusal) -> bool {
        if is_fetching || self.catch_up.work.comparison.is_some() {
            return !refusal.mentions(&["kind", "author"]);
        }
        !self.catch_up.reconciles(task)
            && refusal.mentions(&["limit", "result"])
            && !refusal.mentions(&["author", "kind", "ids", "tag", "values", "message"])
    }
}

impl Synchronisation<'_> {
    /// Prepares the next attempt after a step was refused or its connection was lost.
    ///
    /// After a refusal, the first remedy that applies is used: shrink the request, wait out a rate limit, authenticate,
    /// retry, or `give_up`. `Ok` means that the catch-up can go on. A lost connection is returned as an error, because
    /// the caller must reconnect.
    pub(super) async fn recover(
        &mut self,
        task: &Task,
        is_fetching: bool,
        failure: Failure,
    ) -> Result<(), Failure> {
        let is_reconciling = !is_fetching && self.state.catch_up.reconciles(task);
        let most = if is_reconciling {
            RECONCILIATION_ATTEMPTS
        } else {
            ATTEMPTS
        };
        let mut refusal = match failure {
            Failure::Refused(refusal) => refusal,
            Failure::Lost(reason) => {
                self.recover_from_loss(task, is_fetching, most, &reason);
                return Err(Failure::Lost(reason));
            }
            other => return Err(other),
        };
        tracing::debug!(reason = refusal.text, "the relay refused a request");

        // A request that was too large is repeated with a smaller size, which uses no attempt.
        let was_under_way = self.state.catch_up.work.comparison.is_some();
        if refusal.cause == RefusalCause::Size && self.state.blames_request(task, is_fetching, &refusal) {
            let is_limit = !is_fetching && !was_under_way;
            if self.state.catch_up.shrink(task, is_fetching, is_limit) {
                self.state.end_comparison_unless(is_fetching);
                return Ok(());
            }
        }
        self.state.end_comparison_unless(is_fetching);

        // Only one reconciliation is ever open, so a relay that complains of their number allows none. A
        // persistent rate limit may not apply to pages. In both cases, paging is better than waiting.
        if is_reconciling
            && refusal.cause == RefusalCause::Rate
            && (refusal.mentions(&["reconciliations"]) || self.state.catch_up.rate.taken() >= ATTEMPTS)
        {
            refusal.cause = RefusalCause::Permanent;
        }

        // A rate limit uses no attempt either. It has a back-off of its own, `rate`, unless the relay names a wait.
        if refusal.cause == RefusalCause::Rate {
            if refusal.is_about_subscriptions() {
                // The relay allows no request beside a mirror's subscription, so the mirror closes that and polls.
                self.state.yield_subscription(&refusal);
            }
            self.state.catch_up.not_before =
                Instant::now() + refusal.wait.unwrap_or_else(|| self.state.catch_up.rate.pause());
            self.state.last_refusal = Some(refusal.text);
            return Ok(());
        }

        // Any other refusal uses an attempt. `pause` counts it and returns the back-off's next delay, without waiting.
        let pause = self.state.catch_up.attempts.pause();
        let attempts = self.state.catch_up.attempts.taken();
        if refusal.cause == RefusalCause::Auth && attempts < most && self.authenticate().await? {
            return Ok(());
        }
        // A `NOTICE` may be about something else, so it counts as a refusal only when it comes again.
        if refusal.is_notice && attempts == 1 {
            return Ok(());
        }
        // A transient refusal is retried after a pause, but a `NOTICE` only up to the second attempt.
        if refusal.cause == RefusalCause::Transient && attempts < most && !(refusal.is_notice && attempts > 2)
        {
            self.state.catch_up.not_before = Instant::now() + pause;
            return Ok(());
        }

        // Retrying will not help. For the user's sake, `explain` adds to the text how authentication went.
        self.state.status.needs_key |= refusal.asks_for_key();
        refusal.text = self.state.peer.explain(&refusal);
        self.give_up(task, is_fetching, &refusal);
        Ok(())
    }

    /// Handles a lost connection. Some relays hang up instead of refusing, so this shrinks the next request if the last
    /// one may have been the cause. It gives the task up after `most` attempts, or sooner if the request was probably
    /// too large.
    fn recover_from_loss(&mut self, task: &Task, is_fetching: bool, most: u32, reason: &str) {
        // True if the request was larger than any that the relay has answered. Unless it was a fetch or part of a
        // running reconciliation, its size comes from the filter.
        let is_too_large = self.state.peer.may_be_too_large();
        if is_too_large
            && self.mode.is_continuous()
            && !is_fetching
            && self.state.catch_up.work.comparison.is_none()
        {
            self.state.catch_up.limits.note_hang_up(&task.filter);
        }

        // A page shrinks even if its request was small, because the answer may have been too large.
        let is_paging = !is_fetching && !self.state.catch_up.reconciles(task);
        if is_too_large || is_paging {
            self.state.catch_up.shrink(task, is_fetching, false);
        }

        // This call only counts the attempt.
        self.state.catch_up.attempts.pause();
        let max_attempts = if is_too_large && !is_fetching {
            RECONCILIATION_ATTEMPTS
        } else {
            most
        };
        if self.state.catch_up.attempts.taken() >= max_attempts {
            let cause = if is_too_large {
                RefusalCause::Size
            } else {
                RefusalCause::Permanent
            };
            self.give_up(task, is_fetching, &RelayRefusal::own(cause, reason));
        }
    }

    /// Stops trying the current task in its present form, and takes the first of these ways that is open:
    ///
    /// 1. Replace it with tasks for narrower filters.
    /// 2. If it reconciles, read it by pages instead.
    /// 3. Abandon its downloads, and note a possible gap.
    fn give_up(&mut self, task: &Task, is_fetching: bool, refusal: &RelayRefusal) {
        let reason = &refusal.text;
        let reconciles = self.state.catch_up.reconciles(task);

        // The events that were found but not transferred are dropped with the task. `handled` keeps a pass from queuing
        // an event twice, so it is cleared to let later tasks find them again.
        if !self.state.catch_up.work.needed.is_empty()
            || !self.state.catch_up.work.asked.is_empty()
            || !self.state.catch_up.work.pending_uploads.is_empty()
        {
            self.state.catch_up.handled = Seen::default();
        }

        let narrowed = narrow(&task.filter, refusal, Some(self.options.clock.now()));
        // Consecutive narrowings are counted separately for pages (index 0) and for reconciliations (index 1).
        let in_a_row = &mut self.state.catch_up.narrowed[usize::from(reconciles)];
        if let Some(narrowed) = narrowed.filter(|_| !is_fetching && *in_a_row < MAX_NARROWINGS) {
            *in_a_row += 1;
            let is_asked_for = task.direction.downloads() && !self.is_fetching_extra();
            if let Some(possible_gap) = narrowed.possible_gap.filter(|_| is_asked_for) {
                self.note_possible_gap(&possible_gap);
            }
            self.state.replace_task(
                narrowed
                    .filters
                    .into_iter()
                    .map(|filter| task.with(filter))
                    .collect(),
            );
        } else if reconciles {
            // If the very first reconciliation fails, and not for lack of authentication, no further task tries one.
            if self.state.catch_up.limits.reconciles.is_none() && refusal.cause != RefusalCause::Auth {
                self.state.catch_up.limits.reconciles = Some(false);
                tracing::warn!(
                    reason,
                    "the relay does not reconcile (NIP-77), so its events are read page by page"
                );
            } else {
                tracing::debug!(
                    reason,
                    "a reconciliation failed, so its events are read page by page"
                );
            }
            self.state.replace_task(vec![Task {
                by_pages: true,
                ..task.with(task.filter.clone())
            }]);
        } else {
            if let Mode::Client(client) = &mut self.mode
                && task.direction.downloads()
            {
                // If the subscription is refused too, all events are compared again once it opens.
                client.checkpoint.was_locked_out |= self.state.subscription.refusal.is_some();
                tracing::debug!(filter = %task.filter, reason, "the relay did not serve a filter");
                self.note_possible_gap(&format!("the relay did not serve some events: {reason}"));
            } else if self.is_fetching_extra() && refusal.cause == RefusalCause::Permanent {
                // A relay for a few kinds has no withdrawals.
                tracing::debug!(reason, "the relay does not serve withdrawals");
            } else if task.direction.downloads() {
                self.note_possible_gap(&format!(
                    "the relay did not serve `{}`: {reason}",
                    excerpt(&task.filter.to_string())
                ));
                // `served_any` is `Err` until the relay serves a request. If it never does, the run fails.
                if self.state.catch_up.served_any.is_err() {
                    self.state.catch_up.served_any =
                        Err(Some(format!("the relay refused to send events: {reason}")));
                }
            }

            // No further task follows from this one (`next` is empty). The relay's events are unknown, so a task that
            // uploads sends all stored matches: the set of events to skip is empty.
            self.state.catch_up.work = TaskProgress {
                next: Some(Vec::new()),
                has_failed: true,
                ..TaskProgress::default()
            };
            self.state.list_stored(task, task.filter.clone(), HashSet::new());
        }
    }
}

/// The beginning and the end of a long filter. The end has its range of time.
/// A filter of over 160 characters keeps its first 100 and its last 50.
fn excerpt(filter: &str) -> String {
    esker_support::text::elide(filter, 160, 100, 50)
}
