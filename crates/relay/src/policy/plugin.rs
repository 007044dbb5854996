//! A program that decides about events, by the protocol of strfry's write policies (RELAY-23).
//!
//! The program reads one question per line, and answers each with one line. Questions are pipelined: the relay
//! sends the next one without waiting for an answer.
//!
//! A [`Plugin`] queues each question for its [`Supervisor`], a task that owns the program. Whenever the program fails,
//! the supervisor drops the waiting questions, and a dropped question counts as a refusal. A plugin can also serve as a
//! read policy.

mod supervisor;

use std::{net::IpAddr, sync::Arc, time::Duration};

use esker_db_api::BoxFuture;
use esker_events_api::Clock;
use esker_nostr::{Event, EventFields, Filter, PublicKey};
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use self::supervisor::Supervisor;
use super::{Answer, OfferedEvent, Policy, ReadPolicy, ReadRequest, ReadVerdict, Stage, Verdict};
use crate::{
    client::{CacheKey, Client},
    counters::Refusal,
    reason::PrefixedReason,
};

/// A policy that delegates its decisions to an external program.
#[derive(Debug)]
pub struct Plugin {
    command: String,
    questions: mpsc::UnboundedSender<Question>,
}

#[derive(Debug)]
struct Question {
    /// The id that the reply must repeat: the event's id in hexadecimal, or a random one for a read.
    id: String,
    line: String,
    answer: oneshot::Sender<Reply>,
}

impl Plugin {
    /// Starts a plugin for `command` on the current runtime. The shell runs the command, as it does for strfry. If the
    /// command is the path of a file, the program is restarted when that file changes.
    ///
    /// The program starts at the first question. If a question stays the oldest unanswered one for `timeout`, the
    /// program is killed, and all waiting events and reads are refused.
    pub fn start(command: &str, timeout: Duration) -> Arc<Self> {
        let (questions, receiver) = mpsc::unbounded_channel();
        let supervisor = Supervisor::new(command, timeout);

        // Report a missing program at once if the command looks like a plain path rather than a shell command.
        if command.starts_with(['/', '.'])
            && !command.contains([' ', '$', ';', '|', '*'])
            && supervisor.file().is_none()
        {
            tracing::error!(
                command,
                "the plugin program was not found, so whatever it checks is refused"
            );
        }

        tokio::spawn(supervisor.supervise(receiver));
        Arc::new(Self {
            command: command.to_owned(),
            questions,
        })
    }
}

#[derive(Debug, Clone)]
pub(crate) enum EventSource {
    /// A client at this address, with one of the keys that it has authenticated.
    Client(IpAddr, Option<PublicKey>),
    /// Another relay, by its URL.
    Stream(String),
    /// The store, for an event on its way to another relay.
    Stored,
}

impl Policy for Plugin {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        // An event without a client comes from another relay. The sync with that relay has its own plugin setting.
        let Some(client) = offered.client else {
            return Answer::ACCEPT;
        };

        let event = offered.event;
        let keys = client.keys();
        // Older programs expect a single key, so prefer the author's if the client has authenticated it.
        let key = keys.iter().find(|key| **key == event.pubkey()).or(keys.first());
        let source = EventSource::Client(client.address(), key.copied());
        Answer::Pending(self.ask(event, &source))
    }
}

impl Plugin {
    /// Asks the program about an event. The question is queued at once, before the future is polled.
    pub(crate) fn ask(&self, event: &Event, source: &EventSource) -> BoxFuture<'static, Verdict> {
        let mut authed = String::new();
        let (source_type, source_info) = match source {
            EventSource::Client(address, key) => {
                if let Some(key) = key {
                    authed = format!(",\"authed\":\"{key}\"");
                }
                (if address.is_ipv4() { "IP4" } else { "IP6" }, address.to_string())
            }
            EventSource::Stream(url) => ("Stream", url.clone()),
            EventSource::Stored => ("Stored", String::new()),
        };

        let source_info = serde_json::Value::from(source_info);
        let json = String::from_utf8_lossy(event.json());
        let now = Clock::system().now();
        let (answer, pending_reply) = oneshot::channel();
        let question = Question {
            id: event.id().to_string(),
            line: format!(
                "{{\"type\":\"new\",\"event\":{json},\"receivedAt\":{now},\"sourceType\":\"{source_type}\",\
                 \"sourceInfo\":{source_info}{authed}}}\n"
            ),
            answer,
        };

        // Sending fails when the runtime shuts down. That drops the question, which refuses the event.
        let _ = self.questions.send(question);
        Box::pin(async {
            let Ok(reply) = pending_reply.await else {
                let reason = PrefixedReason::error("the relay's write policy did not answer");
                return Verdict::refuse(Refusal::Plugin, reason);
            };
            reply.into_verdict()
        })
    }

    /// Asks the program whether a client may read, unless its reply is cached. `request_fields` holds the JSON fields
    /// with the client's filters and keys.
    async fn ask_to_read(&self, client: &Client, request_fields: String) -> ReadVerdict {
        let cache_key = CacheKey::new(&self.command, &request_fields);
        let cached = client.plugin_replies.lock().get(cache_key).map(Reply::parse);
        if let Some(Ok(reply)) = cached {
            return reply.into_read_verdict();
        }

        let id = format!("{:032x}", fastrand::u128(..));
        let address = client.address();
        let source_type = if address.is_ipv4() { "IP4" } else { "IP6" };
        let (answer, pending_reply) = oneshot::channel();
        let question = Question {
            line: format!(
                "{{\"type\":\"req\",\"id\":\"{id}\",{request_fields},\"sourceType\":\"{source_type}\",\"sourceInfo\":\"{address}\"}}\n"
            ),
            id,
            answer,
        };

        let _ = self.questions.send(question);
        let Ok(reply) = pending_reply.await else {
            return ReadVerdict::Refuse(
                PrefixedReason::error("the relay's read policy did not answer").into(),
            );
        };

        let expires_at = reply
            .ttl
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .and_then(|ttl| Instant::now().checked_add(ttl));
        if let Some(expires_at) = expires_at {
            client
                .plugin_replies
                .lock()
                .insert(cache_key, &reply.line, expires_at);
        }
        reply.into_read_verdict()
    }
}

impl ReadPolicy for Plugin {
    fn check<'a>(
        &'a self,
        ReadRequest {
            client,
            keys,
            filters,
        }: ReadRequest<'a>,
    ) -> BoxFuture<'a, ReadVerdict> {
        let filters: Vec<_> = filters.iter().map(ToString::to_string).collect();
        let keys: Vec<_> = keys.iter().map(|key| format!("\"{key}\"")).collect();
        let request_fields = format!(
            "\"filters\":[{}],\"authed\":[{}]",
            filters.join(","),
            keys.join(",")
        );

        Box::pin(self.ask_to_read(client, request_fields))
    }
}

/// An answer of the program.
#[derive(Debug, Deserialize)]
struct Reply {
    id: String,
    action: Action,
    msg: Option<String>,
    /// For `narrow`: the filters that replace the client's.
    #[serde(default)]
    filters: Vec<Value>,
    /// The number of seconds for which a read policy's answer may be cached.
    ttl: Option<f64>,
    /// The text from which the other fields were parsed.
    #[serde(skip)]
    line: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    Accept,
    /// For a read: accept it with the reply's `filters` instead of the client's.
    Narrow,
    Reject,
    /// Drop the event, but tell the client that it was accepted.
    ShadowReject,
}

impl Reply {
    fn parse(line: &str) -> serde_json::Result<Self> {
        let mut reply: Self = serde_json::from_str(line)?;
        line.clone_into(&mut reply.line);
        Ok(reply)
    }

    fn into_verdict(self) -> Verdict {
        let message = self.msg.unwrap_or_default();
        let reason = match self.action {
            Action::Accept => return Verdict::Accept,
            Action::ShadowReject => return Verdict::refuse(Refusal::Hidden, ""),
            Action::Reject if !message.is_empty() => return Verdict::refuse(Refusal::Plugin, message),
            Action::Reject => PrefixedReason::blocked("the relay's write policy refused this event"),
            Action::Narrow => {
                PrefixedReason::error("the relay's write policy answered as if it were a read policy")
            }
        };
        Verdict::refuse(Refusal::Plugin, reason)
    }

    fn into_read_verdict(self) -> ReadVerdict {
        let message = self.msg.unwrap_or_default();
        let parse = |filter: &Value| Filter::parse(filter.to_string().as_bytes());
        match self.action {
            Action::Accept => ReadVerdict::Accept,
            Action::Narrow => match self.filters.iter().map(parse).collect() {
                Ok(filters) => ReadVerdict::Narrow(filters),
                Err(error) => {
                    let detail = format!("the relay's read policy returned an invalid filter: {error}");
                    ReadVerdict::Refuse(PrefixedReason::error(&detail).into())
                }
            },
            // A shadow rejection pretends to accept an event. A read has no event, so it is refused openly.
            Action::Reject | Action::ShadowReject if message.is_empty() => ReadVerdict::Refuse(
                PrefixedReason::restricted("the relay's read policy refused this request").into(),
            ),
            Action::Reject | Action::ShadowReject => ReadVerdict::Refuse(message),
        }
    }
}
