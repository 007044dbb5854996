//! Uploads the outbox in batches, and handles the relay's `OK` for each event (RELAY-46). An event ends as delivered or
//! as refused, or stays in the outbox for another attempt. `queueing.rs` fills the outbox.
//!
//! `State::refused` remembers the events that were given up, and `Status::refused` tallies them by the prefix of their
//! reasons. Both shrink when an event is delivered after all, whereas the status's figures are running totals.

mod queueing;

use std::{collections::HashMap, sync::Arc, time::Duration};

use esker_events_api::{Error as StoreError, PageLimits, Query, ReasonPrefix};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};
use tokio::time::Instant;

use crate::{
    Delivery, Failure, Synchronisation,
    mode::Mode,
    outbox::RateLimitFeedback,
    peer::SHORT_TIMEOUT,
    refusal::{RefusalCause, RelayRefusal},
    relay_message::RelayMessage,
    state::State,
    status,
};

/// The most bytes that are sent before the answers are awaited.
const BATCH_LIMITS: PageLimits = PageLimits {
    events: usize::MAX,
    bytes: 1 << 20,
    time: Duration::MAX,
};

/// The time limit for each answer. All other work waits meanwhile.
const OK_TIMEOUT: Duration = Duration::from_secs(30);

/// The most refused events that are remembered, so that they are not sent and counted again.
const MAX_REMEMBERED_REFUSALS: usize = 100_000;
/// The most refused events that a client sends again on a new connection. A full comparison finds the rest.
const MAX_RETRIED_REFUSALS: usize = 1_000;

/// An event that the relay has refused.
pub(crate) struct Refused {
    /// The prefix of the reason, under which `Status::refused` tallies the event. `None` if the relay says that the
    /// event is replaced, deleted or expired. Such an event is not tallied, because the relay does not need it.
    tally_key: Option<String>,
    /// False if the relay may take it in the next pass.
    is_permanent: bool,
}

/// How certain it is that a refusal concerns an event.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attribution {
    /// The refusal names the event.
    Certain,
    /// It is a `NOTICE` or a lost connection.
    Presumed,
}

/// How often a refused event is sent before it is given up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryPolicy {
    /// The relay's trouble may pass.
    Patient,
    /// The event needs authentication, or the refusal may not concern it.
    Brief,
    Never,
}

impl RetryPolicy {
    fn attempts(self, mode: &Mode) -> u32 {
        match self {
            // These attempts take half an hour.
            Self::Patient if mode.is_continuous() => 13,
            Self::Patient => 4,
            Self::Brief => 3,
            Self::Never => 1,
        }
    }
}

type Batch = HashMap<EventId, Arc<Event>>;

impl State {
    /// The refused events that a client's mirror sends again after a reconnection or a restart (SYNC-09).
    pub(crate) fn uploads_to_retry(&self) -> Vec<EventId> {
        let missing = self
            .refused
            .iter()
            .filter(|(_, refused)| refused.tally_key.is_some());
        missing.map(|(id, _)| *id).take(MAX_RETRIED_REFUSALS).collect()
    }

    /// Removes an event from the remembered refusals and from its tally. Returns whether it was remembered.
    fn forget_refusal(&mut self, id: EventId) -> bool {
        let Some(refused) = self.refused.remove(&id) else {
            return false;
        };
        if let Some(tally) = refused
            .tally_key
            .and_then(|key| self.status.refused.get_mut(&key))
        {
            tally.events -= 1;
            self.status.refused.retain(|_, tally| tally.events > 0);
        }
        true
    }
}

impl Synchronisation<'_> {
    /// Gives up an event that is gone, or that no longer matches.
    fn cancel_upload(&mut self, id: EventId) {
        self.state.outbox.remove(id);
        if self.mode.is_client() {
            self.state.forget_refusal(id);
        }
    }

    /// Sends the events that are due, and waits for the answers.
    pub(crate) async fn send_batch(&mut self) -> Result<(), Failure> {
        let events = self.load_batch().await?;
        if events.is_empty() {
            return Ok(());
        }

        let messages = events
            .iter()
            .map(|event| format!(r#"["EVENT",{}]"#, String::from_utf8_lossy(event.json())))
            .collect();
        let mut unanswered: Batch = events.into_iter().map(|event| (event.id(), event)).collect();
        let is_alone = unanswered.len() == 1;
        let mut feedback = RateLimitFeedback::default();
        let exchanged = self
            .send_and_handle_oks(messages, &mut unanswered, &mut feedback)
            .await;

        // If the exchange broke off, `refusal` is the reason that applies to the events without an `OK`.
        let (result, refusal) = match exchanged {
            Err(Failure::Refused(refusal)) => (Ok(()), Some(refusal)),
            Err(Failure::Lost(reason)) => {
                let cause = if is_alone && self.state.peer.may_be_too_large() {
                    RefusalCause::Size
                } else {
                    RefusalCause::Transient
                };
                let refusal = RelayRefusal::own(cause, format!("no answer: {reason}"));
                (Err(Failure::Lost(reason)), Some(refusal))
            }
            other => (other, None),
        };

        for event in unanswered.into_values() {
            let Some(refusal) = &refusal else { break };
            // A lone event takes the blame, and a rate limit applies to all events. Otherwise any event of the batch
            // may have caused the failure, so each is retried alone to find out which.
            if is_alone || refusal.cause == RefusalCause::Rate {
                self.handle_refusal(&event, refusal, Attribution::Presumed, &mut feedback);
            } else if let Some(entry) = self.state.outbox.get(event.id()) {
                entry.is_sent_alone = true;
            }
        }

        // The size of the next batch depends on whether this one was rate-limited.
        self.state.outbox.adapt(&feedback);
        self.report_figures()?;
        result
    }

    /// Loads the events to send now. Those that were removed, or that the screen declines, leave the outbox.
    async fn load_batch(&mut self) -> Result<Vec<Arc<Event>>, Failure> {
        let ids = self.state.outbox.batch(Instant::now());
        let ephemeral = ids
            .iter()
            .filter_map(|id| self.state.outbox.get(*id)?.ephemeral.clone());
        let mut found: Batch = ephemeral.map(|event| (event.id(), event)).collect();

        let query = Query::new([Filter::default().ids(ids.iter().copied())]).with_limits(BATCH_LIMITS);
        let page = self.store.page(query).await?;
        if self.mode.has_new_settings() {
            // The app has changed its settings. Send nothing until the main loop has applied the new filters.
            return Ok(Vec::new());
        }
        for json in page.events {
            let event = Event::from_canonical(json).map_err(|error| StoreError::Engine(Box::new(error)))?;
            found.insert(event.id(), Arc::new(event));
        }

        let mut events = Vec::new();
        for id in ids {
            let Some(event) = found.remove(&id) else {
                // If the page was cut short, the event may still exist, and waits for the next batch.
                if page.next.is_none() {
                    self.cancel_upload(id);
                }
                continue;
            };

            // A client's filters may have changed while the event waited.
            if self.mode.is_client()
                && !self
                    .mode
                    .upload_filters(&self.state)
                    .iter()
                    .any(|filter| filter.matches(&*event))
            {
                self.cancel_upload(id);
            } else if !self.state.outbox.holds_back(&event) && self.screen_upload(&event).await {
                events.push(event);
            }
        }
        Ok(events)
    }

    /// Runs the caller's screen, and returns whether the event may be sent. A declined event leaves the outbox. If the
    /// screen itself fails (`error:`), that counts as a transient refusal of the event.
    async fn screen_upload(&mut self, event: &Arc<Event>) -> bool {
        let is_screened = self
            .state
            .outbox
            .get(event.id())
            .is_some_and(|entry| entry.is_screened);
        // An event that has passed is not checked again.
        let Some(screen) = self.options.upload_screen.clone().filter(|_| !is_screened) else {
            return true;
        };
        let Err(reason) = screen(Arc::clone(event)).await else {
            if let Some(entry) = self.state.outbox.get(event.id()) {
                entry.is_screened = true;
            }
            return true;
        };

        if ReasonPrefix::of(&reason) == Some(ReasonPrefix::Error) {
            self.handle_refusal(
                event,
                &RelayRefusal::own(RefusalCause::Transient, reason),
                Attribution::Certain,
                &mut RateLimitFeedback::default(),
            );
        } else {
            self.state.outbox.remove(event.id());
            status::count(&mut self.state.status.declined, &reason);
        }
        false
    }

    /// Sends a batch and handles each `OK`. After an error, `unanswered` holds the events without one.
    async fn send_and_handle_oks(
        &mut self,
        messages: Vec<String>,
        unanswered: &mut Batch,
        feedback: &mut RateLimitFeedback,
    ) -> Result<(), Failure> {
        self.state.peer.send(messages).await?;

        let mut needs_auth = false;
        while !unanswered.is_empty() {
            // Some relays do not answer an ephemeral event.
            let is_optional = unanswered.values().all(|event| kind::is_ephemeral(event.kind()));
            let belongs = |answer: &RelayMessage| matches!(answer, RelayMessage::Ok(Some(id), ..) if unanswered.contains_key(id));
            let time_limit = if is_optional { SHORT_TIMEOUT } else { OK_TIMEOUT };
            let (id, is_accepted, reason) =
                match self.state.peer.await_answer(Some(time_limit), belongs).await {
                    Ok(RelayMessage::Ok(Some(id), is_accepted, reason)) => (id, is_accepted, reason),
                    Ok(_) => continue,
                    // `await_answer` reports a timeout as a refusal. A missing `OK` that was required means a dead
                    // connection.
                    Err(Failure::Refused(silence)) if !silence.is_notice && !is_optional => {
                        return Err(Failure::Lost("the relay did not answer in time".into()));
                    }
                    Err(failure) => return Err(failure),
                };
            let Some(event) = unanswered.remove(&id) else {
                continue;
            };

            // The relay has answered a message of this size. `may_be_too_large` suspects only larger ones.
            let message_bytes = event.json().len() + r#"["EVENT",]"#.len();
            self.state.peer.accepted_bytes = self.state.peer.accepted_bytes.max(message_bytes);

            let refusal = RelayRefusal::of(reason);
            if is_accepted || refusal.is_delivery() {
                self.record_delivery(id);
            } else {
                needs_auth |= refusal.cause == RefusalCause::Auth;
                self.handle_refusal(&event, &refusal, Attribution::Certain, feedback);
            }
        }

        // This failure makes the main loop authenticate before the refused events are retried.
        if needs_auth && self.state.peer.keys.is_some() {
            Err(Failure::Challenged)
        } else {
            Ok(())
        }
    }

    /// Records that the relay has an event.
    fn record_delivery(&mut self, id: EventId) {
        self.state.outbox.deliver(id);
        if let Some(following) = self.mode.following() {
            following.delivered.add(id);
        }
        if let Mode::Client(client) = &self.mode {
            client.report_delivery(id, &Delivery::Accepted);
        }
        self.state.status.figures.sent += 1;
        self.state.forget_refusal(id);
        self.state.made_progress();
    }

    /// Schedules another attempt for an event, or counts it as refused.
    fn handle_refusal(
        &mut self,
        event: &Event,
        refusal: &RelayRefusal,
        attribution: Attribution,
        feedback: &mut RateLimitFeedback,
    ) {
        let is_certain = attribution == Attribution::Certain;
        self.state.status.needs_key |= refusal.asks_for_key();
        let id = event.id();
        let reason = self.state.peer.explain(refusal);

        let policy = match refusal.cause {
            // A rate limit uses up no attempt, and only delays the event.
            RefusalCause::Rate if !kind::is_ephemeral(event.kind()) => {
                feedback.limited.push((id, event.pubkey()));
                feedback.wait = feedback.wait.max(refusal.wait);
                self.state.status.waiting_reason = Some(reason);
                return;
            }
            RefusalCause::Transient => RetryPolicy::Patient,
            // The relay blames itself (`error:`), or gives no reason.
            _ if is_certain && refusal.is_error() => RetryPolicy::Patient,
            RefusalCause::Auth if self.state.peer.keys.is_some() => RetryPolicy::Brief,
            _ if !is_certain => RetryPolicy::Brief,
            _ => RetryPolicy::Never,
        };

        if self.state.outbox.retry(id, policy.attempts(&self.mode)) {
            if let Some(entry) = self.state.outbox.get(id) {
                entry.is_sent_alone = !is_certain;
            }
            tracing::debug!(%id, reason, "an event waits for another attempt");
            self.state.status.waiting_reason = Some(reason);
            return;
        }

        // The next pass sends the event again only if its refusal was both transient and certain. Otherwise an event
        // that makes the relay hang up would cause a new pass, which would send it again, without end.
        let is_permanent = policy != RetryPolicy::Patient || !is_certain;
        self.record_refusal(id, refusal, &reason, is_permanent);
    }

    /// Gives up an event, and counts and remembers its refusal. `reason` is the text for the user.
    fn record_refusal(&mut self, id: EventId, refusal: &RelayRefusal, reason: &str, is_permanent: bool) {
        self.state.outbox.remove(id);
        if let Mode::Client(client) = &self.mode {
            client.report_delivery(id, &Delivery::Refused(reason.to_owned()));
        }
        self.state.made_progress();
        // `figures.refused` counts each event once, however often it is refused.
        let was_refused_before = self.state.forget_refusal(id);
        if !was_refused_before {
            let refused = &mut self.state.status.figures.refused;
            *refused.entry(status::key(refused, reason)).or_default() += 1;
        }
        let tally_key =
            (!refusal.is_obsolete()).then(|| status::count(&mut self.state.status.refused, reason));

        let is_first = tally_key
            .as_ref()
            .is_some_and(|key| self.state.status.refused[key].events == 1);
        if is_first && self.mode.is_continuous() {
            tracing::warn!(%id, reason, "the relay refused an event; more of this sort are only counted");
        } else {
            tracing::debug!(%id, reason, "the relay refused an event");
        }

        if self.state.refused.len() < MAX_REMEMBERED_REFUSALS {
            self.state.refused.insert(
                id,
                Refused {
                    tally_key,
                    is_permanent,
                },
            );
        }
    }
}
