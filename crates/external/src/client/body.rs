//! The streamed bodies of requests and responses.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::{sync::oneshot, time::timeout};

use super::HttpError;

/// A request's body, whose length is known.
pub struct RequestBody {
    chunks: BoxStream<'static, io::Result<Bytes>>,
    remaining: u64,
    on_sent_signal: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    /// Creates a body from chunks that add up to `length` bytes.
    pub fn new(length: u64, chunks: BoxStream<'static, io::Result<Bytes>>) -> Self {
        Self {
            chunks,
            remaining: length,
            on_sent_signal: None,
        }
    }

    pub(super) fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Returns a receiver that resolves when the connection has taken the last chunk. hyper drops an empty body
    /// unread, and the receiver then gets an error.
    pub(super) fn on_sent(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.on_sent_signal = Some(sender);
        receiver
    }
}

impl From<Bytes> for RequestBody {
    fn from(bytes: Bytes) -> Self {
        Self::new(bytes.len() as u64, stream::iter([Ok(bytes)]).boxed())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let next = ready!(self.chunks.poll_next_unpin(context));
        if let Some(Ok(chunk)) = &next {
            self.remaining = self.remaining.saturating_sub(chunk.len() as u64);
        }
        if self.remaining == 0
            && let Some(on_sent_signal) = self.on_sent_signal.take()
        {
            let _abandoned = on_sent_signal.send(());
        }
        Poll::Ready(next.map(|chunk| chunk.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}

/// A response's body. Its timeout runs only while the caller waits, so a slow reader does not cause a stall.
pub struct ResponseBody {
    incoming: Incoming,
    stall_timeout: Duration,
}

impl ResponseBody {
    pub(super) fn new(incoming: Incoming, stall_timeout: Duration) -> Self {
        Self {
            incoming,
            stall_timeout,
        }
    }

    /// Returns the next chunk, or `None` at the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        match timeout(self.stall_timeout, self.incoming.frame()).await {
            // A frame without data holds the trailers, which come last.
            Ok(Some(Ok(frame))) => Ok(frame.into_data().ok()),
            Ok(Some(Err(error))) => Err(HttpError::from_cause(&error)),
            Ok(None) => Ok(None),
            Err(_) => Err(HttpError::Stalled),
        }
    }

    /// Reads a short body of at most `limit` bytes. All of it must arrive within the stall timeout.
    pub async fn read_all(mut self, limit: usize) -> Result<Bytes, HttpError> {
        let stall_timeout = self.stall_timeout;
        let reading = async {
            let mut content = Vec::new();
            while let Some(chunk) = self.chunk().await? {
                if content.len() + chunk.len() > limit {
                    return Err(HttpError::TooLong);
                }
                content.extend_from_slice(&chunk);
            }
            Ok(Bytes::from(content))
        };
        timeout(stall_timeout, reading)
            .await
            .unwrap_or(Err(HttpError::Stalled))
    }
}
