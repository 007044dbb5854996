//! Server-sent events over HTTP: the changes of a store, for clients without a WebSocket.
//!
//! This transport feeds one `CHANGES` request to an ordinary session, under the subscription id `changes`. It turns the
//! session's answers into the records of the event stream.
//!
//! The session reads from a `StreamSource` and writes to a `StreamSink`, which passes chunks of records to the
//! response's `StreamBody`.

use std::{
    convert::Infallible,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use esker_live::{Account, Charge, Frame};
use hyper::body::{self, Body};
use serde_json::Value;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::timeout,
};

use super::{Incoming, Sink, Source, SourceError};
use crate::{net::yield_budget::YieldBudget, reason::PrefixedReason};

/// The start of the session's one message, before the query.
const REQUEST_PREFIX: &str = "[\"CHANGES\",\"changes\",";

/// The start of a message that carries an event, before the offset.
const EVENT_PREFIX: &str = "[\"CHANGES\",\"changes\",\"EVENT\",";

/// The size at which buffered records are sent as one chunk of the response.
const CHUNK_BYTES: usize = 32 << 10;

/// The settings of a stream.
pub(crate) struct EventStreamOptions {
    pub(crate) epoch: u64,
    /// Whether live events follow the stored ones.
    pub(crate) is_live: bool,
    /// The time within which a client must accept each chunk.
    pub(crate) stall: Duration,
}

/// The two directions of a stream, and its response.
pub(crate) struct EventStream {
    pub(crate) source: StreamSource,
    pub(crate) sink: StreamSink,
    /// Resolves at the first record, or with the reason for a refusal.
    pub(crate) begun: oneshot::Receiver<Result<(), PrefixedReason>>,
    pub(crate) body: StreamBody,
}

impl EventStream {
    /// Creates the stream for a CHANGES message whose object is `query`.
    pub(crate) fn new(query: &Value, settings: EventStreamOptions, account: &Arc<Account>) -> Self {
        let (chunks, chunk_receiver) = mpsc::channel(1);
        let (begun_sender, begun) = oneshot::channel();
        let (open, gone) = oneshot::channel();
        let pings = Arc::new(Notify::new());

        Self {
            source: StreamSource {
                request: Some(format!("{REQUEST_PREFIX}{query}]").into()),
                pings: Arc::clone(&pings),
                gone,
            },
            sink: StreamSink {
                chunks: Some(chunks),
                begun_sender: Some(begun_sender),
                pings,
                settings,
                memory: Charge::new(account),
                budget: YieldBudget::default(),
            },
            begun,
            body: StreamBody {
                chunks: chunk_receiver,
                _open: open,
            },
        }
    }
}

/// Stands in for the client, which cannot send anything. It yields the CHANGES message, and then a pong
/// whenever the sink has written a ping.
pub(crate) struct StreamSource {
    /// The `CHANGES` message, until the session has taken it.
    request: Option<Bytes>,
    pings: Arc<Notify>,
    /// Fails when the response has ended.
    gone: oneshot::Receiver<()>,
}

impl Source for StreamSource {
    async fn next(&mut self) -> Result<Incoming, SourceError> {
        if let Some(request) = self.request.take() {
            return Ok(Incoming::Text(request));
        }
        tokio::select! {
            _ = &mut self.gone => Err(SourceError::Gone),
            () = self.pings.notified() => Ok(Incoming::Pong),
        }
    }

    async fn discard_rest(&mut self) {
        let _ = (&mut self.gone).await;
    }
}

/// Turns the session's messages into the records of the stream.
pub(crate) struct StreamSink {
    /// `None` after the end.
    chunks: Option<mpsc::Sender<Bytes>>,
    /// Resolves `EventStream::begun`. `None` once it has done so.
    begun_sender: Option<oneshot::Sender<Result<(), PrefixedReason>>>,
    pings: Arc<Notify>,
    settings: EventStreamOptions,
    memory: Charge,
    budget: YieldBudget,
}

impl Sink for StreamSink {
    async fn send(&mut self, frames: &mut Vec<Frame>, _is_private: bool) -> io::Result<()> {
        let mut chunk = Vec::new();
        let mut is_end = false;
        for frame in frames.drain(..) {
            self.budget.spend(frame.len());
            self.budget.yield_if_spent().await;
            is_end |= self.write_record(&frame, &mut chunk);
            if chunk.len() >= CHUNK_BYTES {
                self.flush(&mut chunk).await?;
            }
        }

        self.flush(&mut chunk).await?;
        if is_end {
            self.chunks = None;
        }
        Ok(())
    }

    async fn close(&mut self, _: u16, _: &str) -> io::Result<()> {
        self.chunks = None;
        Ok(())
    }
}

impl StreamSink {
    /// Appends the record for a message, if it has one. Returns `true` if the message ends the stream.
    fn write_record(&mut self, frame: &Frame, chunk: &mut Vec<u8>) -> bool {
        match frame {
            Frame::Event { head, body, .. } => {
                // `head` is the message's text before the event: the prefix, the offset and a comma.
                let offset = head.strip_prefix(EVENT_PREFIX).unwrap_or_default();
                self.write_id(offset.trim_end_matches(','), chunk);
                chunk.extend_from_slice(b"data: ");
                chunk.extend_from_slice(body);
                chunk.extend_from_slice(b"\n\n");
                false
            }
            Frame::Text(text) => {
                let message: Value = serde_json::from_str(text).unwrap_or_default();
                if message[0] == "AUTH" {
                    // A client without a WebSocket cannot answer.
                    return false;
                }

                // `["CHANGES", id, "EOSE", offset]` marks the end of the stored events.
                if message[2] == "EOSE" {
                    self.write_id(&message[3].to_string(), chunk);
                    chunk.extend_from_slice(b"event: eose\ndata:\n\n");
                    return !self.settings.is_live;
                }

                // Any other message is an error, `["CHANGES", id, "ERR", reason]`. Its reason is passed on only if the
                // response has not begun.
                if let Some(begun_sender) = self.begun_sender.take() {
                    let reason = message[3].as_str().map(PrefixedReason::parse);
                    let reason = reason.unwrap_or_else(|| PrefixedReason::error("the relay gave no reason"));
                    let _ = begun_sender.send(Err(reason));
                }
                true
            }
            Frame::Ping(_) => {
                // A line that starts with a colon is a comment, which clients ignore.
                chunk.extend_from_slice(b":\n");
                self.pings.notify_one();
                false
            }
            Frame::Pong(_) => false,
        }
    }

    /// Appends the record's id: the position from which a client resumes after it reconnects.
    fn write_id(&self, offset: &str, chunk: &mut Vec<u8>) {
        chunk.extend_from_slice(format!("id: {offset}@{:016x}\n", self.settings.epoch).as_bytes());
    }

    /// Hands the buffered records to the response. Fails if the client has left or reads too slowly.
    async fn flush(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        if chunk.is_empty() {
            return Ok(());
        }

        if let Some(begun_sender) = self.begun_sender.take() {
            let _ = begun_sender.send(Ok(()));
        }

        // The previous chunk may still be in the channel.
        self.memory.set(2 * chunk.len());
        let chunk = Bytes::from(std::mem::take(chunk));
        let Some(chunks) = &self.chunks else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        match timeout(self.settings.stall, chunks.send(chunk)).await {
            Ok(sent) => sent.map_err(|_| io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// The body of the response.
pub(crate) struct StreamBody {
    chunks: mpsc::Receiver<Bytes>,
    /// Tells the source when the response has ended.
    _open: oneshot::Sender<()>,
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<body::Frame<Bytes>, Infallible>>> {
        let chunk = self.chunks.poll_recv(context);
        chunk.map(|chunk| chunk.map(|chunk| Ok(body::Frame::data(chunk))))
    }
}
