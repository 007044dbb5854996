//! Reads a range of an object in an S3 bucket. If the connection fails, it requests the rest of the range (RELAY-186).

use std::{io, ops::Range};

use bytes::Bytes;
use esker_external::{ResponseBody, Retries};
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;

use super::{Bucket, Chunks, ObjectRequest, length};

/// A download in progress. Objects never change, so the parts of several responses fit together.
struct Download {
    bucket: Bucket,
    key: String,
    remaining: Range<u64>,
    body: ResponseBody,
}

pub(super) async fn start(bucket: &Bucket, key: String, range: Range<u64>) -> io::Result<Chunks> {
    let body = open(bucket, &key, &range, &mut bucket.client.retries()).await?;
    let download = Download {
        bucket: bucket.clone(),
        key,
        remaining: range,
        body,
    };
    Ok(stream::try_unfold(download, Download::next_chunk).boxed())
}

/// Requests a range, and checks that the response has exactly that range.
async fn open(
    bucket: &Bucket,
    key: &str,
    range: &Range<u64>,
    retries: &mut Retries,
) -> io::Result<ResponseBody> {
    let response = bucket.send_with(key, ObjectRequest::Get(range), retries).await?;
    if range.start > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
        return Err(io::Error::other("the server ignores the header `Range`"));
    }
    if length(&response)? != range.end - range.start {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(response.into_body())
}

impl Download {
    async fn next_chunk(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.remaining.is_empty() {
            return Ok(None);
        }

        // Each chunk has its own retries, so a long download survives any number of separate faults.
        let mut retries = self.bucket.client.retries();
        loop {
            let error = match self.body.chunk().await {
                Ok(Some(chunk)) => {
                    self.remaining.start += chunk.len() as u64;
                    return Ok(Some((chunk, self)));
                }
                Ok(None) => io::ErrorKind::UnexpectedEof.into(),
                Err(error) => io::Error::other(error),
            };
            if !retries.wait(None).await {
                return Err(error);
            }
            self.body = open(&self.bucket, &self.key, &self.remaining, &mut retries).await?;
        }
    }
}
