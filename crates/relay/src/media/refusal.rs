//! The answer to a request about files that fails, and the count of such answers (RELAY-180).

use std::{borrow::Cow, collections::BTreeMap, io};

use axum::response::Response;
use esker_events::TurnError;
use esker_nostr::{PublicKey, nip19::npub};
use esker_support::prometheus::MetricFamily;
use hyper::{
    StatusCode,
    header::{CACHE_CONTROL, HeaderValue, WWW_AUTHENTICATE},
    http::request::Parts,
};
use parking_lot::Mutex;
use tokio::task::JoinError;

use super::routes::peer_of;
use crate::http::response::plain;

/// Why a request is refused. `docs/reference/metrics.md` describes each reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefusalReason {
    BannedFile,
    DamagedPicture,
    FileSize,
    Format,
    Hash,
    Incomplete,
    Malformed,
    Method,
    NoSpace,
    NotAllowed,
    NotFound,
    Quota,
    Range,
    Rate,
    Storage,
    Timeout,
    Token,
    Unavailable,
}

impl RefusalReason {
    /// Returns the HTTP status, and the reason's label in the metrics and the log.
    fn status_and_label(self) -> (StatusCode, &'static str) {
        match self {
            Self::BannedFile => (StatusCode::FORBIDDEN, "banned_file"),
            Self::DamagedPicture => (StatusCode::UNPROCESSABLE_ENTITY, "damaged_picture"),
            Self::FileSize => (StatusCode::PAYLOAD_TOO_LARGE, "file_size"),
            Self::Format => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "format"),
            Self::Hash => (StatusCode::CONFLICT, "hash"),
            Self::Incomplete => (StatusCode::BAD_REQUEST, "incomplete"),
            Self::Malformed => (StatusCode::BAD_REQUEST, "malformed"),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, "method"),
            Self::NoSpace => (StatusCode::INSUFFICIENT_STORAGE, "no_room"),
            Self::NotAllowed => (StatusCode::FORBIDDEN, "not_allowed"),
            Self::NotFound => (StatusCode::NOT_FOUND, "not_found"),
            Self::Quota => (StatusCode::PAYLOAD_TOO_LARGE, "quota"),
            Self::Range => (StatusCode::RANGE_NOT_SATISFIABLE, "range"),
            Self::Rate => (StatusCode::TOO_MANY_REQUESTS, "rate"),
            Self::Storage => (StatusCode::SERVICE_UNAVAILABLE, "storage"),
            Self::Timeout => (StatusCode::REQUEST_TIMEOUT, "timeout"),
            Self::Token => (StatusCode::UNAUTHORIZED, "token"),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        }
    }
}

/// A refused request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileRefusal {
    reason: RefusalReason,
    /// The explanation for the client.
    text: Cow<'static, str>,
    /// The author whose quota is full, if that is the reason.
    author: Option<PublicKey>,
}

impl FileRefusal {
    pub(super) const NOT_FOUND: Self = Self::constant(RefusalReason::NotFound, "there is no such file");
    pub(super) const NO_SPACE: Self =
        Self::constant(RefusalReason::NoSpace, "this relay has no room for more files");
    pub(super) const EXPIRED: Self = Self::constant(
        RefusalReason::Timeout,
        "the upload was interrupted or has taken more than an hour, or its author has asked to vanish",
    );

    const fn constant(reason: RefusalReason, text: &'static str) -> Self {
        Self {
            reason,
            text: Cow::Borrowed(text),
            author: None,
        }
    }

    pub(super) fn new(reason: RefusalReason, text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            reason,
            text: text.into(),
            author: None,
        }
    }

    pub(super) fn of_quota(author: PublicKey, text: String) -> Self {
        Self {
            reason: RefusalReason::Quota,
            text: text.into(),
            author: Some(author),
        }
    }

    /// The refusal for an error of the folder or bucket that stores the files. It does not reveal the cause, unless
    /// space has run out.
    pub(super) fn of_storage(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NO_SPACE,
            _ => Self::new(
                RefusalReason::Storage,
                "the relay cannot reach its files; try again later",
            ),
        }
    }

    /// Builds the response. It has the explanation twice, because some clients show the header `X-Reason`, and others the body.
    pub(super) fn into_response(self) -> Response {
        let Self { reason, text, .. } = &self;
        let (status, _) = reason.status_and_label();
        let printable = text.replace(|letter: char| !letter.is_ascii_graphic(), " ");

        let mut response = plain(status, format!("{text}\n"));
        let headers = response.headers_mut();
        headers.insert("x-reason", printable.parse().expect("it is printable"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Nostr"));
        }

        // `RefusalCounts::record` finds the refusal among the extensions.
        response.extensions_mut().insert(self);
        response
    }
}

/// The number of refused requests, by the label of their reason.
#[derive(Default)]
pub(super) struct RefusalCounts(Mutex<BTreeMap<&'static str, u64>>);

impl RefusalCounts {
    /// Counts and logs a response if it is a refusal. The log omits the path, because a file's hash can give access to it.
    pub(super) fn record(&self, request: &Parts, response: &Response) {
        let Some(FileRefusal { reason, text, author }) = response.extensions().get::<FileRefusal>() else {
            return;
        };

        let (status, label) = reason.status_and_label();
        *self.0.lock().entry(label).or_default() += 1;
        tracing::debug!(
            client = %peer_of(request).client.address(),
            method = %request.method,
            status = status.as_u16(),
            reason = label,
            author = author.map(npub).as_deref(),
            ?text,
            "refused a request about a file"
        );
    }

    pub(super) fn write_metrics(&self, text: &mut String) {
        let mut family =
            MetricFamily::new(text, "esker_media_refused_total", "Refused requests about files.");
        for (&label, count) in &*self.0.lock() {
            family.sample(&[("reason", label)], count);
        }
    }
}

impl From<JoinError> for FileRefusal {
    fn from(error: JoinError) -> Self {
        if error.is_panic() {
            tracing::error!(%error, "an upload failed");
        }
        Self::new(
            RefusalReason::Unavailable,
            "the relay could not process the upload; try again later",
        )
    }
}

impl From<TurnError> for FileRefusal {
    fn from(error: TurnError) -> Self {
        tracing::warn!(
            error = esker_coord_runtime::with_sources(&error),
            "the store failed in a request about a file"
        );
        match error {
            TurnError::Events(esker_events_api::Error::DiskFull) => Self::NO_SPACE,
            _ => Self::new(RefusalReason::Unavailable, crate::reason::STORE_FAILED),
        }
    }
}

impl From<esker_events_api::Error> for FileRefusal {
    fn from(error: esker_events_api::Error) -> Self {
        TurnError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Error;

    use super::FileRefusal;
    use crate::reason::STORE_FAILED;

    #[test]
    fn relay_212_a_request_about_a_file_learns_only_that_the_store_has_failed_or_is_full() {
        let failed = FileRefusal::from(Error::Engine("db1:5432 is down".into()));
        assert_eq!(failed.text, STORE_FAILED);
        assert_eq!(FileRefusal::from(Error::DiskFull), FileRefusal::NO_SPACE);
    }
}
