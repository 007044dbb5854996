//! The client side of the protocol with the other relay of a synchronisation.
//!
//! A [`Peer`] outlives its connections, and a [`Session`] is the state of one connection. Only one request is awaited
//! at a time. Messages that do not belong to it arrive in between, and `receive` records them for later: challenges,
//! notices, and live events. The main loop collects those records with the `take_…` methods.
//!
//! A failed request is either `Failure::Refused`, which leaves the connection usable, or `Failure::Lost`, which needs a
//! new connection.
//!
//! Some relays hang up on a message that is too large, without saying why. `may_be_too_large` tells whether that may
//! be the cause of a lost connection.

mod authentication;
mod subscriptions;

use std::{mem, sync::Arc, time::Duration};

use esker_events_api::BoxFuture;
use esker_external::Connector;
use esker_nostr::{Filter, Keys};
use tokio::time::{Instant, timeout_at};

use crate::{
    Connection, Error, Failure,
    client::reconnection::ReconnectRequests,
    connection::dialer,
    refusal::{RefusalCause, RelayRefusal},
    relay_message::{Hints, RelayMessage},
};

/// The time limit for each answer. A relay without an index needs long for its first one.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(2);
/// The time limit for an answer that may never come, as after a `NOTICE`.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for an answer after a `NOTICE` that is most likely the refusal itself.
const CLEAR_NOTICE_TIMEOUT: Duration = Duration::from_millis(250);

/// The most bytes of live events that pile up before the main loop takes them. More count as a lost connection.
const MAX_ARRIVED_BYTES: usize = 64 << 20;

/// Opens a new connection to the relay.
pub(crate) type Connect = Arc<dyn Fn() -> BoxFuture<'static, Result<Connection, Error>> + Send + Sync>;

/// The other relay, and what is known about it across connections.
pub(crate) struct Peer {
    pub(crate) url: String,
    pub(crate) connect: Connect,
    /// False if the caller has replaced `connect` with a function that need not use the URL.
    pub(crate) dials_url: bool,
    /// The requests for a new connection, from an app that controls this synchronisation. Such a request ends any wait
    /// inside `interrupt` with `Failure::Interrupted`.
    pub(crate) reconnect_requests: ReconnectRequests,
    /// The keys that answer the relay's challenge.
    pub(crate) keys: Option<Keys>,
    /// True once any connection has sent an `AUTH`.
    pub(crate) has_used_keys: bool,
    /// True once any connection has succeeded.
    pub(crate) has_connected: bool,
    /// `None` while there is no connection.
    pub(crate) session: Option<Session>,
    /// The number of requests so far. Each has its own id, so that a late answer belongs to no other.
    request_count: u64,
    /// The size of the smallest message in the last request.
    smallest_sent_bytes: usize,
    /// The size of the largest message that the relay has answered. Any relay is assumed to accept 1 KiB.
    pub(crate) accepted_bytes: usize,
    /// The live events since they were last taken.
    arrived: Vec<Vec<u8>>,
    arrived_bytes: usize,
    /// The number of `EVENT` messages without a valid event. The main loop takes this count, and resets it.
    pub(crate) broken_events: u64,
}

/// The state of one connection.
pub(crate) struct Session {
    connection: Connection,
    /// A challenge that has not been answered (NIP-42).
    challenge: Option<String>,
    /// True once a challenge was answered, even if the relay then refused the key.
    has_authenticated: bool,
    /// The reason why the relay did not accept the key.
    key_refusal: Option<String>,
    /// The last `NOTICE` since the last request.
    notice: Option<String>,
    /// The messages that close earlier requests. They are sent with the next request.
    closing: Vec<String>,
    live: Vec<LiveSubscription>,
    /// The reason for which the relay has closed one of the subscriptions in `live`.
    live_ended: Option<RelayRefusal>,
    /// The id of a reconciliation (NIP-77) whose first answer took too long, and is no longer awaited.
    overdue: Option<String>,
    /// True if the answer of the `overdue` reconciliation has arrived after all.
    has_late_answer: bool,
}

/// An open subscription for new events.
struct LiveSubscription {
    id: String,
    filter: Filter,
}

/// A part of the answer to a `REQ`.
pub(crate) enum ResponsePart {
    /// The unparsed JSON of an event.
    Event(Vec<u8>),
    /// The `EOSE`, with its hints (NIP-67), such as whether further events match.
    End(Hints),
}

/// A `REQ` that is being answered.
pub(crate) struct Request {
    id: String,
    /// True once the relay has sent an event for this request.
    has_events: bool,
}

impl Session {
    pub(crate) fn new(connection: Connection) -> Self {
        Self {
            connection,
            challenge: None,
            has_authenticated: false,
            key_refusal: None,
            notice: None,
            closing: Vec::new(),
            live: Vec::new(),
            live_ended: None,
            overdue: None,
            has_late_answer: false,
        }
    }

    pub(crate) async fn close(self) {
        self.connection.close().await;
    }
}

impl Peer {
    pub(crate) fn new(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            connect: Arc::new(dialer(Connector::default(), url.to_owned())),
            dials_url: true,
            reconnect_requests: ReconnectRequests::default(),
            keys: None,
            has_used_keys: false,
            has_connected: false,
            session: None,
            request_count: 0,
            smallest_sent_bytes: 0,
            accepted_bytes: 1024,
            arrived: Vec::new(),
            arrived_bytes: 0,
            broken_events: 0,
        }
    }

    fn session(&mut self) -> Result<&mut Session, Failure> {
        self.session
            .as_mut()
            .ok_or_else(|| Failure::Lost("there is no connection".into()))
    }

    /// Returns an unused id for a request.
    pub(crate) fn new_id(&mut self) -> String {
        self.request_count += 1;
        format!("e{}", self.request_count)
    }

    /// Returns `true` if each message of the last request was larger than any that the relay has answered. Their size
    /// may then be why it hung up.
    pub(crate) fn may_be_too_large(&self) -> bool {
        self.smallest_sent_bytes > self.accepted_bytes
    }

    /// Sends the messages of one request.
    pub(crate) async fn send(&mut self, messages: Vec<String>) -> Result<(), Failure> {
        self.smallest_sent_bytes = messages.iter().map(String::len).min().unwrap_or(0);
        let reconnects = self.reconnect_requests.clone();
        let session = self.session()?;
        session.notice = None;
        let mut all = mem::take(&mut session.closing);
        all.extend(messages);
        reconnects.interrupt(session.connection.send(all)).await?
    }

    /// Queues the message that closes a request, to be sent with the next request. `verb` is `CLOSE` or `NEG-CLOSE`.
    pub(crate) fn close_later(&mut self, verb: &str, id: &str) {
        if let Some(session) = &mut self.session {
            session.closing.push(closing_message(verb, id));
        }
    }

    /// Waits for the next message that `belongs` accepts. A `CLOSED` is returned as a refusal, and so is a `NOTICE`
    /// that no proper answer follows.
    ///
    /// Pass a `refusal_timeout` for a request that a relay may ignore: silence for that long is then a refusal too.
    /// Without one, silence for `ANSWER_TIMEOUT` counts as a lost connection.
    pub(crate) async fn await_answer(
        &mut self,
        refusal_timeout: Option<Duration>,
        belongs: impl Fn(&RelayMessage) -> bool,
    ) -> Result<RelayMessage, Failure> {
        let mut deadline = Instant::now() + refusal_timeout.unwrap_or(ANSWER_TIMEOUT);
        loop {
            // Some relays refuse with only a `NOTICE`, so a notice shortens the wait for a proper answer.
            if let Some(notice) = &self.session()?.notice {
                // A notice is clear if the request may be ignored, and the notice names a definite cause.
                let is_clear = refusal_timeout.is_some()
                    && RelayRefusal::notice(notice.clone()).cause != RefusalCause::Transient;
                let wait = if is_clear {
                    CLEAR_NOTICE_TIMEOUT
                } else {
                    SHORT_TIMEOUT
                };
                deadline = deadline.min(Instant::now() + wait);
            }

            // `timeout_at` returns a ready message even after the deadline. Without this check, a relay that never
            // stops sending would prolong the wait forever.
            let received = if Instant::now() < deadline {
                timeout_at(deadline, self.receive()).await.ok()
            } else {
                None
            };
            let Some(message) = received else {
                return Err(match (self.session()?.notice.take(), refusal_timeout) {
                    (Some(notice), _) => Failure::Refused(RelayRefusal::notice(notice)),
                    (None, Some(_)) => {
                        Failure::Refused(RelayRefusal::own(RefusalCause::Permanent, "it did not answer"))
                    }
                    (None, None) => Failure::Lost("the relay did not answer in time".into()),
                });
            };

            if let Some(answer) = message?.filter(&belongs) {
                self.accepted_bytes = self.accepted_bytes.max(self.smallest_sent_bytes);
                return match answer {
                    RelayMessage::Closed(_, reason) => Err(Failure::Refused(RelayRefusal::of(reason))),
                    answer => Ok(answer),
                };
            }
        }
    }

    /// Reads one message. Returns `None` if the message was only recorded: a live event, the end of a live
    /// subscription, a late answer, a challenge, a notice or a broken event. The first challenge that the keys can
    /// answer fails with `Failure::Challenged`, so that the caller authenticates. This is cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Option<RelayMessage>, Failure> {
        let has_keys = self.keys.is_some();
        let reconnects = self.reconnect_requests.clone();
        let session = self.session()?;
        let message = reconnects.interrupt(session.connection.receive()).await??;
        let is_live = message
            .request()
            .is_some_and(|id| session.live.iter().any(|live| live.id == id));

        match message {
            RelayMessage::Event(_, json) if is_live => {
                self.arrived_bytes += json.len();
                self.arrived.push(json);
                if self.arrived_bytes > MAX_ARRIVED_BYTES {
                    return Err(Failure::Lost(
                        "new events arrive faster than they are stored".into(),
                    ));
                }
            }
            RelayMessage::Closed(_, reason) if is_live => session.live_ended = Some(RelayRefusal::of(reason)),
            RelayMessage::NegMsg(id, _) | RelayMessage::Closed(id, _)
                if session.overdue.as_ref() == Some(&id) =>
            {
                session.overdue = None;
                session.has_late_answer = true;
                self.close_later("NEG-CLOSE", &id);
            }
            RelayMessage::Auth(challenge) => {
                session.challenge = Some(challenge);
                if has_keys && !session.has_authenticated {
                    return Err(Failure::Challenged);
                }
            }
            RelayMessage::Notice(notice) => {
                tracing::debug!(notice, "the relay sent a notice");
                session.notice = Some(notice);
            }
            RelayMessage::BrokenEvent => self.broken_events += 1,
            message => return Ok(Some(message)),
        }
        Ok(None)
    }

    /// Sends a `REQ`, which is closed with the next request.
    pub(crate) async fn request(&mut self, filter: &Filter) -> Result<Request, Failure> {
        let id = self.new_id();
        self.send(vec![format!(r#"["REQ","{id}",{filter}]"#)]).await?;
        self.close_later("CLOSE", &id);
        Ok(Request {
            id,
            has_events: false,
        })
    }

    /// The next part of the answer to a `REQ`.
    pub(crate) async fn next_part(&mut self, request: &mut Request) -> Result<ResponsePart, Failure> {
        let belongs = |answer: &RelayMessage| {
            answer.request() == Some(&request.id)
                && matches!(
                    answer,
                    RelayMessage::Event(..) | RelayMessage::Eose(..) | RelayMessage::Closed(..)
                )
        };

        match self.await_answer(None, belongs).await? {
            RelayMessage::Event(_, json) => {
                request.has_events = true;
                Ok(ResponsePart::Event(json))
            }
            // khatru, a relay framework, reports a failed query with a notice, and then ends it like an empty one. So a
            // notice counts as a refusal if no event came, and the `EOSE` does not say that the results are complete.
            RelayMessage::Eose(_, hints) => match self
                .session()?
                .notice
                .take()
                .filter(|_| !request.has_events && !hints.is_finished)
            {
                Some(notice) => Err(Failure::Refused(RelayRefusal::notice(notice))),
                None => Ok(ResponsePart::End(hints)),
            },
            _ => unreachable!("no other answer belongs to a REQ"),
        }
    }

    /// Watches for a late first answer of a reconciliation, which is then closed.
    pub(crate) fn watch_overdue(&mut self, id: &str) {
        if let Some(session) = &mut self.session {
            session.overdue = Some(id.to_owned());
        }
    }

    /// Returns `true` if the answer that `watch_overdue` watches for has arrived since the last call.
    pub(crate) fn take_late_answer(&mut self) -> bool {
        self.session
            .as_mut()
            .is_some_and(|session| mem::take(&mut session.has_late_answer))
    }
}

fn closing_message(verb: &str, id: &str) -> String {
    format!(r#"["{verb}","{id}"]"#)
}
