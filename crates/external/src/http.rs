//! One HTTP request on an open connection.

use std::{error::Error, pin::pin, time::UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    HeaderMap, Request, Response,
    client::conn::http1::handshake,
    header::{HOST, HeaderValue, RETRY_AFTER, USER_AGENT},
};
use hyper_util::rt::TokioIo;

use crate::{connector::Connection, early_response::EarlyResponseStream};

pub(crate) const AGENT: &str = concat!("esker/", env!("CARGO_PKG_VERSION"));

type SendError = Box<dyn Error + Send + Sync>;

/// Sends a request whose URL is absolute and has no login, and follows no redirect. A response body longer than
/// `body_limit` is an error. If `body_limit` is `None`, the response body is not read at all.
pub async fn send(
    connection: Connection,
    request: Request<Vec<u8>>,
    body_limit: Option<usize>,
) -> Result<Response<Bytes>, SendError> {
    let request = addressed(request.map(|body| Full::new(Bytes::from(body))))?;
    let (mut sender, driver) = handshake(TokioIo::new(EarlyResponseStream(connection.stream))).await?;
    let mut response = pin!(async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = match body_limit {
            Some(limit) => Limited::new(body, limit).collect().await?.to_bytes(),
            None => Bytes::new(),
        };
        Ok(Response::from_parts(head, body))
    });

    // `driver` performs the connection's I/O, so it must be polled too. If it ends first, `response` still yields
    // what has arrived, or the error.
    tokio::select! {
        response = &mut response => response,
        _ = driver => response.await,
    }
}

/// Moves the host from the URL into its header.
fn addressed<B>(request: Request<B>) -> Result<Request<B>, SendError> {
    let (mut head, body) = request.into_parts();
    let host = head.uri.authority().ok_or("the URL has no host")?;
    head.headers.insert(HOST, host.as_str().parse()?);
    head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
    // Unlike `path_and_query`, `path` gives `/` for a URL such as `http://host?query`.
    head.uri = match head.uri.query() {
        Some(query) => format!("{}?{query}", head.uri.path()).parse()?,
        None => head.uri.path().parse()?,
    };
    Ok(Request::from_parts(head, body))
}

/// Returns the seconds that a `Retry-After` header asks to wait, up to `most`. The header holds a number or a date,
/// which is compared with `now`, in unix seconds. Returns `None` if it is missing, invalid or asks for no wait.
pub fn retry_after(headers: &HeaderMap, now: i64, most: i64) -> Option<i64> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until_date = || {
        let date = httpdate::parse_http_date(text)
            .ok()?
            .duration_since(UNIX_EPOCH)
            .ok()?;
        Some(date.as_secs().saturating_sub(now.unsigned_abs()))
    };
    let seconds = text.parse().ok().or_else(until_date)?;
    Some(seconds.min(most.cast_unsigned()).cast_signed()).filter(|seconds| *seconds > 0)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, join};

    use super::*;

    #[tokio::test]
    async fn relay_112_retry_after_is_read_even_if_writing_the_request_fails() {
        let (reader, mut responses) = duplex(1024);
        let (writer, mut requests) = duplex(1);
        let connection = Connection {
            stream: Box::new(join(reader, writer)),
            local_address: Ipv4Addr::LOCALHOST.into(),
        };
        let request = Request::post("http://localhost/").body(vec![0; 100]).unwrap();
        let server = async {
            requests.read_u8().await.unwrap();
            drop(requests);
            // The client is polled first, so its write fails before the answer arrives.
            tokio::task::yield_now().await;
            let answer = b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 7\r\n\r\n";
            responses.write_all(answer).await
        };
        let (response, answered) = tokio::join!(biased; send(connection, request, None), server);
        assert_eq!(retry_after(response.unwrap().headers(), 0, 60), Some(7));
        answered.unwrap();
    }
}
