//! A further connection with the synchronisation's key. The first connection is busy while a batch is checked.

use std::sync::Arc;

use esker_events_api::Clock;
use esker_nostr::{Event, Filter};
use tokio::time::{sleep, timeout};

use super::InspectionError;
use crate::{
    Failure,
    holding::{ATTEMPTS, REQUEST_TIMEOUT, RETRY_PAUSE},
    peer::{Part, Peer, Session},
    refusal::{Cause, Refusal},
};

pub(super) struct AuthenticatedReader {
    peer: Peer,
    clock: Clock,
}

impl AuthenticatedReader {
    pub(super) fn beside(first: &Peer, clock: Clock) -> Self {
        let mut peer = Peer::new(&first.url);
        peer.connect = Arc::clone(&first.connect);
        peer.keys.clone_from(&first.keys);
        Self { peer, clock }
    }

    pub(super) fn disconnect(&mut self) {
        self.peer.session = None;
    }

    /// Passes each event that the relay sends for a filter to `visit`. A retry may pass an event again.
    pub(super) async fn read(
        &mut self,
        filter: &Filter,
        visit: &mut (dyn FnMut(&Event) + Send),
    ) -> Result<(), InspectionError> {
        let mut failures = 0;
        loop {
            let answer = timeout(REQUEST_TIMEOUT, Box::pin(self.read_once(filter, visit))).await;
            let mut pause = RETRY_PAUSE * failures;
            let reason = match answer {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(Failure::Refused(refusal))) => {
                    pause = match refusal.cause {
                        Cause::Rate => refusal.wait.unwrap_or(REQUEST_TIMEOUT),
                        Cause::Passing => refusal.wait.unwrap_or(pause),
                        Cause::Auth | Cause::Size | Cause::Lasting => {
                            return Err(InspectionError::Refused(refusal));
                        }
                    };
                    refusal.text
                }
                Ok(Err(Failure::Lost(reason))) => reason,
                Ok(Err(Failure::Final(error))) => error.to_string(),
                Ok(Err(Failure::Challenged)) | Err(_) => "the time ran out".to_owned(),
            };

            self.disconnect();
            failures += 1;
            if failures == ATTEMPTS {
                return Err(InspectionError::Unavailable(reason));
            }
            sleep(pause.min(REQUEST_TIMEOUT)).await;
        }
    }

    async fn read_once(
        &mut self,
        filter: &Filter,
        visit: &mut (dyn FnMut(&Event) + Send),
    ) -> Result<(), Failure> {
        if self.peer.session.is_none() {
            let connection = (self.peer.connect)().await?;
            self.peer.session = Some(Session::new(connection));

            // Some relays send their challenge only after a request.
            if let Err(lost @ Failure::Lost(_)) = self.request(filter, &mut |_| {}).await {
                return Err(lost);
            }
            self.peer.authenticate(&self.clock).await?;
        }

        // An empty answer to a stranger would prove nothing.
        if !self.peer.is_authenticated() {
            let refusal = Refusal::own(Cause::Auth, "a further connection could not authenticate");
            return Err(Failure::Refused(refusal));
        }
        self.request(filter, visit).await
    }

    async fn request(
        &mut self,
        filter: &Filter,
        visit: &mut (dyn FnMut(&Event) + Send),
    ) -> Result<(), Failure> {
        let mut request = self.peer.request(filter).await?;
        while let Part::Event(json) = self.peer.next(&mut request).await? {
            let Ok(event) = Event::parse(&json) else {
                return Err(Failure::Refused(Refusal::own(
                    Cause::Lasting,
                    "it sent a broken event",
                )));
            };
            visit(&event);
        }
        Ok(())
    }
}
