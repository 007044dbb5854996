//! An extra connection to the other relay, which checks a batch of downloaded events while the main connection is busy.
//! There are two kinds of reader:
//!
//! - A [stranger](SideReader::stranger) learns which events the relay serves to everybody. If the relay demands a key,
//!   it makes a new one. An event that it misses counts as private, which is safe.
//! - An [authenticated](SideReader::authenticated) reader looks up the events of rooms and the ancestors of replies. A
//!   missed event could make a private reply look public, so this reader fails rather than miss one.

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_events_api::Clock;
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use tokio::time::{sleep, timeout};

use crate::{
    Failure,
    peer::{Peer, ResponsePart, Session},
    refusal::{RefusalCause, RelayRefusal},
};

/// The time limit for one request, and the longest pause before a retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The failures in a row after which a read gives up.
const ATTEMPTS: u32 = 4;
/// The amount by which the pause grows with each retry. The first retry has no pause, because the relay may only have
/// closed an idle connection.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The reason why a read failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The relay refused the request, and would refuse it again.
    #[error("it refused a request: {}", .0.text)]
    Refused(RelayRefusal),
    /// Every attempt failed, the last one for this reason.
    #[error("it did not answer a request: {0}")]
    Unavailable(String),
}

/// Connects on demand, and retries after temporary failures.
pub(crate) struct SideReader {
    peer: Peer,
    /// Dates the `AUTH` events.
    clock: Clock,
    is_stranger: bool,
}

impl SideReader {
    /// A reader without rights. It connects in the same way as the main connection, `main`.
    pub(crate) fn stranger(main: &Peer, clock: Clock) -> Self {
        let mut peer = Peer::new(&main.url);
        peer.connect = Arc::clone(&main.connect);
        Self {
            peer,
            clock,
            is_stranger: true,
        }
    }

    /// A reader with the keys of the main connection, `main`. It fails rather than miss an event.
    pub(crate) fn authenticated(main: &Peer, clock: Clock) -> Self {
        let mut reader = Self::stranger(main, clock);
        reader.peer.keys.clone_from(&main.keys);
        reader.is_stranger = false;
        reader
    }

    pub(crate) fn disconnect(&mut self) {
        self.peer.session = None;
    }

    /// Passes each event that the relay sends for a filter to `visit`. A retry may pass an event again.
    pub(crate) async fn read(
        &mut self,
        filter: &Filter,
        visit: &mut (dyn FnMut(&Event) + Send),
    ) -> Result<(), ReadError> {
        let mut filter = filter.clone();
        // The requested ids whose events have not arrived. This is empty for a filter without ids.
        let mut missing: HashSet<_> = filter.ids.iter().flat_map(|ids| ids.iter().copied()).collect();
        let mut failures = 0;
        loop {
            let mut receive = |event: &Event| {
                missing.remove(&event.id());
                visit(event);
            };
            let answer = timeout(REQUEST_TIMEOUT, Box::pin(self.read_once(&filter, &mut receive))).await;
            let mut pause = RETRY_PAUSE * failures;
            let reason = match answer {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(Failure::Refused(refusal)))
                    if refusal.cause == RefusalCause::Auth && self.peer.keys.is_none() =>
                {
                    self.peer.keys = Some(Keys::generate());
                    refusal.text
                }
                Ok(Err(Failure::Refused(refusal))) => {
                    pause = match refusal.cause {
                        RefusalCause::Rate => refusal.wait.unwrap_or(REQUEST_TIMEOUT),
                        RefusalCause::Transient => refusal.wait.unwrap_or(pause),
                        RefusalCause::Auth | RefusalCause::Size | RefusalCause::Permanent => {
                            return Err(ReadError::Refused(refusal));
                        }
                    };
                    refusal.text
                }
                Ok(Err(Failure::Lost(reason))) => reason,
                Ok(Err(Failure::Final(error))) => error.to_string(),
                // The request timed out, or was cut short by an `AUTH` challenge or by a request to reconnect.
                Ok(Err(Failure::Challenged | Failure::Interrupted | Failure::Overdue)) | Err(_) => {
                    "it did not answer in time".to_owned()
                }
            };
            self.disconnect();

            // A request by ids continues with the events that have not arrived.
            if filter.ids.is_some() {
                if missing.is_empty() {
                    return Ok(());
                }
                filter = filter.ids(missing.iter().copied());
            }

            failures += 1;
            if failures == ATTEMPTS {
                return Err(ReadError::Unavailable(reason));
            }
            sleep(pause.min(REQUEST_TIMEOUT)).await;
        }
    }

    /// Makes one attempt, after connecting and authenticating if there is no connection.
    async fn read_once(
        &mut self,
        filter: &Filter,
        visit: &mut (dyn FnMut(&Event) + Send),
    ) -> Result<(), Failure> {
        if self.peer.session.is_none() {
            let connection = (self.peer.connect)().await?;
            self.peer.session = Some(Session::new(connection));

            if self.peer.keys.is_some() {
                // Some relays send their challenge only after a request. So make one, and ignore its events and any
                // refusal.
                if let Err(lost @ Failure::Lost(_)) = self.request(filter, &mut |_| {}).await {
                    return Err(lost);
                }
                self.peer.authenticate(&self.clock).await?;
            }
        }

        // The relay may hide events from an unauthenticated connection, so an empty answer would prove nothing.
        if !self.is_stranger && !self.peer.is_authenticated() {
            let refusal =
                RelayRefusal::own(RefusalCause::Auth, "a further connection could not authenticate");
            return Err(Failure::Refused(refusal));
        }
        self.request(filter, visit).await
    }

    /// Sends one `REQ`, and passes each event to `visit` until the `EOSE`.
    async fn request(
        &mut self,
        filter: &Filter,
        visit: &mut (dyn FnMut(&Event) + Send),
    ) -> Result<(), Failure> {
        let mut request = self.peer.request(filter).await?;
        while let ResponsePart::Event(json) = self.peer.next_part(&mut request).await? {
            match Event::parse(&json) {
                Ok(event) => visit(&event),
                Err(_) if self.is_stranger => {}
                Err(_) => {
                    let refusal = RelayRefusal::own(RefusalCause::Permanent, "it sent a broken event");
                    return Err(Failure::Refused(refusal));
                }
            }
        }
        Ok(())
    }
}
