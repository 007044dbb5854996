//! A mirror's subscription to the new events of another relay.
//!
//! A *wanted* filter is one whose events the mirror should get. Each begins as one *part*, which is one `REQ`. If the
//! relay refuses a part, it is split into narrower parts. `opening.rs` opens one part in each step. The time
//! in which parts are closed is a *gap*. Once all are open, `plan_missed_events` tells the catch-up to fetch the events
//! that the relay received in the gap.
//!
//! If a refused part cannot be narrowed, the mirror closes all parts and *polls*: it tries to subscribe again after a
//! back-off, and calls `plan_missed_events` at each attempt.

mod opening;

use std::{sync::Arc, time::Duration};

use esker_events_api::Backoff;
use esker_nostr::Filter;
use tokio::time::Instant;

use crate::{client::sets, refusal::RelayRefusal, state::State};

/// After a gap, the relay's events are read from this many seconds before the last contact, because clocks
/// differ and a dead connection is noticed late.
pub(crate) const OVERLAP: i64 = 600;
/// The precision of the time of the last contact, in seconds, so that an idle mirror seldom writes.
pub(crate) const CONTACT_STEP: i64 = 300;
/// The possible gap while the subscription is refused.
pub(crate) const POLLED: &str = "the relay refuses a subscription, so it is polled";

/// The pauses before a refused subscription is tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

/// The state of all parts, and of the attempts to open them.
pub(crate) struct Subscription {
    /// All parts, open or not. A part that was split is replaced by its pieces.
    parts: Vec<SubscriptionPart>,
    /// Those of `parts` that are yet to be subscribed to. The last one is next.
    unopened: Vec<SubscriptionPart>,
    phase: SubscriptionPhase,
    /// The wanted filter whose refusal has last caused polling.
    refused_filter: Option<Arc<Filter>>,
    /// True at the start and after an interruption. A client clears it once it has planned the missed events with all
    /// parts open. A change of filters is not an interruption.
    pub(crate) has_gap: bool,
    /// True if the relay may still have subscriptions for earlier filters.
    has_outdated: bool,

    next_attempt: Instant,
    /// The growing pause between attempts.
    retry: Backoff,
    /// The connections that were lost while subscribing, since all parts were last open.
    lost_connections: u32,
    /// The time at which the mirror began to open the unopened parts. `None` if it is not opening any.
    opening_since: Option<Instant>,
    /// The time at which all parts were open again after the last gap.
    opened_at: Instant,
    /// The end of the *rest* after opening parts. Until then, other work takes priority over a change of filters.
    rest_until: Instant,
}

/// How the relay has reacted since all parts were last open. Each `reason` is the text of its latest refusal.
enum SubscriptionPhase {
    /// The parts are open, or are being opened.
    Normal,
    /// The relay has demanded authentication, and the parts are opened again after it. A second demand is an ordinary
    /// refusal, so that it causes no loop.
    Reauthenticated { reason: String },
    /// The relay has refused a part. Each failed attempt to subscribe is followed by a poll.
    Polling { reason: String },
    /// The relay allows only one `REQ` at a time. The mirror leaves it to the catch-up, and polls without trying to
    /// subscribe.
    Yielding { reason: String },
}

/// The filter of one `REQ`.
#[derive(Clone, PartialEq, Eq)]
struct SubscriptionPart {
    filter: Filter,
    /// The wanted filter that this part belongs to. It equals `filter` unless it was split.
    wanted: Arc<Filter>,
}

impl SubscriptionPart {
    /// Creates the only part of a filter that has not been split.
    fn whole(filter: Filter) -> Self {
        Self {
            wanted: Arc::new(filter.clone()),
            filter,
        }
    }
}

impl Subscription {
    pub(crate) fn new(filters: Vec<Filter>) -> Self {
        let parts: Vec<_> = filters.into_iter().map(SubscriptionPart::whole).collect();
        Self {
            unopened: parts.clone(),
            next_attempt: Instant::now(),
            opened_at: Instant::now(),
            retry: RETRY,
            lost_connections: 0,
            parts,
            phase: SubscriptionPhase::Normal,
            refused_filter: None,
            has_gap: true,
            has_outdated: false,
            opening_since: None,
            rest_until: Instant::now(),
        }
    }

    /// Returns `true` if every part is subscribed to.
    pub(crate) fn is_open(&self) -> bool {
        self.unopened.is_empty()
    }

    /// The text of the relay's latest refusal, until all parts are open again.
    pub(crate) fn refusal(&self) -> Option<&str> {
        match &self.phase {
            SubscriptionPhase::Normal => None,
            SubscriptionPhase::Reauthenticated { reason }
            | SubscriptionPhase::Polling { reason }
            | SubscriptionPhase::Yielding { reason } => Some(reason),
        }
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.refusal().is_some()
    }

    fn is_yielding(&self) -> bool {
        matches!(self.phase, SubscriptionPhase::Yielding { .. })
    }

    /// Marks all parts as unopened, which begins a gap.
    pub(crate) fn reopen(&mut self) {
        self.unopened.clone_from(&self.parts);
        self.has_gap = true;
        self.opening_since = None;
    }

    /// Returns `true` if the filters may change now. One change is completed before the next, and other work
    /// then gets as much time as it took. Frequent changes are thus combined, and starve nothing (SYNC-11).
    pub(crate) fn may_change(&self, has_other_work: bool) -> bool {
        let is_resting = has_other_work && Instant::now() < self.rest_until;
        self.opening_since.is_none() && !is_resting
    }

    /// Replaces the wanted filters. Those that stay keep their subscriptions.
    pub(crate) fn change(&mut self, wanted: Vec<Filter>) {
        let parts_before = self.parts.len();
        // True if there is a refused filter, and no wanted filter overlaps it any longer. It is then forgotten.
        let is_refused_gone = self
            .refused_filter
            .take_if(|refused| !wanted.iter().any(|filter| sets::may_overlap(filter, refused)))
            .is_some();

        self.parts.retain(|part| wanted.contains(&part.wanted));
        self.unopened.retain(|part| wanted.contains(&part.wanted));
        for filter in wanted {
            if !self.parts.iter().any(|part| *part.wanted == filter) {
                let part = SubscriptionPart::whole(filter);
                self.unopened.push(part.clone());
                self.parts.push(part);
            }
        }
        self.has_outdated = true;

        // Only asking for less can end a refusal. After any other change, the back-off continues.
        if is_refused_gone || self.parts.len() < parts_before {
            self.phase = SubscriptionPhase::Normal;
            self.retry.reset();
            self.next_attempt = Instant::now();
        }
    }

    /// Returns the time of the next attempt to subscribe. Returns `None` if all parts are open, or if the relay allows
    /// only one `REQ` and the catch-up still needs it.
    pub(crate) fn due(&self, has_caught_up: bool) -> Option<Instant> {
        let waits_for_catch_up = self.is_yielding() && !has_caught_up;
        (!self.is_open() && !waits_for_catch_up).then_some(self.next_attempt)
    }

    /// If all parts are open, forgets the failures on the way there and returns `true`.
    pub(crate) fn finish_opening(&mut self) -> bool {
        if !self.is_open() {
            return false;
        }

        // A new connection opens the harmless parts before the one that makes the relay hang up. So the count of
        // losses is reset only when all parts are open.
        self.lost_connections = 0;
        self.phase = SubscriptionPhase::Normal;
        self.refused_filter = None;

        // After a gap, the back-off is kept until the subscription has proved to last (see `close_after_refusal`).
        // Without a gap, a change of filters is complete, and the rest begins.
        if self.has_gap {
            self.opened_at = Instant::now();
            self.opening_since = None;
        } else {
            self.retry.reset();
            self.rest();
        }
        true
    }

    /// Ends the opening of parts, and begins a rest that lasts as long as the opening took.
    fn rest(&mut self) {
        if let Some(began) = self.opening_since.take() {
            self.rest_until = Instant::now() + began.elapsed();
        }
    }

    /// Delays the next attempt by the back-off, or by the wait that the relay asks for if that is longer.
    fn back_off(&mut self, refusal: &RelayRefusal) {
        self.rest();
        self.next_attempt = Instant::now() + self.retry.pause().max(refusal.wait.unwrap_or_default());
    }
}

impl State {
    /// Closes the subscriptions for filters that are no longer wanted, and returns whether it has closed any. Each
    /// stays until its *successors*, the unopened parts that overlap it, are open. The events that both match thus have
    /// no gap.
    pub(crate) fn close_outdated_subscriptions(&mut self) -> bool {
        let subscription = &mut self.subscription;
        if !subscription.has_outdated {
            return false;
        }
        subscription.has_outdated = !subscription.is_open();

        let before = self.peer.subscriptions();
        self.peer.retain_subscriptions(|filter| {
            let mut successors = subscription.unopened.iter();
            subscription.parts.iter().any(|part| part.filter == *filter)
                || successors.any(|part| sets::may_overlap(&part.filter, filter))
        });
        self.peer.subscriptions() < before
    }

    /// Closes all parts after a refusal, schedules their reopening, and returns the reason to report. A subscription
    /// that lasted for a minute resets the back-off.
    fn close_after_refusal(&mut self, refusal: &RelayRefusal) -> String {
        let reason = self.peer.explain(refusal);
        tracing::debug!(reason, "the relay refused the subscription for new events");
        self.peer.unsubscribe();

        let subscription = &mut self.subscription;
        if subscription.is_open() && subscription.opened_at.elapsed() > Duration::from_mins(1) {
            subscription.retry.reset();
        }
        subscription.back_off(refusal);
        subscription.reopen();
        reason
    }

    /// Switches to polling, because the relay has refused or ended a part.
    pub(crate) fn lose_subscription(&mut self, refusal: &RelayRefusal) {
        let reason = self.close_after_refusal(refusal);
        self.subscription.phase = if self.subscription.is_yielding() {
            SubscriptionPhase::Yielding { reason }
        } else {
            SubscriptionPhase::Polling { reason }
        };
    }

    /// Switches to polling, because the relay allows no request beside the subscription.
    pub(crate) fn yield_subscription(&mut self, refusal: &RelayRefusal) {
        if self.peer.subscriptions() > 0 {
            let reason = self.close_after_refusal(refusal);
            self.subscription.phase = SubscriptionPhase::Yielding { reason };
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::refusal::RefusalCause;

    #[tokio::test(start_paused = true)]
    async fn sync_11_waiting_transfers_get_as_much_time_as_a_change_took() {
        for is_rate_limited in [false, true] {
            let mut subscription = Subscription::new(Vec::new());
            subscription.has_gap = false;
            subscription.opening_since = Some(Instant::now());
            advance(Duration::from_secs(3)).await;
            assert!(!subscription.may_change(false));

            if is_rate_limited {
                subscription.back_off(&RelayRefusal::own(RefusalCause::Rate, "slow down"));
            } else {
                assert!(subscription.finish_opening());
            }
            assert!(subscription.may_change(false));

            advance(Duration::from_millis(2_999)).await;
            assert!(!subscription.may_change(true));
            advance(Duration::from_millis(1)).await;
            assert!(subscription.may_change(true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sync_11_opening_after_a_gap_delays_no_change() {
        let mut subscription = Subscription::new(Vec::new());
        subscription.opening_since = Some(Instant::now());
        advance(Duration::from_secs(3)).await;

        assert!(subscription.finish_opening());
        assert!(subscription.may_change(true));
    }

    #[test]
    fn sync_11_only_asking_for_less_ends_a_refusal() {
        let kinds = |kinds: &[u16]| Filter::default().kinds(kinds.iter().copied());
        for (wanted, is_ended) in [
            (vec![kinds(&[1]), kinds(&[0, 3])], false),
            (vec![kinds(&[6]), kinds(&[0])], false),
            (vec![kinds(&[0])], true),
            (vec![kinds(&[1]), kinds(&[3])], true),
        ] {
            let mut subscription = Subscription::new(vec![kinds(&[1]), kinds(&[0])]);
            subscription.refused_filter = Some(Arc::new(kinds(&[0])));
            subscription.phase = SubscriptionPhase::Yielding {
                reason: "blocked: no".into(),
            };
            subscription.retry.pause();
            subscription.next_attempt += Duration::from_hours(1);
            let postponed = subscription.next_attempt;

            subscription.change(wanted.clone());
            assert_eq!(subscription.unopened.len(), wanted.len(), "{wanted:?}");
            assert_eq!(subscription.retry.taken() == 0, is_ended, "{wanted:?}");
            assert_eq!(subscription.next_attempt < postponed, is_ended, "{wanted:?}");
            assert_eq!(subscription.refusal().is_none(), is_ended, "{wanted:?}");
            assert_eq!(subscription.is_yielding(), !is_ended, "{wanted:?}");
        }
    }
}
