//! Reads a program's requests, and keeps track of the open ones.
//!
//! - A program's requests run concurrently, so their replies can come in any order.
//! - A request is open until its last reply. A lock, a listener and a subscription reply several times, until the
//!   program sends `close` with their tag.
//! - When the program ends, all of its open requests are closed, which releases its locks.
//!
//! Two commands serve programs:
//!
//! - `esker connect` serves the program that has started it, and needs no greeting. It is in `connect.rs`.
//! - `esker worker` serves programs that run jobs, and that it has started or that have started it. Such a program must
//!   first send `hello`, which says what it can run. The worker handles that request, and this module the rest.

use std::{cell::Cell, collections::HashMap, pin::pin, rc::Rc, sync::Arc, time::Duration};

use esker_coord_runtime::{Clock, Store};
use esker_db_api::allow_blocking;
use futures_util::{StreamExt as _, future::Either, stream::FuturesUnordered};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    link::{AnswerSize, Link, Parsed, RequestLine},
    messages::{Hello, Json, Outgoing, Request, to_json},
};

/// The most requests that a program may have open, apart from its subscriptions.
const MAX_REQUESTS: usize = 10_000;

/// The most open subscriptions. They have their own limit, so that a program with many readers of streams can still
/// make other requests.
const MAX_SUBSCRIPTIONS: usize = 100_000;

/// The time that open requests have to finish after their program has ended.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// One program, and the store that it uses.
pub(crate) struct Session<'a> {
    pub(crate) store: &'a Store,
    pub(crate) link: &'a Arc<Link>,
    /// The store's clock, if a test moves it.
    pub(crate) clock: Option<&'a Clock>,
    /// True if the thread runs no jobs and serves no other program.
    pub(crate) has_own_thread: bool,
}

impl Request {
    /// Returns `true` if the request may stay open until the program sends another line, so that its charge to the
    /// link's backlog must not keep Esker from reading. Such a request holds only names.
    fn awaits_program(&self) -> bool {
        matches!(
            self,
            Self::Lock { .. } | Self::Listen { .. } | Self::Read(_) | Self::RunReady { .. }
        )
    }

    /// Returns `true` if the answer may have stored data, such as payloads or results.
    fn has_large_answer(&self) -> bool {
        matches!(
            self,
            Self::Jobs(_)
                | Self::ListJobs(_)
                | Self::Outcome { .. }
                | Self::Status { .. }
                | Self::GetSchedule { .. }
                | Self::ListSchedules(_)
                | Self::Read(_)
        )
    }

    /// Returns `true` if each answer takes one short commit (DB-80).
    fn is_short_write(&self) -> bool {
        matches!(
            self,
            Self::Enqueue(_)
                | Self::EnqueueOrFind(_)
                | Self::Publish { .. }
                | Self::Notify { .. }
                | Self::Lock { .. }
                | Self::Signal { .. }
                | Self::Send { .. }
                | Self::SaveOffset { .. }
                | Self::AdvanceOffset(_)
        )
    }
}

/// The open requests of a program, by their tags.
#[derive(Default)]
struct OpenRequests {
    /// Each has a token, which `close` cancels.
    close_tokens: HashMap<u64, CancellationToken>,
    /// A subscription also has a signal for `more`.
    subscriptions: HashMap<u64, Arc<Notify>>,
}

impl OpenRequests {
    /// Returns the request, or why it is refused.
    fn admit(&self, tag: u64, request: Request) -> Parsed<Request> {
        let subscriptions = self.subscriptions.len();
        let others = self.close_tokens.len() - subscriptions;
        match request {
            // These belong to an open request.
            Request::Close {} | Request::More {} => Ok(request),
            _ if self.close_tokens.contains_key(&tag) => Err("this request is open already".to_owned()),
            Request::Subscribe(_) => (subscriptions < MAX_SUBSCRIPTIONS)
                .then_some(request)
                .ok_or_else(|| format!("{MAX_SUBSCRIPTIONS} subscriptions are open")),
            _ => (others < MAX_REQUESTS)
                .then_some(request)
                .ok_or_else(|| format!("{MAX_REQUESTS} requests are open")),
        }
    }

    fn remove(&mut self, tag: u64) {
        self.close_tokens.remove(&tag);
        self.subscriptions.remove(&tag);
    }
}

fn parse_hello(tag: u64, first_request: Parsed<Request>) -> Parsed<Hello> {
    match first_request? {
        Request::Hello(body) => Hello::parse(tag, &body),
        _ => Err("its first request is not `hello`".to_owned()),
    }
}

impl Session<'_> {
    /// Serves a program that has started Esker, until it closes its side. `take_requests` explains `hello_sender`.
    pub(super) async fn serve(
        &self,
        input: impl AsyncRead + Unpin,
        output: impl AsyncWrite + Unpin,
        hello_sender: Option<oneshot::Sender<Parsed<Hello>>>,
    ) {
        let answering = async {
            let cleanup = self.take_requests(input, hello_sender).await;
            self.link.note_ended("it has closed its connection".to_owned());
            cleanup.await;
            self.link.close();
        };
        tokio::join!(biased; answering, self.link.write(output));
    }

    /// Handles requests until the program closes its side or the link ends.
    ///
    /// Under `esker worker`, `hello_sender` gets the program's first request, parsed as `hello`, or else an error.
    /// Under `esker connect`, it is `None`.
    ///
    /// Returns a future that finishes the open requests, which releases the program's locks.
    pub(super) async fn take_requests(
        &self,
        input: impl AsyncRead + Unpin,
        mut hello_sender: Option<oneshot::Sender<Parsed<Hello>>>,
    ) -> impl Future<Output = ()> {
        let (sender, mut requests) = mpsc::channel(64);
        // Each future resolves to its request's tag after its last reply.
        let mut replying = FuturesUnordered::new();
        let mut open = OpenRequests::default();

        let mut lines = pin!(async {
            tokio::select! {
                () = self.link.read(input, sender) => {}
                _ = self.link.ended() => {}
            }
        });
        let mut is_reading = true;
        // A short write may block the thread while it is the only open request, because nothing else needs the thread
        // then: no other lock is renewed, and no reader waits.
        let has_one_request = Rc::new(Cell::new(false));

        loop {
            has_one_request.set(open.close_tokens.len() == 1 && requests.is_empty());
            let RequestLine { tag, request, charge } = tokio::select! {
                // The input has ended. The loop goes on until it has taken the requests that are still queued.
                () = &mut lines, if is_reading => {
                    is_reading = false;
                    requests.close();
                    continue;
                }
                Some(tag) = replying.next() => {
                    open.remove(tag);
                    continue;
                }
                request = requests.recv() => match request {
                    Some(request) => request,
                    None => break,
                },
            };

            if let Some(hello_sender) = hello_sender.take() {
                let _stopped = hello_sender.send(parse_hello(tag, request));
                continue;
            }

            match request.and_then(|request| open.admit(tag, request)) {
                Ok(Request::Close {}) => match open.close_tokens.get(&tag) {
                    Some(closed) => closed.cancel(),
                    // The request has just ended, and its last answer was not direct, so the program's thread still waits.
                    None if self.link.awaits_direct_answer(tag) => self.reply(tag, Ok(to_json(&()))),
                    None => {}
                },
                Ok(Request::More {}) => open.subscriptions.get(&tag).map_or((), |more| more.notify_one()),
                Ok(Request::Subscribe(request)) => {
                    let closed = open.close_tokens.entry(tag).or_default().clone();
                    let more = Arc::clone(open.subscriptions.entry(tag).or_default());
                    replying.push(Either::Left(async move {
                        self.reply(tag, self.subscribe(tag, &request, &more, &closed).await);
                        tag
                    }));
                }
                Ok(request) => {
                    let closed = open.close_tokens.entry(tag).or_default().clone();
                    let charge = (!request.awaits_program()).then_some(charge);
                    let is_short = self.has_own_thread && request.is_short_write();
                    let has_one_request = Rc::clone(&has_one_request);
                    // This future is large, and would otherwise set the size of each subscription.
                    replying.push(Either::Right(Box::pin(async move {
                        let may_block = || is_short && has_one_request.get();
                        allow_blocking(may_block, pin!(self.answer(tag, request, &closed))).await;
                        drop(charge);
                        tag
                    })));
                }
                Err(reason) => self.reply(tag, Err(anyhow::anyhow!(reason))),
            }
        }

        // No more requests arrive, so close the open ones. `count` polls them all to their end.
        has_one_request.set(false);
        open.close_tokens.values().for_each(CancellationToken::cancel);
        async move { drop(timeout(CLEANUP_TIMEOUT, replying.count()).await) }
    }

    /// Carries out a request, and sends its last reply.
    async fn answer(&self, tag: u64, request: Request, closed: &CancellationToken) {
        let is_large = request.has_large_answer();
        // A `read` may wait for events, and waits for room on the link only afterwards.
        let waits_for_room = is_large && !request.awaits_program();
        let handling = pin!(self.handle(tag, request, closed));
        let result = if waits_for_room {
            self.link.read_large(handling).await
        } else {
            handling.await
        };

        match result {
            Ok(value) if is_large => self.reply_large(tag, value),
            result => self.reply(tag, result),
        }
    }

    /// Sends one small reply to the request with this tag.
    pub(super) fn reply(&self, tag: u64, result: anyhow::Result<Json>) {
        let message = result.map_or_else(
            |error| Outgoing::Error {
                text: format!("{error:#}"),
            },
            |value| Outgoing::Ok { value },
        );
        self.link.answer(tag, &message, AnswerSize::Small);
    }

    /// Sends a reply that has waited for room on the link.
    pub(super) fn reply_large(&self, tag: u64, value: Json) {
        self.link.answer(tag, &Outgoing::Ok { value }, AnswerSize::Large);
    }
}

#[cfg(test)]
mod tests {
    use super::Request;

    /// Each line has the kind of a request, and its body.
    const REQUESTS: &str = r#"
        enqueue {"queue":"q","payload":1}
        enqueue_or_find {"queue":"q","payload":1}
        enqueue_jobs {"queue":"q","payloads":[1]}
        jobs {"queue":"q","state":"ready","limit":1}
        list_jobs {}
        redrive_all {"queue":"q"}
        outcome {"queue":"q","id":1}
        status {"queue":"q","id":1}
        cancel {"queue":"q","id":1}
        signal {"queue":"q","id":1,"name":"n","value":1}
        send {"queue":"q","id":1,"name":"n","value":1}
        get_schedule {"name":"n"}
        list_schedules {}
        publish {"stream":"s","payload":1}
        publish_events {"stream":"s","payloads":[1]}
        read {"stream":"s","limit":1}
        save_offset {"stream":"s","consumer":"c","offset":1}
        advance_offset {"stream":"s","consumer":"c","new_offset":1}
        trim {"stream":"s","offset":1}
        notify {"channel":"c"}
        listen {"channel":"c"}
        lock {"name":"n","ttl":1}
        run_ready {"queues":[]}"#;

    /// The kinds of requests for which a condition holds, with spaces between them.
    fn kinds_with(condition: fn(&Request) -> bool) -> String {
        let mut kinds = Vec::new();
        for line in REQUESTS.trim().lines() {
            let (kind, body) = line.trim().split_once(' ').unwrap();
            let request: Request = serde_json::from_str(&format!(r#"{{"{kind}":{body}}}"#)).unwrap();
            if condition(&request) {
                kinds.push(kind);
            }
        }
        kinds.join(" ")
    }

    #[test]
    fn work_80_only_requests_that_can_wait_for_the_program_do_not_count() {
        assert_eq!(kinds_with(Request::awaits_program), "read listen lock run_ready");
    }

    #[test]
    fn work_80_each_answer_with_stored_data_waits_for_room() {
        assert_eq!(
            kinds_with(Request::has_large_answer),
            "jobs list_jobs outcome status get_schedule list_schedules read"
        );
    }

    #[test]
    fn db_80_only_single_writes_may_block_the_thread() {
        assert_eq!(
            kinds_with(Request::is_short_write),
            "enqueue enqueue_or_find signal send publish save_offset advance_offset notify lock"
        );
    }
}
