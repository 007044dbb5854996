//! Reading a file (RELAY-144, 145).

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
    ByLink, Media, Reason, Refusal, cache,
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

/// A ban must reach shared caches within a day.
const PUBLIC: &str = "public, max-age=86400, immutable";
const PRIVATE: &str = "private, max-age=86400, immutable";

/// True if an operator has banned this hash. It is banned like the id of an event.
pub(super) fn is_blocked(settings: &Settings, hash: &str) -> bool {
    EventId::from_hex(hash).is_some_and(|id| settings.stored.case_of(Target::Event(id)).is_some())
}

/// True if the file is banned, or all of its owners are.
pub(super) fn is_hidden(settings: &Settings, hash: &str, file: &File) -> bool {
    let is_banned =
        |owner: &String| PublicKey::from_hex(owner).is_none_or(|key| settings.ban_of(&key).is_some());
    is_blocked(settings, hash) || file.owners.keys().all(is_banned)
}

impl Media {
    /// A stranger gets the same answer whether or not a file exists that they may not read.
    pub(super) async fn download(
        self: &Arc<Self>,
        node: &Node,
        request: &Parts,
        hash: &str,
    ) -> Result<Response, Refusal> {
        let file = catalog::file(node, hash).await?;
        let settings = node.snapshot();
        settings
            .check_readable(&[])
            .map_err(|reason| Refusal::new(Reason::Unavailable, reason))?;
        let file = file.filter(|file| !is_hidden(&settings, hash, file));
        let is_public = settings.may_read(&[], &[]).is_ok();
        let is_by_link = match self.options.by_link {
            ByLink::All => true,
            ByLink::Encrypted => file.as_ref().is_some_and(|file| file.is_encrypted),
            ByLink::None => false,
        };
        if !is_public && !is_by_link {
            let token = Token::of(node, request, &["get"])?;
            token.check_reads(hash)?;
            settings
                .may_read(&[token.key], &[])
                .map_err(|reason| Refusal::new(Reason::NotAllowed, reason.to_string()))?;
        }
        drop(settings);
        self.send(
            request,
            hash,
            &file.ok_or(Refusal::NOT_FOUND)?,
            if is_public { PUBLIC } else { PRIVATE },
        )
        .await
    }

    /// Answers somebody who may read the file.
    pub(super) async fn send(
        self: &Arc<Self>,
        request: &Parts,
        hash: &str,
        file: &File,
        caching: &str,
    ) -> Result<Response, Refusal> {
        let tag = format!("\"{hash}\"");
        let mut response = Response::builder()
            .extension(KeepAlive)
            .header(ETAG, &tag)
            .header(CACHE_CONTROL, caching)
            .header(ACCEPT_RANGES, "bytes")
            .header(X_CONTENT_TYPE_OPTIONS, "nosniff");
        if !file.is_inline {
            let name = format!(
                "attachment; filename=\"{hash}.{}\"",
                types::extension(&file.media_type)
            );
            response = response
                .header(CONTENT_DISPOSITION, name)
                .header(CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'");
        }
        let is_known =
            text(&request.headers, IF_NONE_MATCH).is_some_and(|known| known == "*" || known.contains(&tag));
        let range = match wanted(&request.headers, &tag, file.size) {
            _ if is_known => {
                response = response.status(StatusCode::NOT_MODIFIED);
                None
            }
            Wanted::Whole => Some(0..file.size),
            Wanted::Part(range) => {
                let part = format!("bytes {}-{}/{}", range.start, range.end - 1, file.size);
                response = response
                    .status(StatusCode::PARTIAL_CONTENT)
                    .header(CONTENT_RANGE, part);
                Some(range)
            }
            Wanted::Nothing => {
                let mut refusal =
                    Refusal::new(Reason::Range, "the range is outside the file").into_response();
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
            .map_err(|error| self.failed("describe", &std::io::Error::other(error)))
    }

    /// Each chunk that the client takes gives it time for the next. Waiting for the storage does not use up that time.
    async fn body(
        self: &Arc<Self>,
        request: &Parts,
        hash: &str,
        file: &File,
        range: Range<u64>,
    ) -> Result<Body, Refusal> {
        let peer = peer_of(request).clone();
        peer.progress.suspend();
        let opened = cache::read(&self.storage, file, range).await;
        peer.progress.note();
        let mut chunks = opened.map_err(|error| self.failed_to_read(hash, &error))?;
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

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

#[derive(Debug, PartialEq)]
enum Wanted {
    Whole,
    Part(Range<u64>),
    Nothing,
}

/// Several ranges, and any that cannot be read, mean the whole file.
fn wanted(headers: &HeaderMap, tag: &str, size: u64) -> Wanted {
    let asked = text(headers, RANGE).filter(|_| text(headers, IF_RANGE).is_none_or(|known| known == tag));
    match asked.map(|asked| parse_range_header(asked)?.validate(size)) {
        Some(Ok(ranges)) if ranges.len() == 1 => Wanted::Part(*ranges[0].start()..ranges[0].end() + 1),
        Some(Err(RangeUnsatisfiableError::Unsatisfiable)) => Wanted::Nothing,
        _ => Wanted::Whole,
    }
}
