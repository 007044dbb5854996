//! An upload request, and the checks that need only its headers (RELAY-142).

use esker_nostr::PublicKey;
use hyper::http::request::Parts;

use super::{
    FileRefusal, RefusalReason,
    download::is_blocked,
    routes::parse_hash,
    token::{Token, invalid},
};
use crate::{node::Node, settings::Settings};

/// The path to which a file is uploaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    /// `/upload` stores any file unchanged (BUD-02).
    Upload,
    /// `/media` stores a picture without its metadata (BUD-05).
    Media,
}

impl Endpoint {
    /// Checks the request's token, which must allow the action of this path.
    pub(super) fn token(self, node: &Node, request: &Parts) -> Result<Token, FileRefusal> {
        match self {
            Self::Upload => Token::of(node, request, &["upload"]),
            // The client Primal signs one `upload` token for both paths.
            Self::Media => Token::of(node, request, &["media", "upload"]),
        }
    }
}

/// What is known so far about a file that a client wants to store.
pub(super) struct UploadRequest {
    pub(super) endpoint: Endpoint,
    pub(super) owner: PublicKey,
    /// The size in bytes. Without a declared length, it starts at 0 and grows with the body.
    pub(super) size: u64,
    /// True if the headers give the exact size in advance.
    pub(super) has_length: bool,
    /// The expected SHA-256, from `X-SHA-256` or the token's only `x` tag. `None` if the token names several files and
    /// no header picks one.
    pub(super) hash: Option<String>,
}

impl UploadRequest {
    /// Reads the headers, and checks that the token and its key allow the upload.
    ///
    /// `length_header` names the header with the file's size, which differs between `PUT` and `HEAD`.
    pub(super) fn from_request(
        node: &Node,
        endpoint: Endpoint,
        token: &Token,
        request: &Parts,
        length_header: &str,
    ) -> Result<Self, FileRefusal> {
        let malformed = |text| FileRefusal::new(RefusalReason::Malformed, text);
        let hash = match (header(request, "x-sha-256"), token.hashes.as_slice()) {
            (Some(text), _) => {
                Some(parse_hash(text).ok_or_else(|| malformed("`X-SHA-256` must be 64 hexadecimal digits"))?)
            }
            (None, [only]) => Some(only.clone()),
            (None, _) => None,
        };
        check_rights(&node.settings(), &token.key, hash.as_deref())?;

        let size = header(request, length_header)
            .map_or(Ok(0), str::parse::<u64>)
            .map_err(|_| malformed("the length must be a whole number"))?;
        match &hash {
            Some(hash) => token.check_names(hash)?,
            None if token.hashes.is_empty() => {
                return Err(invalid("the token needs an `x` tag with the SHA-256 of the file"));
            }
            None => {}
        }

        Ok(Self {
            endpoint,
            owner: token.key,
            size,
            has_length: header(request, length_header).is_some()
                && header(request, "transfer-encoding").is_none(),
            hash,
        })
    }
}

/// Returns a header's value, or `?` if it is not text, so that such a header fails instead of counting as absent.
pub(super) fn header<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    Some(request.headers.get(name)?.to_str().unwrap_or("?"))
}

/// Checks that a key may upload, and that the file is not banned.
///
/// It also fails while a record of the relay's settings is unreadable, because that record may have revoked access.
pub(super) fn check_rights(
    settings: &Settings,
    key: &PublicKey,
    hash: Option<&str>,
) -> Result<(), FileRefusal> {
    settings
        .check_readable(&[*key])
        .map_err(|text| FileRefusal::new(RefusalReason::Unavailable, text))?;
    if !settings.is_allowed_author(key) {
        return Err(FileRefusal::new(
            RefusalReason::NotAllowed,
            "this relay takes files only from its members",
        ));
    }
    if hash.is_some_and(|hash| is_blocked(settings, hash)) {
        return Err(FileRefusal::new(
            RefusalReason::BannedFile,
            "this relay does not accept this file",
        ));
    }
    Ok(())
}
