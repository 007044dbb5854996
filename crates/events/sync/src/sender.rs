//! Uploads the events of a synchronisation's outbox in batches, and handles the relay's `OK` for each (RELAY-46).
//! An event ends as delivered or as refused, or stays in the outbox for another attempt.
//!
//! A *single run* ends once it has caught up. A *mirror* (`self.following` is set) runs forever, and from time to
//! time makes a *pass*, which compares all matching events again. A *client* (`self.client` is set) is the mirror
//! of an app, whose filters can change. The *screen* is the caller's check of each event before its upload.
//!
//! `self.refused` remembers the events that were given up, and `self.status.refused` *tallies* them by the prefix
//! of their reasons, such as `blocked`. Both shrink when an event is delivered after all, whereas `status.figures` has
//! running totals.
//!
//! The *outbox* holds the events that wait for their upload, and `self.peer` is the connection to the relay. A refusal
//! is *certain* if an `OK` names the event. After a `NOTICE` or a lost connection, any event of the batch may be the
//! cause. `RelayRefusal::own` is a refusal whose reason Esker has written itself.

use std::{collections::HashMap, sync::Arc, time::Duration};

use esker_events_api::{Error as StoreError, PageLimits, Query, internal::ReasonPrefix};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};
use tokio::time::Instant;

use crate::{
    Delivery, Failure, Synchronisation,
    answer::RelayMessage,
    outbox::RateLimitFeedback,
    peer::SHORT_TIMEOUT,
    refusal::{RefusalCause, RelayRefusal},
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

/// The attempts for an event that the relay answers with an error: in a single run, and in a mirror, where
/// they take half an hour.
const ATTEMPTS: u32 = 4;
const MIRROR_ATTEMPTS: u32 = 13;
/// The attempts for an event that needs authentication, or whose refusal is not certain.
const FEW_ATTEMPTS: u32 = 3;

/// The most refused events that are remembered, so that they are not sent and counted again.
const MAX_REMEMBERED_REFUSALS: usize = 100_000;
/// The most refused events that a client sends again on a new connection. A full comparison finds the rest.
const MAX_RETRIED_REFUSALS: usize = 1_000;

/// An event that the relay has refused.
pub(crate) struct Refused {
    /// The prefix of the reason, under which `Status::refused` tallies the event. `None` if the relay says that the
    /// event is replaced, deleted or expired. Such an event is not tallied, because the relay does not need it.
    key: Option<String>,
    /// False if the relay may take it in the next pass.
    is_permanent: bool,
}

type Batch = HashMap<EventId, Arc<Event>>;

impl Synchronisation<'_> {
    /// Puts a stored event into the outbox, unless the relay has just accepted it or permanently refused it.
    pub(crate) fn queue_upload(&mut self, id: EventId) {
        let is_delivered = self
            .following
            .as_ref()
            .is_some_and(|following| following.delivered.has(id));
        let is_refused = self.refused.get(&id).is_some_and(|refused| refused.is_permanent);
        if !is_delivered && !is_refused {
            self.outbox.add(id);
        }
    }

    /// The refused events that a client's mirror sends again after a reconnection or a restart (SYNC-09).
    pub(crate) fn uploads_to_retry(&self) -> Vec<EventId> {
        if self.client.is_none() {
            return Vec::new();
        }
        let missing = self.refused.iter().filter(|(_, refused)| refused.key.is_some());
        missing.map(|(id, _)| *id).take(MAX_RETRIED_REFUSALS).collect()
    }

    /// Gives up an event that is gone, or that no longer matches.
    fn withdraw(&mut self, id: EventId) {
        self.outbox.remove(id);
        if self.client.is_some() {
            self.forget_refusal(id);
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
        let exchanged = self.exchange(messages, &mut unanswered, &mut feedback).await;

        // If the exchange broke off, `refusal` is the reason that applies to the events without an `OK`.
        let (result, refusal) = match exchanged {
            Err(Failure::Refused(refusal)) => (Ok(()), Some(refusal)),
            Err(Failure::Lost(reason)) => {
                let cause = if is_alone && self.peer.may_be_too_large() {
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
            // A lone event takes the blame, and a rate limit applies to all events (`false`: not certain). Otherwise
            // any event of the batch may have caused the failure, so each is retried alone to find out which.
            if is_alone || refusal.cause == RefusalCause::Rate {
                self.handle_refusal(&event, refusal, false, &mut feedback);
            } else if let Some(entry) = self.outbox.get(event.id()) {
                entry.is_sent_alone = true;
            }
        }

        // The size of the next batch depends on whether this one was rate-limited.
        self.outbox.adapt(&feedback);
        self.report_figures()?;
        result
    }

    /// Loads the events to send now. Those that were removed, or that the screen declines, leave the outbox.
    async fn load_batch(&mut self) -> Result<Vec<Arc<Event>>, Failure> {
        let ids = self.outbox.batch(Instant::now());
        let ephemeral = ids
            .iter()
            .filter_map(|id| self.outbox.get(*id)?.ephemeral.clone());
        let mut found: Batch = ephemeral.map(|event| (event.id(), event)).collect();

        let query = Query::new([Filter::default().ids(ids.iter().copied())]).with_limits(BATCH_LIMITS);
        let page = self.store.page(query).await?;
        if self.has_new_settings() {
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
                    self.withdraw(id);
                }
                continue;
            };

            // A client's filters may have changed while the event waited.
            if self.client.is_some() && !self.upload_filters().iter().any(|filter| filter.matches(&*event)) {
                self.withdraw(id);
            } else if !self.outbox.holds_back(&event) && self.passes_screen(&event).await {
                events.push(event);
            }
        }
        Ok(events)
    }

    /// Returns `true` if the event may be sent. An event that the screen declines leaves the outbox. If the screen
    /// itself fails (`error:`), that counts as a transient refusal of the event.
    async fn passes_screen(&mut self, event: &Arc<Event>) -> bool {
        let is_screened = self.outbox.get(event.id()).is_some_and(|entry| entry.is_screened);
        // `screens` has the checks for downloads and for uploads. An event that has passed is not checked again.
        let Some((_, screen)) = self.screens.clone().filter(|_| !is_screened) else {
            return true;
        };
        let Err(reason) = screen(Arc::clone(event)).await else {
            if let Some(entry) = self.outbox.get(event.id()) {
                entry.is_screened = true;
            }
            return true;
        };

        if ReasonPrefix::of(&reason) == Some(ReasonPrefix::Error) {
            self.handle_refusal(
                event,
                &RelayRefusal::own(RefusalCause::Transient, reason),
                true,
                &mut RateLimitFeedback::default(),
            );
        } else {
            self.outbox.remove(event.id());
            status::count(&mut self.status.declined, &reason);
        }
        false
    }

    /// Sends a batch and handles each `OK`. After an error, `unanswered` holds the events without one.
    async fn exchange(
        &mut self,
        messages: Vec<String>,
        unanswered: &mut Batch,
        feedback: &mut RateLimitFeedback,
    ) -> Result<(), Failure> {
        self.peer.send(messages).await?;

        let mut needs_auth = false;
        while !unanswered.is_empty() {
            // Some relays do not answer an ephemeral event.
            let is_optional = unanswered.values().all(|event| kind::is_ephemeral(event.kind()));
            let belongs = |answer: &RelayMessage| matches!(answer, RelayMessage::Ok(Some(id), ..) if unanswered.contains_key(id));
            let time_limit = if is_optional { SHORT_TIMEOUT } else { OK_TIMEOUT };
            let (id, is_taken, reason) = match self.peer.answer(Some(time_limit), belongs).await {
                Ok(RelayMessage::Ok(Some(id), is_taken, reason)) => (id, is_taken, reason),
                Ok(_) => continue,
                // `answer` reports a timeout as a refusal. A missing `OK` that was required means a dead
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
            self.peer.accepted_bytes = self.peer.accepted_bytes.max(message_bytes);

            let refusal = RelayRefusal::of(reason);
            // `is_delivery` is true for a refusal that leaves nothing to do, such as `duplicate:`.
            if is_taken || refusal.is_delivery() {
                self.delivered(id);
            } else {
                needs_auth |= refusal.cause == RefusalCause::Auth;
                self.handle_refusal(&event, &refusal, true, feedback);
            }
        }

        // This failure makes the main loop authenticate before the refused events are retried.
        if needs_auth && self.peer.keys.is_some() {
            Err(Failure::Challenged)
        } else {
            Ok(())
        }
    }

    /// Records that the relay has an event.
    fn delivered(&mut self, id: EventId) {
        self.outbox.deliver(id);
        if let Some(following) = &self.following {
            following.delivered.add(id);
        }
        self.report_delivery(id, &Delivery::Accepted);
        self.status.figures.sent += 1;
        self.forget_refusal(id);
        self.made_progress();
    }

    /// Removes an event from the remembered refusals and from its tally. Returns whether it was remembered.
    fn forget_refusal(&mut self, id: EventId) -> bool {
        let Some(refused) = self.refused.remove(&id) else {
            return false;
        };
        if let Some(tally) = refused.key.and_then(|key| self.status.refused.get_mut(&key)) {
            tally.events -= 1;
            self.status.refused.retain(|_, tally| tally.events > 0);
        }
        true
    }

    /// Schedules another attempt for an event, or counts it as refused. `is_certain` means that the refusal
    /// names the event, unlike a `NOTICE` or a lost connection.
    fn handle_refusal(
        &mut self,
        event: &Event,
        refusal: &RelayRefusal,
        is_certain: bool,
        feedback: &mut RateLimitFeedback,
    ) {
        self.status.needs_key |= refusal.asks_for_key();
        let id = event.id();
        let reason = self.peer.explain(refusal);

        let transient_attempts = if self.following.is_some() {
            MIRROR_ATTEMPTS
        } else {
            ATTEMPTS
        };
        // The number of attempts that this refusal allows. A rate limit uses up none, and only delays the event.
        let attempts = match refusal.cause {
            RefusalCause::Rate if !kind::is_ephemeral(event.kind()) => {
                feedback.limited.push((id, event.pubkey()));
                feedback.wait = feedback.wait.max(refusal.wait);
                self.status.waiting_reason = Some(reason);
                return;
            }
            RefusalCause::Transient => transient_attempts,
            // The relay blames itself (`error:`), or gives no reason.
            _ if is_certain && refusal.is_error() => transient_attempts,
            RefusalCause::Auth if self.peer.keys.is_some() => FEW_ATTEMPTS,
            _ if !is_certain => FEW_ATTEMPTS,
            _ => 1,
        };

        if self.outbox.retry(id, attempts) {
            if let Some(entry) = self.outbox.get(id) {
                entry.is_sent_alone = !is_certain;
            }
            tracing::debug!(%id, reason, "an event waits for another attempt");
            self.status.waiting_reason = Some(reason);
            return;
        }

        self.outbox.remove(id);
        self.report_delivery(id, &Delivery::Refused(reason.clone()));
        self.made_progress();
        // `figures.refused` counts each event once, however often it is refused.
        if !self.forget_refusal(id) {
            let refused = &mut self.status.figures.refused;
            *refused.entry(status::key(refused, &reason)).or_default() += 1;
        }
        let key = (!refusal.is_obsolete()).then(|| status::count(&mut self.status.refused, &reason));

        let is_first = key
            .as_ref()
            .is_some_and(|key| self.status.refused[key].events == 1);
        if is_first && self.following.is_some() {
            tracing::warn!(%id, reason, "the relay refused an event; more of this sort are only counted");
        } else {
            tracing::debug!(%id, reason, "the relay refused an event");
        }

        if self.refused.len() < MAX_REMEMBERED_REFUSALS {
            // The next pass sends the event again only if its refusal was both transient and certain. An uncertain
            // refusal counts as permanent. Otherwise an event that makes the relay hang up would cause a new pass,
            // which would send it again, without end.
            self.refused.insert(
                id,
                Refused {
                    key,
                    is_permanent: attempts != transient_attempts || !is_certain,
                },
            );
        }
    }
}
