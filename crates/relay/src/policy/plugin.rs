//! A program that decides about events, by the protocol of strfry's write policies (RELAY-23).
//!
//! It reads one question per line, and answers each with one line. The relay does not wait for an answer before it asks the next question,
//! since a program reads its input in order anyway.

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
use esker_external::internal::{Program, Scope, script, shell};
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
    client::{Client, ReadAnswer},
    counters::Refusal,
    reason::Reason,
};

/// The pause after a program that could not start or ended. Meanwhile events are refused.
const PAUSE: Duration = Duration::from_secs(1);

/// A policy that delegates its decisions to an external program.
#[derive(Debug)]
pub struct Plugin(mpsc::UnboundedSender<Question>);

#[derive(Debug)]
struct Question {
    /// The event's id in hexadecimal, or that of the question.
    id: String,
    line: String,
    answer: oneshot::Sender<Reply>,
}

/// The answers about reading that are remembered for a connection.
const REMEMBERED: usize = 100;

impl Plugin {
    /// Starts a plugin for `command` on the current runtime. The shell runs the command, as it does for strfry. If the
    /// command is the path of a file, the program is restarted when that file changes. An event is refused if the
    /// program does not answer within `timeout`.
    pub fn start(command: &str, timeout: Duration) -> Arc<Self> {
        let (questions, asked) = mpsc::unbounded_channel();
        let program = Supervisor {
            command: command.to_owned(),
            timeout,
            running: None,
            waiting: VecDeque::new(),
            works_since: Instant::now(),
            unsent: BytesMut::new(),
            paused_until: None,
        };
        if command.starts_with(['/', '.'])
            && !command.contains([' ', '$', ';', '|', '*'])
            && program.file().is_none()
        {
            tracing::error!(command, "the plugin program was not found, so events are refused");
        }
        tokio::spawn(program.answer(asked));
        Arc::new(Self(questions))
    }
}

/// The origin of an event, as the program is told.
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
        // Mirrors have programs of their own.
        let Some(client) = offered.client else {
            return Answer::ACCEPT;
        };
        let event = offered.event;
        let keys = client.keys();
        // Older programs expect one key: if the author is among them, that is the one that matters.
        let key = keys.iter().find(|key| **key == event.pubkey()).or(keys.first());
        let source = Source::Client(client.address(), key.copied());
        Answer::Pending(self.ask(event, &source))
    }
}

impl Plugin {
    /// Asks the program about an event. The question is in its queue when this returns.
    pub(crate) fn ask(&self, event: &Event, source: &Source) -> BoxFuture<'static, Verdict> {
        let mut authed = String::new();
        let (kind, origin) = match source {
            Source::Client(address, key) => {
                if let Some(key) = key {
                    authed = format!(",\"authed\":\"{key}\"");
                }
                (if address.is_ipv4() { "IP4" } else { "IP6" }, address.to_string())
            }
            Source::Stream(url) => ("Stream", url.clone()),
            Source::Stored => ("Stored", String::new()),
        };

        let origin = serde_json::Value::from(origin);
        let json = String::from_utf8_lossy(event.json());
        let now = Clock::system().now();
        let (answer, decided) = oneshot::channel();
        let question = Question {
            id: event.id().to_string(),
            line: format!(
                "{{\"type\":\"new\",\"event\":{json},\"receivedAt\":{now},\"sourceType\":\"{kind}\",\
                 \"sourceInfo\":{origin}{authed}}}\n"
            ),
            answer,
        };

        // An error is a runtime that ends. The answer is lost then.
        let _ = self.0.send(question);
        Box::pin(async {
            let Ok(reply) = decided.await else {
                let reason = Reason::error("the relay's write policy did not answer");
                return Verdict::refuse(Refusal::Plugin, reason);
            };
            reply.verdict()
        })
    }

    /// Asks the program whether a client may read. `asked` has the fields with its filters and its keys.
    async fn ask_to_read(&self, client: &Client, asked: String) -> ReadAnswer {
        let id = format!("{:032x}", fastrand::u128(..));
        let address = client.address();
        let kind = if address.is_ipv4() { "IP4" } else { "IP6" };
        let (answer, decided) = oneshot::channel();
        let question = Question {
            line: format!(
                "{{\"type\":\"req\",\"id\":\"{id}\",{asked},\"sourceType\":\"{kind}\",\"sourceInfo\":\"{address}\"}}\n"
            ),
            id,
            answer,
        };

        let _ = self.0.send(question);
        let reply = decided
            .await
            .map_err(|_| Reason::error("the relay's read policy did not answer"))?;

        let until = reply
            .ttl
            .and_then(|ttl| Instant::now().checked_add(Duration::from_secs(ttl)));
        let answer = reply.reading();
        if let Some(until) = until {
            let mut answers = client.read_answers.lock();
            if answers.len() >= REMEMBERED {
                answers.clear();
            }
            answers.insert(asked, (until.into_std(), answer.clone()));
        }
        answer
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
        let asked = format!(
            "\"filters\":[{}],\"authed\":[{}]",
            filters.join(","),
            keys.join(",")
        );
        let known = client.read_answers.lock().get(&asked).cloned();
        Box::pin(async move {
            let answer = match known.filter(|(until, _)| Instant::now().into_std() < *until) {
                Some((_, answer)) => answer,
                None => self.ask_to_read(client, asked).await,
            };
            match answer {
                Ok(None) => ReadVerdict::Accept,
                Ok(Some(narrowed)) => ReadVerdict::Narrow(narrowed),
                Err(reason) => ReadVerdict::Refuse(reason),
            }
        })
    }
}

/// An answer of the program.
#[derive(Debug, Deserialize)]
struct Reply {
    id: String,
    action: Action,
    #[serde(default)]
    msg: String,
    /// For `narrow`: the filters in place of those that were asked for.
    #[serde(default)]
    filters: Vec<Value>,
    /// The seconds for which an answer about reading holds.
    ttl: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Action {
    Accept,
    Narrow,
    Reject,
    ShadowReject,
}

impl Reply {
    fn verdict(self) -> Verdict {
        let reason = match self.action {
            Action::Accept => return Verdict::Accept,
            Action::ShadowReject => return Verdict::refuse(Refusal::Hidden, ""),
            Action::Reject if !self.msg.is_empty() => return Verdict::refuse(Refusal::Plugin, self.msg),
            Action::Reject => Reason::blocked("the relay's write policy refused this event"),
            Action::Narrow => Reason::error("the relay's write policy answered as if it were a read policy"),
        };
        Verdict::refuse(Refusal::Plugin, reason)
    }

    fn reading(self) -> ReadAnswer {
        let parse = |filter: &Value| Filter::parse(filter.to_string().as_bytes());
        match self.action {
            Action::Accept => Ok(None),
            Action::Narrow => match self.filters.iter().map(parse).collect() {
                Ok(filters) => Ok(Some(filters)),
                Err(error) => {
                    let detail = format!("the relay's read policy returned an invalid filter: {error}");
                    Err(Reason::error(detail).into())
                }
            },
            // There is nothing that it could pretend to have taken.
            Action::Reject | Action::ShadowReject if self.msg.is_empty() => {
                Err(Reason::restricted("the relay's read policy refused this request").into())
            }
            Action::Reject | Action::ShadowReject => Err(self.msg),
        }
    }
}

/// The program, and the questions that it has not answered.
struct Supervisor {
    command: String,
    timeout: Duration,
    running: Option<Running>,
    /// In the order in which they were asked.
    waiting: VecDeque<Question>,
    /// The time since which the program works on the first of them.
    works_since: Instant,
    /// Questions that the program has not read yet.
    unsent: BytesMut,
    paused_until: Option<Instant>,
}

struct Running {
    input: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    changed: Option<SystemTime>,
    /// Killed when this is dropped.
    _process: Program,
}

impl Supervisor {
    async fn answer(mut self, mut questions: mpsc::UnboundedReceiver<Question>) {
        loop {
            let overdue = sleep_until(self.works_since + self.timeout);
            tokio::select! {
                question = questions.recv() => match question {
                    Some(question) => self.ask(question),
                    None => return,
                },
                // Neither loses anything if the other ends first.
                step = step(self.running.as_mut(), &self.unsent) => match step {
                    Ok(Step::Written(bytes)) => self.unsent.advance(bytes),
                    Ok(Step::Answer(line)) => self.take(&line),
                    Err(error) => self.end(&error),
                },
                () = overdue, if !self.waiting.is_empty() => {
                    self.end(&io::Error::from(io::ErrorKind::TimedOut));
                }
            }
        }
    }

    fn ask(&mut self, question: Question) {
        if let Some(running) = &self.running
            && running.changed != self.file().and_then(changed)
        {
            tracing::info!(
                command = self.command,
                "the write policy has changed; restarting it"
            );
            self.running = None;
            // The new program gets the questions that the old one has not answered.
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
                Err(error) => return self.end(&error),
            }
        }
        self.unsent.extend_from_slice(question.line.as_bytes());
        if self.waiting.is_empty() {
            self.works_since = Instant::now();
        }
        self.waiting.push_back(question);
    }

    /// The program's file, if the command is nothing but its path.
    fn file(&self) -> Option<PathBuf> {
        std::path::absolute(&self.command)
            .ok()
            .filter(|file| file.is_file())
    }

    fn start(&self) -> io::Result<Running> {
        let file = self.file();
        let mut command = file.as_deref().map_or_else(|| shell(&self.command), script);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Program::start(&mut command, Scope::Contained)?;
        let (input, output) = process.take_pipes().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Running {
            input,
            answers: BufReader::new(output).lines(),
            changed: file.and_then(changed),
            _process: process,
        })
    }

    /// Passes on an answer. Programs also print other lines, which mean nothing.
    fn take(&mut self, line: &str) {
        let Ok(reply) = serde_json::from_str::<Reply>(line) else {
            return;
        };
        let Some(place) = self.waiting.iter().position(|question| question.id == reply.id) else {
            return;
        };
        if place == 0 {
            self.works_since = Instant::now();
        }
        if let Some(question) = self.waiting.remove(place) {
            // An error is a client that has left.
            let _ = question.answer.send(reply);
        }
    }

    /// Gives the program up, and refuses what it has not answered. The next event starts it again.
    fn end(&mut self, error: &io::Error) {
        tracing::error!(command = self.command, %error, "the write policy failed; events are refused until it answers");
        self.running = None;
        self.waiting.clear();
        self.unsent.clear();
        self.paused_until = Some(Instant::now() + PAUSE);
    }
}

fn changed(file: PathBuf) -> Option<SystemTime> {
    fs::metadata(file).and_then(|file| file.modified()).ok()
}

enum Step {
    Written(usize),
    Answer(String),
}

/// Waits until the program reads or writes something.
async fn step(running: Option<&mut Running>, unsent: &[u8]) -> io::Result<Step> {
    let Some(Running { input, answers, .. }) = running else {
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
