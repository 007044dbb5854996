//! A program that decides about events, by the protocol of strfry's write policies (RELAY-23).
//!
//! The program reads one question per line, and answers each with one line. Questions are pipelined: the relay
//! sends the next one without waiting for an answer.
//!
//! A `Plugin` queues each question for its `Supervisor`, a task that owns the program. Whenever the program fails, the
//! supervisor drops the waiting questions, and a dropped question counts as a refusal. A plugin can also serve as a
//! read policy, which decides about the filters of requests. (strfry is another Nostr relay.)

use std::{
    collections::VecDeque,
    fs, io,
    net::IpAddr,
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::{Buf, BytesMut};
use esker_db_api::BoxFuture;
use esker_events_api::Clock;
use esker_external::{Program, Scope, script, shell};
use esker_nostr::{Event, EventFields, Filter, PublicKey};
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{ChildStdin, ChildStdout},
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::{Answer, OfferedEvent, Policy, ReadPolicy, ReadRequest, ReadVerdict, Stage, Verdict};
use crate::{
    client::{CacheKey, Client},
    counters::Refusal,
    reason::PrefixedReason,
};

/// The least time between a failure of the program and its next start. Questions are refused meanwhile.
const RESTART_DELAY: Duration = Duration::from_secs(1);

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
        let supervisor = Supervisor {
            command: command.to_owned(),
            timeout,
            running: None,
            waiting: VecDeque::new(),
            oldest_since: Instant::now(),
            unsent: BytesMut::new(),
            paused_until: None,
            ignored_line: None,
        };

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

        tokio::spawn(supervisor.run(receiver));
        Arc::new(Self {
            command: command.to_owned(),
            questions,
        })
    }
}

/// The origin of an event, as reported to the program.
#[derive(Debug, Clone)]
pub(crate) enum Source {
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
        let source = Source::Client(client.address(), key.copied());
        Answer::Pending(self.ask(event, &source))
    }
}

impl Plugin {
    /// Asks the program about an event. The question is queued at once, before the future is polled.
    pub(crate) fn ask(&self, event: &Event, source: &Source) -> BoxFuture<'static, Verdict> {
        let mut authed = String::new();
        let (source_type, source_info) = match source {
            Source::Client(address, key) => {
                if let Some(key) = key {
                    authed = format!(",\"authed\":\"{key}\"");
                }
                (if address.is_ipv4() { "IP4" } else { "IP6" }, address.to_string())
            }
            Source::Stream(url) => ("Stream", url.clone()),
            Source::Stored => ("Stored", String::new()),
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

/// Starts and restarts the program, and matches its replies to the questions.
struct Supervisor {
    command: String,
    timeout: Duration,
    running: Option<RunningProgram>,
    /// The unanswered questions, oldest first.
    waiting: VecDeque<Question>,
    /// When the first of `waiting` became the oldest question, or was sent again. The timeout counts from here.
    oldest_since: Instant,
    /// The bytes of questions that have not been written to the program's input yet.
    unsent: BytesMut,
    /// After a failure, the time before which the program is not started again.
    paused_until: Option<Instant>,
    /// A line of the program that answered no question, with the reason. It explains the timeout that follows.
    ignored_line: Option<String>,
}

struct RunningProgram {
    input: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    /// The modification time that the program's file had at the start.
    modified_at: Option<SystemTime>,
    /// Killed when this is dropped.
    _process: Program,
}

impl Supervisor {
    async fn run(mut self, mut questions: mpsc::UnboundedReceiver<Question>) {
        loop {
            let overdue = sleep_until(self.oldest_since + self.timeout);
            tokio::select! {
                question = questions.recv() => match question {
                    Some(question) => self.ask(question),
                    None => return,
                },
                // `recv` and `step` are cancel safe, so no data is lost if another branch wins.
                step = step(self.running.as_mut(), &self.unsent) => match step {
                    Ok(Step::Written(bytes)) => self.unsent.advance(bytes),
                    Ok(Step::Answer(line)) => self.deliver_reply(&line),
                    Err(error) => self.fail(&error),
                },
                () = overdue, if !self.waiting.is_empty() => {
                    self.fail(&io::Error::from(io::ErrorKind::TimedOut));
                }
            }
        }
    }

    /// Queues a question for the program. Starts the program first if it is not running, or if its file has changed.
    fn ask(&mut self, question: Question) {
        if let Some(running) = &self.running
            && running.modified_at != self.file().and_then(modified_at)
        {
            tracing::info!(command = self.command, "the plugin has changed; restarting it");
            self.running = None;
            self.ignored_line = None;
            // The new program gets the questions that the old one has not answered, and a full timeout for them.
            self.oldest_since = Instant::now();
            self.unsent.clear();
            let lines = self.waiting.iter().map(|question| question.line.as_bytes());
            lines.for_each(|line| self.unsent.extend_from_slice(line));
        }

        if self.running.is_none() {
            // A dropped question is refused.
            if self.paused_until.is_some_and(|until| Instant::now() < until) {
                return;
            }
            match self.start() {
                Ok(running) => self.running = Some(running),
                Err(error) => return self.fail(&error),
            }
        }

        self.unsent.extend_from_slice(question.line.as_bytes());
        if self.waiting.is_empty() {
            self.oldest_since = Instant::now();
        }
        self.waiting.push_back(question);
    }

    /// The program's file, if the command is nothing but its path.
    fn file(&self) -> Option<PathBuf> {
        std::path::absolute(&self.command)
            .ok()
            .filter(|file| file.is_file())
    }

    fn start(&self) -> io::Result<RunningProgram> {
        let file = self.file();
        let mut command = file.as_deref().map_or_else(|| shell(&self.command), script);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());

        let mut process = Program::start(&mut command, Scope::Contained)?;
        let (input, output) = process.take_pipes().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(RunningProgram {
            input,
            answers: BufReader::new(output).lines(),
            modified_at: file.and_then(modified_at),
            _process: process,
        })
    }

    /// Passes a reply to the task that asked. Ignores other lines, including a reply with an invalid field, whose
    /// question then times out.
    fn deliver_reply(&mut self, line: &str) {
        let reply = match Reply::parse(line) {
            Ok(reply) => reply,
            Err(error) => return self.note_ignored(line, &error.to_string()),
        };
        let Some(index) = self.waiting.iter().position(|question| question.id == reply.id) else {
            return self.note_ignored(line, "no question has this id");
        };

        if index == 0 {
            self.oldest_since = Instant::now();
        }
        if let Some(question) = self.waiting.remove(index) {
            // Sending fails if nobody waits for the reply any more.
            let _ = question.answer.send(reply);
        }
    }

    /// Keeps the start of the latest ignored line for the log. Debug output does not displace a line that resembles a reply.
    fn note_ignored(&mut self, line: &str, reason: &str) {
        let resembles_reply = |text: &str| text.contains("action");
        let note = format!("{reason}: {line:.200}");
        if resembles_reply(&note) || !self.ignored_line.as_deref().is_some_and(resembles_reply) {
            self.ignored_line = Some(note);
        }
    }

    /// Kills the program, and refuses the unanswered questions. The first question after [`RESTART_DELAY`] starts
    /// it again.
    fn fail(&mut self, error: &io::Error) {
        let ignored_line = self.ignored_line.take();
        tracing::error!(
            command = self.command,
            %error,
            ignored_line,
            "the plugin failed; whatever it checks is refused until it answers"
        );

        self.running = None;
        self.waiting.clear();
        self.unsent.clear();
        self.paused_until = Some(Instant::now() + RESTART_DELAY);
    }
}

fn modified_at(file: PathBuf) -> Option<SystemTime> {
    fs::metadata(file).and_then(|file| file.modified()).ok()
}

/// The progress of the exchange with the program.
enum Step {
    /// The program's input has taken this many bytes.
    Written(usize),
    /// The program has written this line.
    Answer(String),
}

/// Waits until the program reads or writes something.
async fn step(running: Option<&mut RunningProgram>, unsent: &[u8]) -> io::Result<Step> {
    let Some(RunningProgram { input, answers, .. }) = running else {
        return std::future::pending().await;
    };
    tokio::select! {
        line = answers.next_line() => match line? {
            Some(line) => Ok(Step::Answer(line)),
            None => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the program exited")),
        },
        written = input.write(unsent), if !unsent.is_empty() => written.map(Step::Written),
    }
}
