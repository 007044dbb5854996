//! The connection between Esker and one program, which all of its runs and requests share (WORK-02).
//!
//! Each line is a tag, a space and a JSON message. The tag names a run (`j7`) or a request (`r7`).
//!
//! - Sending never waits. Lines collect in a [`WriteBuffer`], and [`Link::write`] writes them in order.
//! - After a line with the tag `d7`, the next answer of `r7` is *direct*: it goes to a second output, on which the
//!   calling thread waits (WORK-81).
//! - A malformed or oversized line fails only its own run or request.
//! - A program that does not read must not fill Esker's memory. Requests and small answers are *charged* to a
//!   [`RequestBacklog`], and no line is read while that is full. Large answers wait for room in the buffer instead.

mod lines;
mod runs;

use std::sync::Arc;

use esker_coord_runtime::{BacklogEntry, Executor};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    sync::{Semaphore, SetOnce, mpsc, watch},
};
use tokio_util::sync::CancellationToken;

use self::{
    lines::{TaggedLine, read_line},
    runs::RunTable,
};
use super::{
    backlog::RequestBacklog,
    messages::{Hello, Outgoing, Request, to_json},
    write_buffer::WriteBuffer,
};

pub(super) use self::runs::{Inbox, OnHang, RunChannel};

/// The most large answers that are read from the store at a time.
const MAX_LARGE_READS: usize = 8;

const RUN_TAG_PREFIX: char = 'j';

const REQUEST_TAG_PREFIX: char = 'r';

/// The first letter of a request's tag, if its next answer is to be direct.
const DIRECT_TAG_PREFIX: char = 'd';

/// A message, or what is wrong with it.
pub(super) type Parsed<T> = Result<T, String>;

/// A line of a request.
pub(super) struct RequestLine {
    /// The number in its tag.
    pub(super) tag: u64,
    pub(super) request: Parsed<Request>,
    pub(super) charge: BacklogEntry,
}

/// The size of an answer, which decides how its memory is limited.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum AnswerSize {
    /// It is charged to the backlog.
    Small,
    /// Its request has waited for [`Link::wait_for_room`].
    Large,
}

struct LargeReads(Semaphore);

impl Default for LargeReads {
    fn default() -> Self {
        Self(Semaphore::new(MAX_LARGE_READS))
    }
}

/// The connection to a program.
#[derive(Default)]
pub(crate) struct Link {
    output_buffer: WriteBuffer,
    /// The direct answers, if there is an output for them.
    direct_buffer: Option<WriteBuffer>,
    /// The request whose next answer is direct.
    next_direct_request: Mutex<Option<u64>>,
    backlog: RequestBacklog,
    large_reads: LargeReads,
    runs: Mutex<RunTable>,
    /// The program's registration with its dispatcher, while it takes jobs.
    executor: Mutex<Option<Executor>>,
    /// Cancelled when the program has not ended a cancelled run in time.
    pub(super) is_stuck: CancellationToken,
    /// Cancelled when the program has asked to be replaced.
    pub(super) is_retiring: CancellationToken,
    /// Counts the `InUse` guards, each of which has a receiver. No value is ever sent.
    users: watch::Sender<()>,
    /// How the program has ended.
    ending: SetOnce<String>,
    /// Cancelled by `close`, after which `write` sends the remaining lines and ends.
    is_closed: CancellationToken,
}

/// Keeps a program's process alive after it has asked to be replaced.
#[derive(Clone)]
pub(super) struct InUse {
    pub(super) link: Arc<Link>,
    _user: watch::Receiver<()>,
}

impl Link {
    /// A link whose direct answers are written by [`write_direct`](Self::write_direct).
    pub(super) fn with_direct_answers() -> Self {
        Self {
            direct_buffer: Some(WriteBuffer::default()),
            ..Self::default()
        }
    }

    pub(super) fn has_direct_answers(&self) -> bool {
        self.direct_buffer.is_some()
    }

    /// Returns `true` if a thread of the program waits for a direct answer to this request.
    pub(super) fn awaits_direct_answer(&self, request: u64) -> bool {
        *self.next_direct_request.lock() == Some(request)
    }

    /// Returns a guard that delays the program's retirement.
    pub(super) fn keep_in_use(self: &Arc<Self>) -> InUse {
        InUse {
            link: Arc::clone(self),
            _user: self.users.subscribe(),
        }
    }

    /// Resolves when the program has asked to be replaced, and is no longer in use.
    pub(super) async fn retired(&self) {
        self.is_retiring.cancelled().await;
        self.users.closed().await;
    }

    /// Keeps the program's registration with the dispatcher. Dropping that registration ends the supply of jobs.
    pub(super) fn take_jobs_as(&self, executor: Executor) {
        *self.executor.lock() = Some(executor);
    }

    /// Unregisters the program from the dispatcher. Call this before the end of a run frees a slot, so that the slot
    /// gets no further job.
    pub(super) fn stop_taking_jobs(&self) {
        *self.executor.lock() = None;
    }

    /// Returns `true` if the program is alive, not stuck and not retiring, and so may get further jobs.
    pub(super) fn takes_jobs(&self) -> bool {
        self.ending().is_none() && !self.is_stuck.is_cancelled() && !self.is_retiring.is_cancelled()
    }

    /// Sends a reply to the request with this number.
    pub(super) fn answer(&self, request: u64, message: &Outgoing<'_>, size: AnswerSize) {
        let is_direct = self
            .next_direct_request
            .lock()
            .take_if(|tag| *tag == request)
            .is_some();
        let output_buffer = self
            .direct_buffer
            .as_ref()
            .filter(|_| is_direct)
            .unwrap_or(&self.output_buffer);
        let backlog = (size == AnswerSize::Small).then_some(&self.backlog);
        output_buffer.push(REQUEST_TAG_PREFIX, request, message, backlog);
    }

    /// Waits until the program has read enough for another large message.
    pub(super) async fn wait_for_room(&self) {
        self.output_buffer.wait_for_room().await;
        if let Some(output_buffer) = &self.direct_buffer {
            output_buffer.wait_for_room().await;
        }
    }

    /// Reads the content of a large answer once there is room. Send that answer before the next `await`.
    pub(super) async fn read_large<T>(&self, reading: impl Future<Output = T>) -> T {
        let _permit = self.large_reads.0.acquire().await;
        self.wait_for_room().await;
        reading.await
    }

    /// Answers `hello`, the first request of a worker's process.
    pub(super) fn welcome(&self, hello: &Hello) {
        self.answer(
            hello.tag,
            &Outgoing::Ok { value: to_json(&()) },
            AnswerSize::Small,
        );
    }

    /// Records how the program has ended, unless that is known already, and closes the inboxes of all runs.
    pub(super) fn note_ended(&self, how: String) {
        let _has_ended = self.ending.set(how);
        self.stop_taking_jobs();
        self.close_runs();
    }

    /// Closes Esker's side, which tells the program to exit.
    pub(super) fn close(&self) {
        self.is_closed.cancel();
    }

    /// Waits until the program has ended, and returns how.
    pub(super) async fn ended(&self) -> &str {
        self.ending.wait().await
    }

    /// Returns how the program has ended, or `None` while it runs.
    pub(super) fn ending(&self) -> Option<&str> {
        self.ending.get().map(String::as_str)
    }

    /// Reads until the program closes its side. Messages go to their runs, and requests to `requests`.
    pub(super) async fn read(&self, input: impl AsyncRead + Unpin, requests: mpsc::Sender<RequestLine>) {
        let mut input = BufReader::with_capacity(1 << 16, input);
        let mut line = Vec::new();

        while let Ok(true) = read_line(&mut input, &mut line).await {
            match TaggedLine::split(&line) {
                Some(tagged) if tagged.letter == RUN_TAG_PREFIX => {
                    self.deliver(tagged.number, tagged.parse());
                }
                Some(tagged) if matches!(tagged.letter, REQUEST_TAG_PREFIX | DIRECT_TAG_PREFIX) => {
                    let tag = tagged.number;
                    match tagged.parse() {
                        // Handle `retire` immediately, so that this process gets no further job.
                        Ok(Request::Retire {}) => {
                            self.stop_taking_jobs();
                            self.is_retiring.cancel();
                        }
                        request => {
                            if tagged.letter == DIRECT_TAG_PREFIX {
                                *self.next_direct_request.lock() = Some(tag);
                            }
                            let charge = self.backlog.add(line.len());
                            drop(requests.send(RequestLine { tag, request, charge }).await);
                        }
                    }
                }
                _ => self.report_untagged(&line),
            }

            line.clear();
            // One huge line must not keep its memory for the life of the connection.
            line.shrink_to(1 << 16);
            self.backlog.room().await;
        }
    }

    /// Writes until the link is closed.
    pub(super) async fn write(&self, output: impl AsyncWrite + Unpin) {
        self.output_buffer.write(output, &self.is_closed).await;
    }

    /// Writes the direct answers until the link is closed.
    pub(super) async fn write_direct(&self, output: impl AsyncWrite + Unpin) {
        if let Some(output_buffer) = &self.direct_buffer {
            output_buffer.write(output, &self.is_closed).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures_util::{FutureExt as _, future::join_all};
    use tokio::{
        io::{duplex, sink},
        sync::mpsc,
        task::{coop::unconstrained, yield_now},
    };

    use super::{AnswerSize, Link, Outgoing};
    use crate::write_buffer::MAX_UNSENT_BYTES;

    const MIB: usize = 1 << 20;

    fn message_of(bytes: usize) -> Outgoing<'static> {
        Outgoing::Error {
            text: "x".repeat(bytes),
        }
    }

    /// Polls a future once, and returns whether it has ended.
    fn advance(future: impl Future) -> bool {
        unconstrained(future).now_or_never().is_some()
    }

    #[test]
    fn work_80_no_line_is_read_while_requests_and_small_answers_have_32_mib() {
        let link = Link::default();
        let lines = format!("r1 {}\n", " ".repeat(8 * MIB - 3)).repeat(9);
        let (sender, mut requests) = mpsc::channel(64);
        let mut reading = pin!(link.read(lines.as_bytes(), sender));
        let mut open = Vec::new();
        let mut read = |open: &mut Vec<_>| {
            advance(reading.as_mut());
            open.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            open.len()
        };

        assert_eq!(read(&mut open), 4);
        open.pop();
        assert_eq!(read(&mut open), 4);

        link.answer(1, &message_of(8 * MIB), AnswerSize::Small);
        link.answer(1, &message_of(8 * MIB), AnswerSize::Large);
        open.truncate(2);
        assert_eq!(read(&mut open), 3);
        advance(link.write(sink()));
        assert_eq!(read(&mut open), 4);
    }

    #[tokio::test]
    async fn work_80_large_answers_wait_for_a_program_that_does_not_read_and_not_for_one_that_has_gone() {
        let link = Link::default();
        let answers = Cell::new(0);
        let request = async |tag| {
            link.read_large(yield_now()).await;
            link.answer(tag, &message_of(MAX_UNSENT_BYTES), AnswerSize::Large);
            answers.update(|answers| answers + 1);
        };
        let mut requests = pin!(join_all((0..20).map(request)));
        for _ in 0..20 {
            advance(requests.as_mut());
        }
        assert_eq!(answers.get(), 8);

        let (output, program) = duplex(1);
        drop(program);
        tokio::select! {
            _ = requests => assert_eq!(answers.get(), 20),
            () = link.write(output) => panic!("the link is open"),
        }
    }

    #[tokio::test]
    async fn work_77_many_readers_of_a_large_event_keep_a_few_copies_of_it() {
        let link = Link::default();
        let text = "x".repeat(MAX_UNSENT_BYTES / 4);
        let reader = async |tag| {
            link.wait_for_room().await;
            link.answer(tag, &Outgoing::Error { text: text.clone() }, AnswerSize::Large);
            link.output_buffer.unsent_bytes() / text.len()
        };
        let reading = async {
            let copies = join_all((0..12).map(reader)).await;
            link.close();
            copies
        };

        let mut output = Vec::new();
        let (copies, ()) = tokio::join!(reading, link.write(&mut output));
        assert_eq!(copies.into_iter().max(), Some(4));
        assert_eq!(output.len() / text.len(), 12);
    }
}
