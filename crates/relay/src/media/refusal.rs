//! The answer to a request about files that fails.

use std::{borrow::Cow, io};

use axum::response::Response;
use esker_events_turn::TurnError;
use hyper::{
    StatusCode,
    header::{CACHE_CONTROL, HeaderValue, WWW_AUTHENTICATE},
};

use crate::http::response::plain;

/// A status, and the reason for the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal(pub(super) StatusCode, pub(super) Cow<'static, str>);

impl Refusal {
    pub(super) const NOT_FOUND: Self = Self(StatusCode::NOT_FOUND, Cow::Borrowed("there is no such file"));
    pub(super) const NO_ROOM: Self = Self(
        StatusCode::INSUFFICIENT_STORAGE,
        Cow::Borrowed("this relay has no room for more files"),
    );

    pub(super) fn new(status: StatusCode, reason: impl Into<Cow<'static, str>>) -> Self {
        Self(status, reason.into())
    }

    pub(super) fn of_storage(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NO_ROOM,
            _ => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the relay cannot reach its files; try again later",
            ),
        }
    }

    /// Some clients show the header, and others the body.
    pub(super) fn into_response(self) -> Response {
        let Self(status, reason) = self;
        let printable = reason.replace(|letter: char| !letter.is_ascii_graphic(), " ");
        let mut response = plain(status, format!("{reason}\n"));
        let headers = response.headers_mut();
        headers.insert("x-reason", printable.parse().expect("it is printable"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Nostr"));
        }
        response
    }
}

impl From<TurnError> for Refusal {
    fn from(error: TurnError) -> Self {
        tracing::warn!(
            error = esker_coord_api::with_sources(&error),
            "the store failed in a request about a file"
        );
        match error {
            TurnError::Events(esker_events_api::Error::DiskFull) => Self::NO_ROOM,
            _ => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the relay's store has failed; try again later",
            ),
        }
    }
}

impl From<esker_events_api::Error> for Refusal {
    fn from(error: esker_events_api::Error) -> Self {
        TurnError::from(error).into()
    }
}
