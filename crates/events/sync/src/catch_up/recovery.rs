//! Recovers from a failed step of a catch-up: by waiting, asking for less, asking in another way, or noting a
//! possible gap.
//!
//! A catch-up works through *tasks*, each a filter with a range of time. A step does one of three things: it
//! reconciles (NIP-77, also called a *comparison*), it reads a *page* with a `REQ`, or it fetches known ids
//! (`is_fetching`). To *shrink* is to ask for fewer events or send smaller messages, and to *narrow* is to replace
//! the filter with smaller ones. A *possible gap* tells the user that events may be missing. A *mirror*
//! (`following`) is a sync that keeps running.

use std::collections::HashSet;

use esker_nostr::{Filter, negentropy::MESSAGE_MIN};
use tokio::time::Instant;

use super::{CatchUp, Task, TaskProgress, paging::PAGE_MAX, result_caps::ListingMethod};
use crate::{
    Failure, Seen, Synchronisation,
    narrowing::{by_list, narrow},
    refusal::{RefusalCause, RelayRefusal},
};

/// The attempts of a step that makes no progress. They are enough to shrink a page to one event.
const ATTEMPTS: u32 = 8;
/// The attempts of a reconciliation, since pages can do its work too.
pub(super) const RECONCILIATION_ATTEMPTS: u32 = 3;
/// The number of consecutive refusals after which filters are no longer narrowed. Half as many bisections
/// lead from all time to one second.
const MAX_NARROWINGS: u32 = 80;
/// The number of lost connections after which a mirror blames a long filter.
const HANG_UPS: u32 = 3;
/// The bytes from which a filter counts as long.
const LONG_FILTER: usize = 512;

/// The events that a page asks for. Most relays give fewer.
const DEFAULT_PAGE_SIZE: u64 = 5_000;

/// What the relay has shown of its abilities and limits.
pub(super) struct RelayLimits {
    /// `None` until a reconciliation was tried.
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
    /// The most events in one answer, for each method.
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

    /// Halves a list of a filter that would make the relay hang up.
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
            not_before: self.not_before,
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
    /// `is_limit` is true if the relay has refused the `limit` of a page. That limit is then halved for good. After
    /// a lost connection, it is quartered but may recover.
    fn shrink(&mut self, task: &Task, is_fetching: bool, is_limit: bool) -> bool {
        let reconciles = self.reconciles(task);
        let is_comparing = self.work.comparison.is_some();
        let limits = &mut self.limits;

        if is_fetching {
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
            let before = task.page.unwrap_or(limits.page);
            limits.page = limits.page.min(before / if is_limit { 2 } else { 4 }).max(1);
            if is_limit && before == 1 {
                // The relay has refused even a limit of 1, so the limit was not the reason.
                limits.page = DEFAULT_PAGE_SIZE;
                limits.page_max = PAGE_MAX;
            } else if is_limit || task.page.is_some() {
                limits.page_max = (before / 2).max(1);
                if let Some(current) = self.tasks.last_mut() {
                    current.page = None;
                }
            }
            before > 1
        }
    }
}

impl Synchronisation<'_> {
    /// Prepares the next attempt after a step was refused or its connection was lost.
    pub(super) async fn recover(
        &mut self,
        task: &Task,
        is_fetching: bool,
        failure: Failure,
    ) -> Result<(), Failure> {
        let is_comparing = !is_fetching && self.catch_up.reconciles(task);
        let most = if is_comparing {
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

        let was_comparing = self.catch_up.work.comparison.is_some();
        if refusal.cause == RefusalCause::Size && self.blames_request(task, is_fetching, &refusal) {
            let is_limit = !is_fetching && !was_comparing;
            if self.catch_up.shrink(task, is_fetching, is_limit) {
                self.end_comparison_unless(is_fetching);
                return Ok(());
            }
        }
        self.end_comparison_unless(is_fetching);

        // Only one reconciliation is ever open, so a relay that complains of their number allows none. A
        // persistent rate limit may not apply to pages. In both cases, paging is better than waiting.
        if is_comparing
            && refusal.cause == RefusalCause::Rate
            && (refusal.mentions(&["reconciliations"]) || self.catch_up.rate.taken() >= ATTEMPTS)
        {
            refusal.cause = RefusalCause::Permanent;
        }
        if refusal.cause == RefusalCause::Rate {
            if refusal.is_about_subscriptions() {
                self.yield_subscription(&refusal);
            }
            self.catch_up.not_before =
                Instant::now() + refusal.wait.unwrap_or_else(|| self.catch_up.rate.pause());
            self.last_refusal = Some(refusal.text);
            return Ok(());
        }

        let pause = self.catch_up.attempts.pause();
        let attempts = self.catch_up.attempts.taken();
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
            self.catch_up.not_before = Instant::now() + pause;
            return Ok(());
        }

        self.status.needs_key |= refusal.asks_for_key();
        refusal.text = self.peer.explain(&refusal);
        self.give_up(task, is_fetching, &refusal);
        Ok(())
    }

    /// Ends the reconciliation, unless only a fetch has failed, which leaves it valid.
    fn end_comparison_unless(&mut self, is_fetching: bool) {
        if !is_fetching {
            self.end_comparison();
        }
    }

    /// Returns `true` if a refusal for size is about what Esker has chosen, and not about the user's filter.
    fn blames_request(&self, task: &Task, is_fetching: bool, refusal: &RelayRefusal) -> bool {
        if is_fetching || self.catch_up.work.comparison.is_some() {
            return !refusal.mentions(&["kind", "author"]);
        }
        !self.catch_up.reconciles(task)
            && refusal.mentions(&["limit", "result"])
            && !refusal.mentions(&["author", "kind", "ids", "tag", "values", "message"])
    }

    /// Shrinks the next request if the last may have caused the loss, and gives the task up after `most` attempts,
    /// or fewer if its message was probably too large.
    fn recover_from_loss(&mut self, task: &Task, is_fetching: bool, most: u32, reason: &str) {
        let is_too_large = self.peer.may_be_too_large();
        if is_too_large && self.following.is_some() && !is_fetching && self.catch_up.work.comparison.is_none()
        {
            self.catch_up.limits.note_hang_up(&task.filter);
        }

        let is_paging = !is_fetching && !self.catch_up.reconciles(task);
        if is_too_large || is_paging {
            self.catch_up.shrink(task, is_fetching, false);
        }

        // This call only counts the attempt.
        self.catch_up.attempts.pause();
        let max_attempts = if is_too_large && !is_fetching {
            RECONCILIATION_ATTEMPTS
        } else {
            most
        };
        if self.catch_up.attempts.taken() >= max_attempts {
            let cause = if is_too_large {
                RefusalCause::Size
            } else {
                RefusalCause::Permanent
            };
            self.give_up(task, is_fetching, &RelayRefusal::own(cause, reason));
        }
    }

    /// Replaces the current task with narrower ones, or does it by pages, or ends it with a possible gap.
    fn give_up(&mut self, task: &Task, is_fetching: bool, refusal: &RelayRefusal) {
        let reason = &refusal.text;
        let reconciles = self.catch_up.reconciles(task);

        // The events that were found are dropped with the task, and must be found again.
        if !self.catch_up.work.needed.is_empty()
            || !self.catch_up.work.asked.is_empty()
            || !self.catch_up.work.pending_uploads.is_empty()
        {
            self.catch_up.handled = Seen::default();
        }

        let narrowed = narrow(&task.filter, refusal, Some(self.clock.now()));
        let in_a_row = &mut self.catch_up.narrowed[usize::from(reconciles)];
        if let Some(narrowed) = narrowed.filter(|_| !is_fetching && *in_a_row < MAX_NARROWINGS) {
            *in_a_row += 1;
            if let Some(possible_gap) = narrowed.possible_gap.filter(|_| task.direction.downloads()) {
                self.note_possible_gap(&possible_gap);
            }
            self.replace_task(
                narrowed
                    .filters
                    .into_iter()
                    .map(|filter| task.with(filter))
                    .collect(),
            );
        } else if reconciles {
            if self.catch_up.limits.reconciles.is_none() && refusal.cause != RefusalCause::Auth {
                self.catch_up.limits.reconciles = Some(false);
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
            self.replace_task(vec![Task {
                by_pages: true,
                ..task.with(task.filter.clone())
            }]);
        } else {
            if let Some(client) = self.client.as_mut().filter(|_| task.direction.downloads()) {
                // If the subscription is refused too, all events are compared again once it opens.
                client.checkpoint.was_locked_out |= self.subscription.refusal.is_some();
                tracing::debug!(filter = %task.filter, reason, "the relay did not serve a filter");
                self.note_possible_gap(&format!("the relay did not serve some events: {reason}"));
            } else if task.direction.downloads() {
                self.note_possible_gap(&format!(
                    "the relay did not serve `{}`: {reason}",
                    excerpt(&task.filter.to_string())
                ));
                if self.catch_up.served_any.is_err() {
                    self.catch_up.served_any =
                        Err(Some(format!("the relay refused to send events: {reason}")));
                }
            }

            // The relay's events are unknown, so a task that uploads sends all stored matches.
            self.catch_up.work = TaskProgress {
                next: Some(Vec::new()),
                has_failed: true,
                ..TaskProgress::default()
            };
            self.list_stored(task, task.filter.clone(), HashSet::new());
        }
    }
}

/// The beginning and the end of a long filter. The end has its range of time.
/// A filter of over 160 characters keeps its first 100 and its last 50.
fn excerpt(filter: &str) -> String {
    esker_support::text::elide(filter, 160, 100, 50)
}
