//! Sends an upload to an S3 bucket while it arrives, for a relay process that has no space for a spool (RELAY-188).
//!
//! A background task makes a single PUT request, and a channel feeds its body.

use std::{io, mem};

use bytes::Bytes;
use esker_external::RequestBody;
use futures_util::{StreamExt as _, stream};
use hyper::header::CONTENT_LENGTH;
use tokio::{sync::mpsc, task::JoinSet};

use super::{Bucket, ObjectRequest, S3Error};

/// An upload of known length. It keeps no copy, so it cannot be retried. Dropping it aborts the request.
pub(in crate::media) struct DirectUpload {
    chunks: mpsc::Sender<Bytes>,
    /// The one task that runs the request. A `JoinSet` aborts its tasks when it is dropped.
    request: JoinSet<Result<(), S3Error>>,
    length: u64,
    /// The bytes received so far, of the `length` that the client has declared.
    size: u64,
    /// Held back until the caller has checked the hash and calls `finish`, so that a refused upload never becomes an
    /// object.
    last_chunk: Bytes,
}

impl DirectUpload {
    pub(in crate::media) fn start(bucket: &Bucket, name: &str, length: u64) -> io::Result<Self> {
        let (chunks, receiver) = mpsc::channel(1);
        let mut request = JoinSet::new();
        request.spawn(put(bucket.clone(), bucket.key(name)?, length, receiver));
        Ok(Self {
            chunks,
            request,
            length,
            size: 0,
            last_chunk: Bytes::new(),
        })
    }

    pub(in crate::media) fn size(&self) -> u64 {
        self.size
    }

    pub(in crate::media) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        self.size += chunk.len() as u64;
        if self.size < self.length {
            self.send(chunk).await?;
        } else if !chunk.is_empty() {
            self.last_chunk = chunk;
        }
        Ok(())
    }

    /// Completes the request, and waits for the bucket's confirmation.
    pub(in crate::media) async fn finish(mut self) -> io::Result<()> {
        if self.size != self.length {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let chunk = mem::take(&mut self.last_chunk);
        self.send(chunk).await?;
        outcome(&mut self.request).await
    }

    /// Passes a chunk to the request. Fails if the request has ended early, even with success.
    async fn send(&mut self, chunk: Bytes) -> io::Result<()> {
        tokio::select! {
            Ok(()) = self.chunks.send(chunk) => Ok(()),
            ended = outcome(&mut self.request) => ended.and(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }
}

/// Waits for the request to end, and returns its result.
async fn outcome(request: &mut JoinSet<Result<(), S3Error>>) -> io::Result<()> {
    let joined = request.join_next().await.ok_or(io::ErrorKind::BrokenPipe)?;
    joined?.map_err(io::Error::from)
}

async fn put(
    bucket: Bucket,
    key: String,
    length: u64,
    mut chunks: mpsc::Receiver<Bytes>,
) -> Result<(), S3Error> {
    // The request begins only with the first chunk. If the upload is empty, the HTTP headers alone would store the
    // object before `finish` is called.
    let Some(first) = chunks.recv().await else {
        return Ok(());
    };

    let rest = stream::poll_fn(move |context| chunks.poll_recv(context));
    let body = stream::iter([first]).chain(rest).map(io::Result::Ok).boxed();

    let mut request = bucket.signed_request(&key, ObjectRequest::Put(None))?;
    request.headers_mut().insert(CONTENT_LENGTH, length.into());
    *request.body_mut() = RequestBody::new(length, body);

    let response = Box::pin(bucket.client.send_once(request)).await?;
    if response.status().is_success() {
        Ok(())
    } else {
        Err(Box::pin(S3Error::read(response)).await)
    }
}
