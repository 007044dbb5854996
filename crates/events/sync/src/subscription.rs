//! A mirror's subscription to the new events of another relay.
//!
//! A *wanted* filter is one whose events the mirror should get. Each begins as one *part*, which is one `REQ`. If the
//! relay refuses a part, it is split into narrower parts. The main loop calls `subscribe` once for each part. The time
//! in which parts are closed is a *gap*. Once all are open, `plan_missed_events` tells the catch-up to fetch the events
//! that the relay received in the gap.
//!
//! If a refused part cannot be narrowed, the mirror closes all parts and *polls*: it tries to subscribe again after a
//! back-off, and calls `plan_missed_events` at each attempt.

use std::{sync::Arc, time::Duration};

use esker_events_api::Backoff;
use esker_nostr::{Event, EventFields as _, Filter};
use tokio::time::Instant;

use crate::{
    Error, Failure, Synchronisation,
    client::sets,
    mode::Mode,
    narrowing::narrow,
    refusal::{RefusalCause, RelayRefusal},
    state::State,
};

/// After a gap, the relay's events are read from this many seconds before the last contact, because clocks
/// differ and a dead connection is noticed late.
pub(crate) const OVERLAP: i64 = 600;
/// The precision of the time of the last contact, in seconds, so that an idle mirror seldom writes.
pub(crate) const CONTACT_STEP: i64 = 300;
/// The possible gap while the subscription is refused.
pub(crate) const POLLED: &str = "the relay refuses a subscription, so it is polled";

/// The pauses before a refused subscription is tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
/// The number of parts at which refused filters are not split any further.
const MAX_SUBSCRIPTIONS: usize = 16;
/// Some relays hang up instead of refusing a filter. This many lost connections in a row count as a refusal.
const MAX_LOST_CONNECTIONS: u32 = 2;

/// The state of all parts, and of the attempts to open them.
pub(crate) struct Subscription {
    /// Those of `parts` that are yet to be subscribed to. The last one is next.
    unopened: Vec<SubscriptionPart>,
    next_attempt: Instant,
    /// The time at which all parts were open again after the last gap.
    opened: Instant,
    /// The growing pause between attempts.
    retry: Backoff,
    /// The connections that were lost while subscribing, since all parts were last open.
    losses: u32,
    /// All parts, open or not. A part that was split is replaced by its pieces.
    parts: Vec<SubscriptionPart>,
    /// True if the relay allows only one `REQ` at a time. The mirror then leaves that `REQ` to the catch-up, and polls.
    yields_to_catch_up: bool,
    /// The text of the relay's last refusal, until all parts are open again.
    pub(crate) refusal: Option<String>,
    /// The wanted filter whose subscription the relay has refused last.
    refused: Option<Arc<Filter>>,
    /// True at the start and after an interruption. The mirror of an app clears it in `plan_missed_events`, once all
    /// parts are open. A change of filters is not an interruption.
    pub(crate) has_gap: bool,
    /// True if the relay may still have subscriptions for earlier filters.
    has_outdated: bool,
    /// The time at which the mirror began to open the unopened parts. `None` if it is not opening any.
    opening_since: Option<Instant>,
    /// The end of the *rest* after opening parts. Until then, other work takes priority over a change of filters.
    rest_until: Instant,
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
            opened: Instant::now(),
            retry: RETRY,
            losses: 0,
            yields_to_catch_up: false,
            parts,
            refusal: None,
            refused: None,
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
            .refused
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
            self.refusal = None;
            self.yields_to_catch_up = false;
            self.retry.reset();
            self.next_attempt = Instant::now();
        }
    }

    /// Returns the time of the next attempt to subscribe. Returns `None` if all parts are open, or if the relay allows
    /// only one `REQ` and the catch-up still needs it.
    pub(crate) fn due(&self, has_caught_up: bool) -> Option<Instant> {
        let yields_to_catch_up = self.yields_to_catch_up && self.refusal.is_some() && !has_caught_up;
        (!self.is_open() && !yields_to_catch_up).then_some(self.next_attempt)
    }

    /// If all parts are open, forgets the failures on the way there and returns `true`.
    pub(crate) fn finish_opening(&mut self) -> bool {
        if !self.is_open() {
            return false;
        }

        // A new connection opens the harmless parts before the one that makes the relay hang up. So the count of
        // losses is reset only when all parts are open.
        self.losses = 0;
        self.refusal = None;
        self.refused = None;

        // After a gap, the back-off is kept until the subscription has proved to last (see `lose_subscription`).
        // Without a gap, a change of filters is complete, and the rest begins.
        if self.has_gap {
            self.opened = Instant::now();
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

    /// Closes all parts after a refusal, and schedules their reopening. A subscription that lasted for a minute
    /// resets the back-off.
    fn lose_subscription(&mut self, refusal: &RelayRefusal) {
        let reason = self.peer.explain(refusal);
        tracing::debug!(reason, "the relay refused the subscription for new events");
        self.peer.unsubscribe();

        let subscription = &mut self.subscription;
        if subscription.is_open() && subscription.opened.elapsed() > Duration::from_mins(1) {
            subscription.retry.reset();
        }
        subscription.back_off(refusal);
        subscription.reopen();
        subscription.refusal = Some(reason);
    }

    /// Switches to polling, because the relay allows no request beside the subscription.
    pub(crate) fn yield_subscription(&mut self, refusal: &RelayRefusal) {
        if self.peer.subscriptions() > 0 {
            self.subscription.yields_to_catch_up = true;
            self.lose_subscription(refusal);
        }
    }
}

impl Synchronisation<'_> {
    /// Tries to open the next part. A refusal is handled by authenticating, splitting the part or backing off, and is
    /// not an error.
    pub(crate) async fn subscribe(&mut self) -> Result<(), Failure> {
        let Some(part) = self.state.subscription.unopened.last().cloned() else {
            return Ok(());
        };
        let filter = &part.filter;

        // The catch-up needs the relay's only subscription, so the mirror polls.
        if self.state.subscription.yields_to_catch_up {
            self.state.subscription.next_attempt = Instant::now() + self.state.subscription.retry.pause();
            self.mode.plan_missed_events(&mut self.state, &self.options);
            return Ok(());
        }

        self.state
            .subscription
            .opening_since
            .get_or_insert_with(Instant::now);
        // `result` is returned after the refusal has been handled. It is an error if the connection was lost, so that
        // the caller reconnects.
        let (refusal, result) = match self.state.peer.subscribe(filter).await {
            Ok(()) => {
                self.finish_subscribing();
                return Ok(());
            }
            Err(Failure::Refused(refusal)) => (refusal, Ok(())),
            Err(Failure::Lost(reason)) => {
                self.state.subscription.losses += 1;
                if self.state.subscription.losses < MAX_LOST_CONNECTIONS {
                    return Err(Failure::Lost(reason));
                }
                // Treat the repeated loss as a refusal. If the `REQ` was larger than any message that the relay has
                // answered, its size is the likely cause.
                let cause = if self.state.peer.may_be_too_large() {
                    RefusalCause::Size
                } else {
                    RefusalCause::Transient
                };
                (RelayRefusal::own(cause, &reason), Err(Failure::Lost(reason)))
            }
            Err(failure) => return Err(failure),
        };

        // Authenticate at the first demand, and leave the part unopened so that it is retried. Setting
        // `subscription.refusal` keeps a second demand from causing a loop.
        if refusal.cause == RefusalCause::Auth
            && self.state.subscription.refusal.is_none()
            && self.authenticate().await?
        {
            self.state.subscription.refusal = Some(refusal.text);
            return Ok(());
        }

        let subscription = &mut self.state.subscription;
        // Try narrower filters, unless there are too many parts already or the relay only limits the rate. `None` keeps
        // `narrow` from splitting the range of time.
        match narrow(filter, &refusal, None)
            .filter(|_| subscription.parts.len() < MAX_SUBSCRIPTIONS && refusal.cause != RefusalCause::Rate)
        {
            Some(mut narrowed) => {
                narrowed.filters.retain(|filter| !filter.matches_nothing());
                let pieces = narrowed.filters.into_iter().map(|filter| SubscriptionPart {
                    filter,
                    wanted: Arc::clone(&part.wanted),
                });
                subscription.parts.retain(|other| *other != part);
                subscription.unopened.pop();
                subscription.parts.extend(pieces.clone());
                subscription.unopened.extend(pieces);
                self.close_gap_if_subscribed();
            }
            // An app's mirror adds a filter for everybody's deletion requests. If the relay refuses that filter for a
            // lasting reason, and the app has not asked for it itself (`subscribed`), drop it so that the app's own
            // filters stay live.
            None if let Mode::Client(client) = &mut self.mode
                && client.deletion_filter.as_ref() == Some(filter)
                && !client.subscribed.contains(filter)
                && matches!(
                    refusal.cause,
                    RefusalCause::Auth | RefusalCause::Size | RefusalCause::Permanent
                ) =>
            {
                client.deletion_refusal = Some(refusal.text);
                subscription.parts.retain(|other| *other != part);
                self.finish_subscribing();
            }
            // A mirror's passes still ask for withdrawals, and its own filters stay live.
            None if let Mode::Mirror(mirror) = &self.mode
                && mirror.withdrawals.contains(&part.wanted)
                && (refusal.cause != RefusalCause::Rate || refusal.is_about_subscriptions()) =>
            {
                subscription.parts.retain(|other| *other != part);
                self.finish_subscribing();
            }
            // A change of filters has hit a rate limit, and not a limit on the number of subscriptions. Only the
            // unopened parts wait, and the others stay open.
            None if !subscription.has_gap
                && refusal.cause == RefusalCause::Rate
                && !refusal.is_about_subscriptions() =>
            {
                subscription.back_off(&refusal);
            }
            // Nothing narrower can be tried, so all parts are closed and the mirror polls.
            None => {
                subscription.refused = Some(Arc::clone(&part.wanted));
                self.state.lose_subscription(&refusal);
                // Poll, unless the relay limits the rate of requests, which a poll would only use up further.
                if refusal.cause != RefusalCause::Rate || refusal.is_about_subscriptions() {
                    self.mode.plan_missed_events(&mut self.state, &self.options);
                }
            }
        }
        result
    }

    /// Moves on to the next filter, or closes the gap after the last one.
    fn finish_subscribing(&mut self) {
        self.state.subscription.unopened.pop();
        self.close_gap_if_subscribed();
    }

    /// Plans to fetch what the new subscriptions have missed, if all are open.
    fn close_gap_if_subscribed(&mut self) {
        if self.state.subscription.finish_opening() {
            self.mode.plan_missed_events(&mut self.state, &self.options);
        }
    }

    /// Passes on the live events that have arrived, to be verified and stored, and notices if the relay has ended the
    /// subscription.
    pub(crate) async fn take_live_events(&mut self) -> Result<(), Error> {
        let arrived = self.state.peer.take_arrived();
        for json in &arrived {
            match Event::parse(json) {
                Ok(event) if self.wants(&event) => self.receive(event).await?,
                Ok(_) => {}
                Err(_) => self.state.peer.broken_events += 1,
            }
        }
        if !arrived.is_empty() {
            self.begin_storing().await?;
        }

        let broken = std::mem::take(&mut self.state.peer.broken_events);
        self.state.status.figures.received += broken;
        self.state.status.figures.invalid += broken;

        if let Some(refusal) = self.state.peer.take_ended() {
            self.state.lose_subscription(&refusal);
        }
        Ok(())
    }

    /// Returns `true` if a live event is not too old, and matches one of the mirror's filters or its filter for
    /// deletion requests.
    fn wants(&self, event: &Event) -> bool {
        let deletions = match &self.mode {
            Mode::Client(client) => client.deletion_filter.as_slice(),
            Mode::Mirror(mirror) => &mirror.withdrawals,
            Mode::OneShot => &[],
        };
        // A horizon of `None` compares below every time, and so excludes nothing.
        (self.options.horizon)() <= Some(event.created_at())
            && self
                .state
                .filters
                .iter()
                .chain(deletions)
                .any(|filter| filter.matches(event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            subscription.refused = Some(Arc::new(kinds(&[0])));
            subscription.refusal = Some("blocked: no".into());
            subscription.yields_to_catch_up = true;

            subscription.change(wanted.clone());
            assert_eq!(subscription.refusal.is_none(), is_ended, "{wanted:?}");
            assert_eq!(subscription.yields_to_catch_up, !is_ended, "{wanted:?}");
        }
    }
}
