//! Opens the next part of the subscription, and handles its refusal.

use std::sync::Arc;

use esker_nostr::Filter;
use tokio::time::Instant;

use super::{Subscription, SubscriptionPart, SubscriptionPhase};
use crate::{
    Failure, Synchronisation,
    mode::Mode,
    narrowing::narrow,
    refusal::{RefusalCause, RelayRefusal},
};

/// The number of parts at which refused filters are not split any further.
const MAX_SUBSCRIPTIONS: usize = 16;
/// Some relays hang up instead of refusing a filter. This many lost connections in a row count as a refusal.
const MAX_LOST_CONNECTIONS: u32 = 2;

impl Subscription {
    /// Replaces the part that was to be opened next with parts for these filters, which may be none.
    fn replace_next_part(&mut self, part: &SubscriptionPart, filters: Vec<Filter>) {
        let pieces = filters.into_iter().map(|filter| SubscriptionPart {
            filter,
            wanted: Arc::clone(&part.wanted),
        });
        self.parts.retain(|other| other != part);
        self.unopened.pop();
        self.parts.extend(pieces.clone());
        self.unopened.extend(pieces);
    }
}

impl Synchronisation<'_> {
    /// Tries to open the next part. A refusal is handled by authenticating, splitting the part or backing off, and is
    /// not an error.
    pub(crate) async fn subscribe(&mut self) -> Result<(), Failure> {
        let subscription = &mut self.state.subscription;
        let Some(part) = subscription.unopened.last().cloned() else {
            return Ok(());
        };
        if subscription.is_yielding() {
            subscription.next_attempt = Instant::now() + subscription.retry.pause();
            self.mode.plan_missed_events(&mut self.state, &self.options);
            return Ok(());
        }

        subscription.opening_since.get_or_insert_with(Instant::now);
        match self.state.peer.subscribe(&part.filter).await {
            Ok(()) => {
                self.state.subscription.unopened.pop();
                self.close_gap_if_subscribed();
            }
            Err(Failure::Refused(refusal)) => {
                if refusal.cause == RefusalCause::Auth
                    && !self.state.subscription.is_refused()
                    && self.authenticate().await?
                {
                    self.state.subscription.phase =
                        SubscriptionPhase::Reauthenticated { reason: refusal.text };
                } else {
                    self.handle_refused_part(&part, refusal);
                }
            }
            Err(Failure::Lost(reason)) => {
                self.handle_hang_up(&part, &reason);
                return Err(Failure::Lost(reason));
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    /// Counts a connection that was lost while a part was opened, and treats a repeated loss as a refusal.
    fn handle_hang_up(&mut self, part: &SubscriptionPart, reason: &str) {
        self.state.subscription.lost_connections += 1;
        if self.state.subscription.lost_connections >= MAX_LOST_CONNECTIONS {
            let cause = if self.state.peer.may_be_too_large() {
                RefusalCause::Size
            } else {
                RefusalCause::Transient
            };
            self.handle_refused_part(part, RelayRefusal::own(cause, reason));
        }
    }

    /// Splits a refused part, or does without it, or waits for a rate limit. If none of those applies, the mirror polls.
    fn handle_refused_part(&mut self, part: &SubscriptionPart, refusal: RelayRefusal) {
        let subscription = &mut self.state.subscription;
        let may_split = subscription.parts.len() < MAX_SUBSCRIPTIONS && refusal.cause != RefusalCause::Rate;
        // Relays also report a limit on the number of subscriptions as a rate limit, but waiting does not lift that.
        let limits_requests = refusal.cause == RefusalCause::Rate && !refusal.is_about_subscriptions();

        // `None` keeps `narrow` from splitting the range of time.
        if let Some(mut narrowed) = narrow(&part.filter, &refusal, None).filter(|_| may_split) {
            narrowed.filters.retain(|filter| !filter.matches_nothing());
            subscription.replace_next_part(part, narrowed.filters);
            self.close_gap_if_subscribed();
        } else if let Mode::Client(client) = &mut self.mode
            && client.deletions.filter.as_ref() == Some(&part.filter)
            && !client.subscribed.contains(&part.filter)
            && matches!(
                refusal.cause,
                RefusalCause::Auth | RefusalCause::Size | RefusalCause::Permanent
            )
        {
            // The client has added this filter for deletion requests itself. Without it, the app's filters stay live.
            client.deletions.refusal = Some(refusal.text);
            subscription.replace_next_part(part, Vec::new());
            self.close_gap_if_subscribed();
        } else if let Mode::Mirror(mirror) = &self.mode
            && mirror.withdrawals.contains(&part.wanted)
            && !limits_requests
        {
            // A mirror's passes still ask for withdrawals, and its own filters stay live.
            subscription.replace_next_part(part, Vec::new());
            self.close_gap_if_subscribed();
        } else if limits_requests && !subscription.has_gap {
            // A change of filters has hit the limit. Only the unopened parts wait, and the others stay open.
            subscription.back_off(&refusal);
        } else {
            subscription.refused_filter = Some(Arc::clone(&part.wanted));
            self.state.lose_subscription(&refusal);
            // A poll would only use up a limit on requests further.
            if !limits_requests {
                self.mode.plan_missed_events(&mut self.state, &self.options);
            }
        }
    }

    /// Plans to fetch what the new subscriptions have missed, if all are open.
    fn close_gap_if_subscribed(&mut self) {
        if self.state.subscription.finish_opening() {
            self.mode.plan_missed_events(&mut self.state, &self.options);
        }
    }
}
