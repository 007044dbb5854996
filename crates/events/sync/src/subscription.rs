//! A mirror's subscription to the relay's new events. While the relay refuses one, the mirror polls instead.

use std::time::Duration;

use esker_events_api::Backoff;
use esker_nostr::{Event, EventFields as _, Filter};
use tokio::time::Instant;

use crate::{
    Error, Failure, Synchronisation,
    narrowing::narrow,
    refusal::{Cause, Refusal},
};

/// The pauses before a refused subscription is tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
/// The most subscriptions into which a filter is divided.
const MAX_SUBSCRIPTIONS: usize = 16;
/// The lost connections in a row after which a long filter is taken to be their cause.
const MAX_LOST_CONNECTIONS: u32 = 2;

pub(crate) struct Subscription {
    /// The filters that are yet to be subscribed to.
    unopened: Vec<Filter>,
    /// The time of the next attempt.
    from: Instant,
    opened: Instant,
    retry: Backoff,
    losses: u32,
    /// The filters that the relay is thought to accept.
    filters: Vec<Filter>,
    /// True if the relay allows only one subscription, which the catch-up needs.
    yields: bool,
    /// The reason why there is no subscription.
    pub(crate) refusal: Option<String>,
}

impl Subscription {
    pub(crate) fn new(filters: Vec<Filter>) -> Self {
        Self {
            unopened: filters.clone(),
            from: Instant::now(),
            opened: Instant::now(),
            retry: RETRY,
            losses: 0,
            yields: false,
            filters,
            refusal: None,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.unopened.is_empty()
    }

    /// Subscribes again as soon as possible.
    pub(crate) fn reopen(&mut self) {
        self.unopened.clone_from(&self.filters);
    }
}

impl Synchronisation<'_> {
    /// The time at which to subscribe. If the relay allows only one subscription, the catch-up comes first.
    pub(crate) fn subscription_due(&self) -> Option<Instant> {
        let subscription = &self.subscription;
        let yields = subscription.yields && subscription.refusal.is_some() && !self.catch_up.is_done();
        (!subscription.is_open() && !yields).then_some(subscription.from)
    }

    /// Subscribes to the next filter.
    pub(crate) async fn subscribe(&mut self) -> Result<(), Failure> {
        let Some(filter) = self.subscription.unopened.last().cloned() else {
            return Ok(());
        };

        // The catch-up needs the relay's only subscription, so the mirror polls.
        if self.subscription.yields {
            self.subscription.from = Instant::now() + self.subscription.retry.pause();
            self.plan_missed_events();
            return Ok(());
        }

        let (refusal, result) = match self.peer.subscribe(&filter).await {
            Ok(()) => {
                self.finish_subscribing();
                return Ok(());
            }
            Err(Failure::Refused(refusal)) => (refusal, Ok(())),
            Err(Failure::Lost(reason)) => {
                self.subscription.losses += 1;
                if self.subscription.losses < MAX_LOST_CONNECTIONS {
                    return Err(Failure::Lost(reason));
                }
                let cause = if self.peer.may_be_too_large() {
                    Cause::Size
                } else {
                    Cause::Transient
                };
                (Refusal::own(cause, &reason), Err(Failure::Lost(reason)))
            }
            Err(failure) => return Err(failure),
        };

        if refusal.cause == Cause::Auth && self.subscription.refusal.is_none() && self.authenticate().await? {
            self.subscription.refusal = Some(refusal.text);
            return Ok(());
        }

        let subscription = &mut self.subscription;
        match narrow(&filter, &refusal, None)
            .filter(|_| subscription.filters.len() < MAX_SUBSCRIPTIONS && refusal.cause != Cause::Rate)
        {
            Some(mut narrowed) => {
                narrowed.filters.retain(|filter| !filter.matches_nothing());
                subscription.filters.retain(|other| *other != filter);
                subscription.unopened.pop();
                subscription.filters.extend(narrowed.filters.iter().cloned());
                subscription.unopened.extend(narrowed.filters);
                if subscription.is_open() {
                    self.plan_missed_events();
                }
            }
            // A client's feeds stay live even if the relay does not serve everybody's deletion requests.
            None if let Some(client) = &mut self.client
                && client.deletion_filter.as_ref() == Some(&filter)
                && !self.filters.contains(&filter)
                && matches!(refusal.cause, Cause::Auth | Cause::Size | Cause::Permanent) =>
            {
                client.deletion_refusal = Some(refusal.text);
                subscription.filters.retain(|other| *other != filter);
                self.finish_subscribing();
            }
            None => {
                self.lose_subscription(&refusal);
                // A poll would only use up more of the rate.
                if refusal.cause != Cause::Rate || refusal.is_about_subscriptions() {
                    self.plan_missed_events();
                }
            }
        }
        result
    }

    /// Moves on to the next filter, or closes the gap after the last one.
    fn finish_subscribing(&mut self) {
        self.subscription.unopened.pop();
        if self.subscription.is_open() {
            // Each connection begins with the filters that work, so only the last one resets the count.
            self.subscription.losses = 0;
            self.subscription.refusal = None;
            self.subscription.opened = Instant::now();
            self.plan_missed_events();
        }
    }

    fn lose_subscription(&mut self, refusal: &Refusal) {
        let reason = self.peer.explain(refusal);
        tracing::debug!(reason, "the relay refused the subscription for new events");
        self.peer.unsubscribe();

        let subscription = &mut self.subscription;
        if subscription.is_open() && subscription.opened.elapsed() > Duration::from_mins(1) {
            subscription.retry.reset();
        }
        subscription.reopen();
        subscription.from = Instant::now() + subscription.retry.pause().max(refusal.wait.unwrap_or_default());
        subscription.refusal = Some(reason);
    }

    /// Switches to polling, because the relay allows no request beside the subscription.
    pub(crate) fn yield_subscription(&mut self, refusal: &Refusal) {
        if self.peer.subscriptions() > 0 {
            self.subscription.yields = true;
            self.lose_subscription(refusal);
        }
    }

    /// Passes the live events that have arrived to the receiver, and notices if the subscription has ended.
    pub(crate) async fn take_live_events(&mut self) -> Result<(), Error> {
        let arrived = self.peer.take_arrived();
        for json in &arrived {
            match Event::parse(json) {
                Ok(event) if self.wants(&event) => self.receive(event).await?,
                Ok(_) => {}
                Err(_) => self.peer.broken += 1,
            }
        }
        if !arrived.is_empty() {
            self.begin_storing().await?;
        }

        let broken = std::mem::take(&mut self.peer.broken);
        self.status.figures.received += broken;
        self.status.figures.invalid += broken;

        if let Some(refusal) = self.peer.take_ended() {
            self.lose_subscription(&refusal);
        }
        Ok(())
    }

    fn wants(&self, event: &Event) -> bool {
        let deletions = self
            .client
            .as_ref()
            .and_then(|client| client.deletion_filter.as_ref());
        (self.horizon)() <= Some(event.created_at())
            && self
                .filters
                .iter()
                .chain(deletions)
                .any(|filter| filter.matches(event))
    }
}
