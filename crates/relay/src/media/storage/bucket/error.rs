//! The errors of S3: which are retried, and what the operator can do about the others (RELAY-187).

use std::{io, time::Duration};

use esker_external::{HttpError, ResponseBody, is_transient, requested_pause};
use hyper::{Response, StatusCode};

/// The most bytes that are read of an error's XML body.
const MAX_BODY_SIZE: usize = 16 << 10;
const MAX_CODE_LENGTH: usize = 60;

/// A failed request to a bucket.
#[derive(Debug, thiserror::Error)]
pub(super) enum S3Error {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("the server answers {}", describe(*.status, .code))]
    Refused {
        status: StatusCode,
        /// Such as `NoSuchKey`. It is empty for `HEAD`, and in the responses of gateways.
        code: String,
        retry_after: Option<Duration>,
    },
    /// The connection failed before the code arrived, so the meaning of the status is unknown.
    #[error("the server answers {0}, and then {1}")]
    Incomplete(StatusCode, HttpError),
}

impl S3Error {
    /// Reads a refusal. Only its code is kept, because the rest may quote the signed request.
    pub(super) async fn read(response: Response<ResponseBody>) -> Self {
        let (head, body) = response.into_parts();
        let body = match body.read_all(MAX_BODY_SIZE).await {
            Err(error) if error.is_transient() => return Self::Incomplete(head.status, error),
            body => body.unwrap_or_default(),
        };
        let xml = String::from_utf8_lossy(&body);
        let rest = xml.split_once("<Code>").unwrap_or_default().1;
        Self::Refused {
            status: head.status,
            code: rest
                .chars()
                .take_while(char::is_ascii_alphanumeric)
                .take(MAX_CODE_LENGTH)
                .collect(),
            retry_after: requested_pause(&head.headers),
        }
    }

    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Http(error) | Self::Incomplete(_, error) => error.is_transient(),
            // S3 sends these codes with the statuses 400 and 409.
            Self::Refused { status, code, .. } => {
                is_transient(*status)
                    || matches!(
                        code.as_str(),
                        "RequestTimeout" | "IncompleteBody" | "OperationAborted"
                    )
            }
        }
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            Self::Http(_) | Self::Incomplete(..) => None,
        }
    }

    pub(super) fn kind(&self) -> io::ErrorKind {
        let Self::Refused { status, code, .. } = self else {
            return io::ErrorKind::Other;
        };
        match (status.as_u16(), code.as_str()) {
            (404, code) if code != "NoSuchBucket" => io::ErrorKind::NotFound,
            (403, "AccessDenied") => io::ErrorKind::PermissionDenied,
            (413 | 507, _) | (_, "EntityTooLarge" | "QuotaExceeded") => io::ErrorKind::QuotaExceeded,
            _ => io::ErrorKind::Other,
        }
    }
}

impl From<S3Error> for io::Error {
    fn from(error: S3Error) -> Self {
        Self::new(error.kind(), error)
    }
}

/// Describes the server's answer, with advice if the cause is a known one.
fn describe(status: StatusCode, code: &str) -> String {
    let answer = format!("{status} {code}").trim_end().to_owned();
    let advice = match (status.as_u16(), code) {
        // The signature covers the host, so a redirect cannot be followed.
        (300..=399, _) | (_, "AuthorizationQueryParametersError") => {
            "`media.s3_url` and `media.s3_region` must name the bucket's own region"
        }
        (_, "NoSuchBucket") => "create the bucket, or correct `media.s3_url`",
        (_, "InvalidAccessKeyId") => "check `media.s3_key_id`",
        (_, "SignatureDoesNotMatch") => "check `media.s3_secret`",
        (_, "RequestTimeTooSkewed") => "correct this machine's clock",
        (_, "InvalidObjectState") => "the object is archived, so restore it in the bucket",
        (_, "AccessDenied") => {
            "the key needs s3:PutObject, s3:GetObject and s3:DeleteObject, and the clock must be right. Without \
             s3:ListBucket, a missing file gets this answer too"
        }
        (413, _) | (_, "EntityTooLarge") => "lower `media.file_bytes`",
        (401 | 403, _) => "check `media.s3_key_id`, `media.s3_secret` and the key's rights",
        (416, _) => "the object is shorter than the file",
        _ => return answer,
    };
    format!("{answer}; {advice}")
}
