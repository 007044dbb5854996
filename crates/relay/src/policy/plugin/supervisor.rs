//! The task that owns the program of a plugin.

use std::{
    collections::VecDeque,
    fs, io,
    path::PathBuf,
    process::Stdio,
    time::{Duration, SystemTime},
};

use bytes::{Buf, BytesMut};
use esker_external::{Program, Scope, script, shell};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{ChildStdin, ChildStdout},
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{Question, Reply};

/// The least time between a failure of the program and its next start. Questions are refused meanwhile.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Starts and restarts the program, and matches its replies to the questions.
pub(super) struct Supervisor {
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
    pub(super) fn new(command: &str, timeout: Duration) -> Self {
        Self {
            command: command.to_owned(),
            timeout,
            running: None,
            waiting: VecDeque::new(),
            oldest_since: Instant::now(),
            unsent: BytesMut::new(),
            paused_until: None,
            ignored_line: None,
        }
    }

    pub(super) async fn supervise(mut self, mut questions: mpsc::UnboundedReceiver<Question>) {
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
    pub(super) fn file(&self) -> Option<PathBuf> {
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
