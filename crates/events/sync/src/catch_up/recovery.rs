//! Recovers from a failed step of a catch-up: by waiting, asking for less, asking in another way, or noting a
//! possible gap.
//!
//! This file only prepares the next attempt, and the main loop then repeats the step. To *shrink* is to ask for
//! fewer events or send smaller messages, and to *narrow* is to replace the filter with smaller ones.

use std::collections::HashSet;

use esker_nostr::negentropy::MESSAGE_MIN;
use tokio::time::Instant;

use super::{
    CatchUp, RelayAccess, Task, TaskProgress,
    paging::PAGE_MAX,
    relay_limits::{DEFAULT_PAGE_SIZE, Support},
    retries::Retries,
};
use crate::{
    Failure, Synchronisation,
    mode::Mode,
    narrowing::narrow,
    refusal::{RefusalCause, RelayRefusal},
};

/// The attempts of a step that makes no progress. They are enough to shrink a page to one event.
const ATTEMPTS: u32 = 8;
/// The attempts of a reconciliation, since pages can do its work too.
pub(super) const RECONCILIATION_ATTEMPTS: u32 = 3;
/// The attempts of a request whose size has probably made the relay hang up.
const TOO_LARGE_ATTEMPTS: u32 = 3;
/// The number of consecutive refusals after which filters are no longer narrowed. This leaves room to spare, since
/// about 40 bisections reduce any range of time to one second.
const MAX_NARROWINGS: u32 = 80;

/// The kind of request that a step was making when it failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailedRequest {
    /// A `REQ` for the ids that a reconciliation has found. Its failure leaves that reconciliation valid.
    Fetch,
    /// One of the requests that begin a reconciliation.
    Opening,
    /// A message of a reconciliation that is under way.
    Round,
    Page,
}

impl FailedRequest {
    fn is_reconciliation(self) -> bool {
        matches!(self, Self::Opening | Self::Round)
    }

    fn max_attempts(self) -> u32 {
        if self.is_reconciliation() {
            RECONCILIATION_ATTEMPTS
        } else {
            ATTEMPTS
        }
    }

    /// Returns `true` if a refusal is about a size that `shrink` can reduce. Returns `false` if its words point to the
    /// filter's own conditions, which only narrowing can reduce.
    fn is_too_large(self, refusal: &RelayRefusal) -> bool {
        refusal.cause == RefusalCause::Size
            && match self {
                Self::Fetch | Self::Round => !refusal.mentions(&["kind", "author"]),
                Self::Opening => false,
                Self::Page => {
                    refusal.mentions(&["limit", "result"])
                        && !refusal.mentions(&["author", "kind", "ids", "tag", "values", "message"])
                }
            }
    }
}

/// The reason for making a request smaller.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShrinkCause {
    /// The relay has refused its size. A page's limit is then halved for the rest of the pass.
    Refusal,
    /// The relay has hung up. A page's limit is then quartered, but grows again with each page that arrives.
    LostConnection,
}

impl CatchUp {
    /// Forgets the limits and possible gaps of the last pass, because the relay may have changed. After an
    /// interrupted pass, a failed reconciliation is not retried, since it may have made the relay hang up.
    pub(crate) fn start_over(&mut self, was_interrupted: bool) {
        let mut limits = self.limits.renewed();
        if was_interrupted && self.limits.reconciliation == Support::Unsupported {
            limits.reconciliation = Support::Unsupported;
        }
        *self = Self {
            // A pause that the relay has caused still applies.
            retries: Retries::starting_at(self.retries.not_before),
            support_test: self.support_test.renewed(),
            limits,
            ..Self::default()
        };
    }

    /// Classifies the failure of a step. `was_fetching` describes the task's progress before that step.
    pub(super) fn failed_request(&self, task: &Task, was_fetching: bool) -> FailedRequest {
        if was_fetching {
            FailedRequest::Fetch
        } else if self.work.comparison.is_some() {
            FailedRequest::Round
        } else if self.reconciles(task) {
            FailedRequest::Opening
        } else {
            FailedRequest::Page
        }
    }

    /// Makes the next request smaller, and returns whether that was possible.
    fn shrink(&mut self, task: &Task, request: FailedRequest, cause: ShrinkCause) -> bool {
        let limits = &mut self.limits;
        match request {
            FailedRequest::Fetch => {
                let before = limits.ids_per_request.min(self.work.asked.len());
                if before > 1 {
                    limits.ids_per_request = before / 2;
                }
                before > 1
            }
            FailedRequest::Opening => false,
            FailedRequest::Round => {
                let before = limits.message_bytes;
                limits.message_bytes = (before / 4).max(MESSAGE_MIN);
                limits.message_bytes < before
            }
            FailedRequest::Page => self.shrink_page(task, cause),
        }
    }

    /// Lowers `page_size`, the limit of the next page, and possibly `page_max`, up to which that limit can grow again.
    fn shrink_page(&mut self, task: &Task, cause: ShrinkCause) -> bool {
        let limits = &mut self.limits;
        let is_refused = cause == ShrinkCause::Refusal;
        let before = task.page_size.unwrap_or(limits.page_size);
        limits.page_size = limits
            .page_size
            .min(before / if is_refused { 2 } else { 4 })
            .max(1);
        if is_refused && before == 1 {
            // The relay has refused even a limit of 1, so the limit was not the reason.
            limits.page_size = DEFAULT_PAGE_SIZE;
            limits.page_max = PAGE_MAX;
        } else if is_refused || task.page_size.is_some() {
            // Lower the upper bound too, so that neither growth nor a raised limit repeats the failure.
            limits.page_max = (before / 2).max(1);
            // `task` is a copy of the current task.
            if let Some(current) = self.tasks.last_mut() {
                current.page_size = None;
            }
        }
        before > 1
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
        request: FailedRequest,
        failure: Failure,
    ) -> Result<(), Failure> {
        let mut refusal = match failure {
            Failure::Refused(refusal) => refusal,
            Failure::Lost(reason) => {
                self.recover_from_loss(task, request, &reason);
                return Err(Failure::Lost(reason));
            }
            other => return Err(other),
        };
        tracing::debug!(reason = refusal.text, "the relay refused a request");

        if request != FailedRequest::Fetch {
            self.state.end_comparison();
        }

        // A request that was too large is repeated with a smaller size, which uses no attempt.
        if request.is_too_large(&refusal) && self.state.catch_up.shrink(task, request, ShrinkCause::Refusal) {
            return Ok(());
        }

        // Only one reconciliation is ever open, so a relay that complains of their number allows none. A
        // persistent rate limit may not apply to pages. In both cases, paging is better than waiting.
        if request.is_reconciliation()
            && refusal.cause == RefusalCause::Rate
            && (refusal.mentions(&["reconciliations"])
                || self.state.catch_up.retries.rate_backoff.taken() >= ATTEMPTS)
        {
            refusal.cause = RefusalCause::Permanent;
        }

        if refusal.cause == RefusalCause::Rate {
            self.pause_for_rate_limit(refusal);
            return Ok(());
        }

        // Any other refusal uses an attempt. `pause` counts it and returns the back-off's next delay, without waiting.
        let pause = self.state.catch_up.retries.attempts.pause();
        let attempts = self.state.catch_up.retries.attempts.taken();
        let has_attempts_left = attempts < request.max_attempts();
        if refusal.cause == RefusalCause::Auth && has_attempts_left && self.authenticate().await? {
            return Ok(());
        }
        // A `NOTICE` may be about something else, so it counts as a refusal only when it comes again.
        if refusal.is_notice && attempts == 1 {
            return Ok(());
        }
        // A transient refusal is retried after a pause, but a `NOTICE` only up to the second attempt.
        if refusal.cause == RefusalCause::Transient
            && has_attempts_left
            && !(refusal.is_notice && attempts > 2)
        {
            self.state.catch_up.retries.not_before = Instant::now() + pause;
            return Ok(());
        }

        // Retrying will not help. For the user's sake, `explain` adds to the text how authentication went.
        self.state.status.needs_key |= refusal.asks_for_key();
        refusal.text = self.state.peer.explain(&refusal);
        self.give_up(task, request, &refusal);
        Ok(())
    }

    /// Delays the next step, which uses no attempt. A rate limit has a back-off of its own, unless the relay names a wait.
    fn pause_for_rate_limit(&mut self, refusal: RelayRefusal) {
        if refusal.is_about_subscriptions() {
            // The relay allows no request beside a mirror's subscription, so the mirror closes that and polls.
            self.state.yield_subscription(&refusal);
        }
        self.state.catch_up.retries.not_before = Instant::now()
            + refusal
                .wait
                .unwrap_or_else(|| self.state.catch_up.retries.rate_backoff.pause());
        self.state.last_refusal = Some(refusal.text);
    }

    /// Handles a lost connection. Some relays hang up instead of refusing, so this shrinks the next request if the last
    /// one may have been the cause. It gives the task up after its last attempt, or sooner if the request was probably
    /// too large.
    fn recover_from_loss(&mut self, task: &Task, request: FailedRequest, reason: &str) {
        let is_too_large = self.state.peer.may_be_too_large();
        let is_size_from_filter = matches!(request, FailedRequest::Opening | FailedRequest::Page);
        if is_too_large && self.mode.is_continuous() && is_size_from_filter {
            self.state.catch_up.limits.note_hang_up(&task.filter);
        }

        // A page shrinks even if its request was small, because the answer may have been too large.
        if is_too_large || request == FailedRequest::Page {
            self.state
                .catch_up
                .shrink(task, request, ShrinkCause::LostConnection);
        }

        // This call only counts the attempt.
        self.state.catch_up.retries.attempts.pause();
        let max_attempts = if is_too_large && request != FailedRequest::Fetch {
            TOO_LARGE_ATTEMPTS
        } else {
            request.max_attempts()
        };
        if self.state.catch_up.retries.attempts.taken() >= max_attempts {
            let cause = if is_too_large {
                RefusalCause::Size
            } else {
                RefusalCause::Permanent
            };
            self.give_up(task, request, &RelayRefusal::own(cause, reason));
        }
    }

    /// Stops trying the current task in its present form, and takes the first of these ways that is open:
    ///
    /// 1. Replace it with tasks for narrower filters.
    /// 2. If it reconciles, read it by pages instead.
    /// 3. Abandon its downloads, and note a possible gap.
    fn give_up(&mut self, task: &Task, request: FailedRequest, refusal: &RelayRefusal) {
        let reconciles = self.state.catch_up.reconciles(task);

        // The events that were found but not transferred are dropped with the task. `found` keeps a pass from queuing
        // an event twice, so it is cleared to let later tasks find them again.
        let work = &self.state.catch_up.work;
        if work.is_fetching() || !work.pending_uploads.is_empty() {
            self.state.catch_up.forget_found();
        }

        let narrowed = narrow(&task.filter, refusal, Some(self.options.clock.now()));
        let in_a_row = self.state.catch_up.retries.narrowings_mut(reconciles);
        if let Some(narrowed) =
            narrowed.filter(|_| request != FailedRequest::Fetch && *in_a_row < MAX_NARROWINGS)
        {
            *in_a_row += 1;
            let is_asked_for = task.direction.downloads() && !self.is_fetching_extra_withdrawals();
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
            self.fall_back_to_pages(task, refusal);
        } else {
            self.report_abandoned(task, refusal);

            // The relay's events are unknown, so a task that uploads sends all stored matches.
            self.state.catch_up.work = TaskProgress {
                successors: Some(Vec::new()),
                has_failed: true,
                ..TaskProgress::default()
            };
            self.state.plan_uploads(task, task.filter.clone(), HashSet::new());
        }
    }

    /// Replaces a task whose reconciliation has failed with one that reads pages.
    fn fall_back_to_pages(&mut self, task: &Task, refusal: &RelayRefusal) {
        let reason = &refusal.text;
        // If the very first reconciliation fails, and not for lack of authentication, no further task tries one.
        if self.state.catch_up.limits.reconciliation == Support::Unknown
            && refusal.cause != RefusalCause::Auth
        {
            self.state.catch_up.limits.reconciliation = Support::Unsupported;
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
    }

    /// Records that the relay does not serve the events of a task.
    fn report_abandoned(&mut self, task: &Task, refusal: &RelayRefusal) {
        let reason = &refusal.text;
        if let Mode::Client(client) = &mut self.mode
            && task.direction.downloads()
        {
            // If the subscription is refused too, all events are compared again once it opens.
            client.coverage.was_locked_out |= self.state.subscription.is_refused();
            tracing::debug!(filter = %task.filter, reason, "the relay did not serve a filter");
            self.note_possible_gap(&format!("the relay did not serve some events: {reason}"));
        } else if self.is_fetching_extra_withdrawals() && refusal.cause == RefusalCause::Permanent {
            // A relay for a few kinds has no withdrawals.
            tracing::debug!(reason, "the relay does not serve withdrawals");
        } else if task.direction.downloads() {
            self.note_possible_gap(&format!(
                "the relay did not serve `{}`: {reason}",
                excerpt(&task.filter.to_string())
            ));
            // If the relay never serves a request, the synchronisation fails.
            if self.state.catch_up.pass.access != RelayAccess::Served {
                self.state.catch_up.pass.access =
                    RelayAccess::Refused(format!("the relay refused to send events: {reason}"));
            }
        }
    }
}

/// The beginning and the end of a long filter. The end has its range of time.
/// A filter of over 160 characters keeps its first 100 and its last 50.
fn excerpt(filter: &str) -> String {
    esker_support::text::elide(filter, 160, 100, 50)
}
