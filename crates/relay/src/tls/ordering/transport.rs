//! Sends instant-acme's requests through the pooled HTTP client.
//!
//! Each request is sent once, because its nonce is valid only once (RFC 8555, section 6.5). The caller retries
//! by resuming the order.
//!
//! Every error is returned as an [`OrderFailure`] inside instant-acme's `Error::Other`, from which the caller takes it
//! out again.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use esker_db_api::{BoxFuture, Clock};
use esker_external::{ConnectError, HttpClient, HttpError, is_transient};
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, header::DATE};
use instant_acme::{BodyWrapper, BytesResponse, Error, Problem};
use tokio::time::timeout;

use crate::{
    http::response::retry_after,
    tls::failure::{FailureCause, OrderFailure},
};

/// The time limit of a whole request, so that a response which keeps arriving too slowly ends too.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
const RESPONSE_MAX_BYTES: usize = 1 << 20;

pub(super) struct Transport(pub(super) HttpClient);

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let is_post = head.method == Method::POST;
            let Ok(body) = body.collect().await;
            let sending = client.fetch_once(Request::from_parts(head, body.to_bytes()), RESPONSE_MAX_BYTES);
            let sent = timeout(REQUEST_TIMEOUT, sending).await;

            let mut failure = match sent.unwrap_or(Err(HttpError::Stalled)) {
                Ok(response) => match status_failure(&response) {
                    Some(failure) => failure,
                    None => return Ok(BytesResponse::from(response.map(Full::new))),
                },
                Err(error) => network_failure(&error),
            };
            // Only a `POST` can have changed anything at the authority.
            failure.is_outcome_unknown &= is_post;
            Err(Error::Other(Box::new(failure)))
        })
    }
}

fn network_failure(error: &HttpError) -> OrderFailure {
    let cause = match error {
        HttpError::Connect(ConnectError::Tls(_)) => FailureCause::AuthorityHandshake,
        _ => FailureCause::AuthorityUnreachable,
    };
    OrderFailure {
        is_outcome_unknown: !matches!(error, HttpError::Connect(_)),
        ..OrderFailure::new(cause, format!("cannot reach the authority: {error}"))
    }
}

/// Turns an error status into a failure, because instant-acme's own errors lack the status and the headers.
/// Returns `None` for a success, and for a bad nonce, which instant-acme replaces itself.
fn status_failure(response: &Response<Bytes>) -> Option<OrderFailure> {
    let status = response.status();
    if status.is_success() {
        return None;
    }

    let problem = serde_json::from_slice::<Problem>(response.body()).ok();
    let mut failure = match problem.filter(|problem| problem.r#type.is_some()) {
        Some(problem) if problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:badNonce") => {
            return None;
        }
        Some(problem) => OrderFailure::of_request(&problem),
        None => OrderFailure::new(FailureCause::Other, format!("the authority answers {status}")),
    };

    failure.cause = match status {
        StatusCode::TOO_MANY_REQUESTS => FailureCause::RateLimited,
        StatusCode::NOT_FOUND | StatusCode::GONE if failure.cause == FailureCause::Other => {
            FailureCause::NotFound
        }
        _ if is_transient(status) || status.is_server_error() => FailureCause::AuthorityUnavailable,
        _ => failure.cause,
    };

    let now = authority_time(response.headers()).unwrap_or_else(|| Clock::system().now());
    // The last argument is the upper bound of the result. The caller applies a lower one.
    let seconds = retry_after(response.headers(), now, i32::MAX.into());
    failure.retry_after = seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs()));
    // A 503 says that the request was not handled. After any other server error, it may have been.
    failure.is_outcome_unknown = status.is_server_error() && status != StatusCode::SERVICE_UNAVAILABLE;
    Some(failure)
}

/// Returns the response's `Date` in Unix seconds. A date in `Retry-After` is measured against this time, since
/// the relay's clock may be wrong.
fn authority_time(headers: &HeaderMap) -> Option<i64> {
    let date = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    i64::try_from(date.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_192_a_status_gives_the_cause_and_retry_after_uses_the_authoritys_clock() {
        for (status, body, expected) in [
            (201, "{}", None),
            (400, r#"{"type":"urn:ietf:params:acme:error:badNonce"}"#, None),
            (
                403,
                r#"{"type":"urn:ietf:params:acme:error:rateLimited"}"#,
                Some(FailureCause::RateLimited),
            ),
            (403, "<html>", Some(FailureCause::Other)),
            (404, "", Some(FailureCause::NotFound)),
            (429, "", Some(FailureCause::RateLimited)),
            (503, "{}", Some(FailureCause::AuthorityUnavailable)),
        ] {
            let response = Response::builder()
                .status(StatusCode::from_u16(status).unwrap())
                .header("date", "Sat, 01 Jan 2000 00:00:00 GMT")
                .header("retry-after", "Sat, 01 Jan 2000 00:01:30 GMT")
                .body(Bytes::from(body))
                .unwrap();
            assert_eq!(
                status_failure(&response).map(|failure| (failure.cause, failure.retry_after)),
                expected.map(|cause| (cause, Some(Duration::from_secs(90)))),
                "{status} {body}"
            );
        }
    }
}
