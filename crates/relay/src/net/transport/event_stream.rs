//! Server-sent events over HTTP: the changes of a store, for clients without a WebSocket.
//!
//! The session gets one message, the CHANGES. Its answers become the records of the stream.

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
use crate::{net::yield_budget::YieldBudget, reason::Reason};

/// The beginning of the session's one message.
const QUESTION: &str = "[\"CHANGES\",\"changes\",";

/// The beginning of an answer with an event, before the offset.
const EVENT: &str = "[\"CHANGES\",\"changes\",\"EVENT\",";

/// The bytes that are gathered for one part of the response. A client must take one within the stall timeout.
const PART: usize = 32 << 10;

/// The settings of a stream.
pub(crate) struct Settings {
    /// The epoch of the store's offsets.
    pub(crate) epoch: u64,
    /// New events follow the stored ones.
    pub(crate) is_live: bool,
    /// The time in which a client must take a part.
    pub(crate) stall: Duration,
}

/// The two directions of a stream, and its response.
pub(crate) struct EventStream {
    pub(crate) source: StreamSource,
    pub(crate) sink: StreamSink,
    /// Resolves at the first record, or with the reason for a refusal.
    pub(crate) begun: oneshot::Receiver<Result<(), Reason>>,
    pub(crate) body: StreamBody,
}

impl EventStream {
    /// The stream that answers a CHANGES with this object.
    pub(crate) fn new(question: &Value, settings: Settings, account: &Arc<Account>) -> Self {
        let (parts, received) = mpsc::channel(1);
        let (begins, begun) = oneshot::channel();
        let (open, gone) = oneshot::channel();
        let pings = Arc::new(Notify::new());
        Self {
            source: StreamSource {
                question: Some(format!("{QUESTION}{question}]").into()),
                pings: Arc::clone(&pings),
                gone,
            },
            sink: StreamSink {
                parts: Some(parts),
                begins: Some(begins),
                pings,
                settings,
                memory: Charge::new(account),
                budget: YieldBudget::default(),
            },
            begun,
            body: StreamBody {
                parts: received,
                _open: open,
            },
        }
    }
}

/// The messages of the client: the CHANGES, and a pong whenever it has taken a ping.
pub(crate) struct StreamSource {
    question: Option<Bytes>,
    pings: Arc<Notify>,
    /// Fails when the response has ended.
    gone: oneshot::Receiver<()>,
}

impl Source for StreamSource {
    async fn next(&mut self) -> Result<Incoming, SourceError> {
        if let Some(question) = self.question.take() {
            return Ok(Incoming::Text(question));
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

/// The records of the stream.
pub(crate) struct StreamSink {
    /// `None` after the end.
    parts: Option<mpsc::Sender<Bytes>>,
    begins: Option<oneshot::Sender<Result<(), Reason>>>,
    pings: Arc<Notify>,
    settings: Settings,
    /// The parts that are on their way.
    memory: Charge,
    budget: YieldBudget,
}

impl Sink for StreamSink {
    async fn send(&mut self, frames: &mut Vec<Frame>, _is_private: bool) -> io::Result<()> {
        let mut part = Vec::new();
        let mut is_end = false;
        for frame in frames.drain(..) {
            self.budget.spend(frame.len());
            self.budget.yield_if_spent().await;
            is_end |= self.write(&frame, &mut part);
            if part.len() >= PART {
                self.flush(&mut part).await?;
            }
        }
        self.flush(&mut part).await?;
        if is_end {
            self.parts = None;
        }
        Ok(())
    }

    async fn close(&mut self, _: u16, _: &str) -> io::Result<()> {
        self.parts = None;
        Ok(())
    }
}

impl StreamSink {
    /// Appends the record for a message. `true` if it is the last one.
    fn write(&mut self, frame: &Frame, part: &mut Vec<u8>) -> bool {
        match frame {
            Frame::Event { head, body, .. } => {
                let offset = head.strip_prefix(EVENT).unwrap_or_default();
                self.write_id(offset.trim_end_matches(','), part);
                part.extend_from_slice(b"data: ");
                part.extend_from_slice(body);
                part.extend_from_slice(b"\n\n");
                false
            }
            Frame::Text(text) => {
                let message: Value = serde_json::from_str(text).unwrap_or_default();
                if message[0] == "AUTH" {
                    // A client without a WebSocket cannot answer.
                    return false;
                }
                if message[2] == "EOSE" {
                    self.write_id(&message[3].to_string(), part);
                    part.extend_from_slice(b"event: eose\ndata:\n\n");
                    return !self.settings.is_live;
                }
                if let Some(begins) = self.begins.take() {
                    let reason = message[3].as_str().map(Reason::parse);
                    let reason = reason.unwrap_or_else(|| Reason::error("the relay gave no reason"));
                    let _ = begins.send(Err(reason));
                }
                true
            }
            Frame::Ping(_) => {
                // Clients ignore this line.
                part.extend_from_slice(b":\n");
                self.pings.notify_one();
                false
            }
            Frame::Pong(_) => false,
        }
    }

    /// Appends the place at which a client continues after this record.
    fn write_id(&self, offset: &str, part: &mut Vec<u8>) {
        part.extend_from_slice(format!("id: {offset}@{:016x}\n", self.settings.epoch).as_bytes());
    }

    async fn flush(&mut self, part: &mut Vec<u8>) -> io::Result<()> {
        if part.is_empty() {
            return Ok(());
        }
        if let Some(begins) = self.begins.take() {
            let _ = begins.send(Ok(()));
        }
        // One part may be on the way already.
        self.memory.set(2 * part.len());
        let part = Bytes::from(std::mem::take(part));
        let Some(parts) = &self.parts else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        match timeout(self.settings.stall, parts.send(part)).await {
            Ok(sent) => sent.map_err(|_| io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// The body of the response.
pub(crate) struct StreamBody {
    parts: mpsc::Receiver<Bytes>,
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
        let part = self.parts.poll_recv(context);
        part.map(|part| part.map(|part| Ok(body::Frame::data(part))))
    }
}
