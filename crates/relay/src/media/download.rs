//! Serves an uploaded file, or a range of it, to a client that may read it (RELAY-144, 145).
//!
//! If the relay limits its readers, a client needs a [`Token`], unless [`ByLink`] exempts the file.

use std::{
    ops::Range,
    sync::Arc,
    task::{Poll, ready},
};

use axum::{body::Body, response::Response};
use esker_live::Charge;
use esker_nostr::{EventId, PublicKey};
use futures_util::{StreamExt as _, stream};
use http_range_header::{RangeUnsatisfiableError, parse_range_header};
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{
        ACCEPT_RANGES, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE,
        CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderName, IF_NONE_MATCH, IF_RANGE, RANGE,
        X_CONTENT_TYPE_OPTIONS,
    },
    http::request::Parts,
};

use super::{
    ByLink, FileRefusal, Media, RefusalReason, StorageAction, cache,
    catalog::{self, File},
    routes::peer_of,
    storage::CHUNK,
    token::Token,
    types,
};
use crate::{
    http::response::KeepAlive,
    node::Node,
    settings::{Settings, Target},
};

/// The `Cache-Control` value on a relay that anybody may read. A file never changes, but a ban must reach shared caches
/// within a day.
const PUBLIC: &str = "public, max-age=86400, immutable";
/// The `Cache-Control` value on a relay that limits its readers, which keeps the file out of shared caches.
const PRIVATE: &str = "private, max-age=86400, immutable";

/// Returns `true` if an operator has banned this hash. A hash has the form of an event's id, so its ban is stored as
/// that of an event.
pub(super) fn is_blocked(settings: &Settings, hash: &str) -> bool {
    EventId::from_hex(hash).is_some_and(|id| settings.stored.case_of(Target::Event(id)).is_some())
}

/// Returns `true` if the file is banned, or all of its owners are. An owner that is not a valid key counts as banned.
pub(super) fn is_hidden(settings: &Settings, hash: &str, file: &File) -> bool {
    let is_banned =
        |owner: &String| PublicKey::from_hex(owner).is_none_or(|key| settings.ban_of(&key).is_some());
    is_blocked(settings, hash) || file.owners.keys().all(is_banned)
}

impl Media {
    /// `GET /HASH`. A client who may not read a file gets the same answer whether or not it exists.
    pub(super) async fn download(
        self: &Arc<Self>,
        node: &Node,
        request: &Parts,
        hash: &str,
    ) -> Result<Response, FileRefusal> {
        let file = catalog::file(node, hash).await?;
        let settings = node.snapshot();
        // Serve nothing while a stored setting is damaged, because it might be a ban.
        settings
            .check_readable(&[])
            .map_err(|reason| FileRefusal::new(RefusalReason::Unavailable, reason))?;
        let file = file.filter(|file| !is_hidden(&settings, hash, file));

        let is_public = settings.may_read_anonymously().is_ok();
        let is_by_link = match self.options.by_link {
            ByLink::All => true,
            ByLink::Encrypted => file.as_ref().is_some_and(|file| file.is_encrypted),
            ByLink::None => false,
        };
        if !is_public && !is_by_link {
            // The token must be for the action `get` and cover this file, and its signer must be allowed to read.
            let token = Token::of(node, request, &["get"])?;
            token.check_reads(hash)?;
            settings
                .may_read(&[token.key], &[])
                .map_err(|reason| FileRefusal::new(RefusalReason::NotAllowed, reason.to_string()))?;
        }
        drop(settings);

        self.send(
            request,
            hash,
            &file.ok_or(FileRefusal::NOT_FOUND)?,
            if is_public { PUBLIC } else { PRIVATE },
        )
        .await
    }

    /// Sends a file to a client whose right to read it has been checked. `caching` is the `Cache-Control` header.
    pub(super) async fn send(
        self: &Arc<Self>,
        request: &Parts,
        hash: &str,
        file: &File,
        caching: &str,
    ) -> Result<Response, FileRefusal> {
        // A file never changes, so its hash is its entity tag.
        let tag = format!("\"{hash}\"");
        // The client is likely to ask for more files.
        let mut response = Response::builder()
            .extension(KeepAlive)
            .header(ETAG, &tag)
            .header(CACHE_CONTROL, caching)
            .header(ACCEPT_RANGES, "bytes")
            .header(X_CONTENT_TYPE_OPTIONS, "nosniff");
        // A file that is not safe for a browser to show is sent as a sandboxed download.
        if !file.is_inline {
            let name = format!(
                "attachment; filename=\"{hash}.{}\"",
                types::extension(&file.media_type)
            );
            response = response
                .header(CONTENT_DISPOSITION, name)
                .header(CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'");
        }

        let is_cached_by_client = header_text(&request.headers, IF_NONE_MATCH)
            .is_some_and(|known| known == "*" || known.contains(&tag));
        // The bytes to send, or `None` if the response describes no content.
        let range = match requested_range(&request.headers, &tag, file.size) {
            _ if is_cached_by_client => {
                response = response.status(StatusCode::NOT_MODIFIED);
                None
            }
            RequestedRange::Whole => Some(0..file.size),
            RequestedRange::Part(range) => {
                let part = format!("bytes {}-{}/{}", range.start, range.end - 1, file.size);
                response = response
                    .status(StatusCode::PARTIAL_CONTENT)
                    .header(CONTENT_RANGE, part);
                Some(range)
            }
            RequestedRange::Unsatisfiable => {
                let mut refusal =
                    FileRefusal::new(RefusalReason::Range, "the range is outside the file").into_response();
                refusal.headers_mut().insert(
                    CONTENT_RANGE,
                    format!("bytes */{}", file.size).parse().expect("it is printable"),
                );
                return Ok(refusal);
            }
        };

        let mut body = Body::empty();
        if let Some(range) = range {
            response = response
                .header(CONTENT_TYPE, &file.media_type)
                .header(CONTENT_LENGTH, range.end - range.start);
            if request.method == Method::GET {
                body = self.body(request, hash, file, range).await?;
            }
        }
        response
            .body(body)
            .map_err(|error| self.failed(StorageAction::Describe, &std::io::Error::other(error)))
    }

    /// Streams a range of a file.
    ///
    /// The exchange's time limit is suspended while the relay waits for its storage, so only a slow client can time
    /// out.
    async fn body(
        self: &Arc<Self>,
        request: &Parts,
        hash: &str,
        file: &File,
        range: Range<u64>,
    ) -> Result<Body, FileRefusal> {
        let peer = peer_of(request).clone();
        peer.progress.suspend();
        let opened = cache::read(&self.storage, file, range).await;
        peer.progress.note();
        let mut chunks = opened.map_err(|error| self.failed_to_read(hash, &error))?;

        // The chunk in flight counts against the connection's memory budget until the stream is dropped.
        let mut memory = Charge::new(peer.permit.account());
        let media = Arc::clone(self);
        let hash = hash.to_owned();
        Ok(Body::from_stream(stream::poll_fn(move |context| {
            peer.progress.suspend();
            let next = ready!(chunks.poll_next_unpin(context));
            peer.progress.note();
            memory.set(CHUNK);
            if let Some(Err(error)) = &next {
                media.failed_to_read(&hash, error);
            }
            Poll::Ready(next)
        })))
    }
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The part of a file that a request asks for.
#[derive(Debug, PartialEq)]
enum RequestedRange {
    Whole,
    Part(Range<u64>),
    Unsatisfiable,
}

/// Parses the `Range` header. A request with several ranges, or with a malformed one, gets the whole file. So does one
/// whose `If-Range` differs from the file's entity `tag`.
fn requested_range(headers: &HeaderMap, tag: &str, size: u64) -> RequestedRange {
    let asked = header_text(headers, RANGE)
        .filter(|_| header_text(headers, IF_RANGE).is_none_or(|known| known == tag));
    match asked.map(|asked| parse_range_header(asked)?.validate(size)) {
        Some(Ok(ranges)) if ranges.len() == 1 => {
            RequestedRange::Part(*ranges[0].start()..ranges[0].end() + 1)
        }
        Some(Err(RangeUnsatisfiableError::Unsatisfiable)) => RequestedRange::Unsatisfiable,
        _ => RequestedRange::Whole,
    }
}
