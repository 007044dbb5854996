//! One HTTP request on an open connection.

use std::{error::Error, pin::pin};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Request, Response,
    body::{Body, Incoming},
    client::conn::http1::handshake,
    header::{HOST, HeaderValue, USER_AGENT},
};
use hyper_util::rt::TokioIo;

use crate::connector::Connection;

const AGENT: &str = concat!("esker/", env!("CARGO_PKG_VERSION"));

type Failure = Box<dyn Error + Send + Sync>;

/// Sends a request whose URL is absolute and has no login. Follows no redirect.
///
/// A body longer than `body_limit` is an error. Without a limit, the body is not read at all.
pub async fn send(
    connection: Connection,
    request: Request<Vec<u8>>,
    body_limit: Option<usize>,
) -> Result<Response<Bytes>, Failure> {
    let request = addressed(request.map(|body| Full::new(Bytes::from(body))))?;
    let (mut sender, driver) = handshake(TokioIo::new(connection.stream)).await?;
    let mut response = pin!(async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = match body_limit {
            Some(limit) => Limited::new(body, limit).collect().await?.to_bytes(),
            None => Bytes::new(),
        };
        Ok(Response::from_parts(head, body))
    });
    tokio::select! {
        response = &mut response => response,
        _ = driver => response.await,
    }
}

/// Like [`send`], for bodies that are streamed. The connection ends with the answer's body, or when the future is dropped.
pub async fn exchange<B>(connection: Connection, request: Request<B>) -> Result<Response<Incoming>, Failure>
where
    B: Body<Data: Send, Error: Into<Failure>> + Send + 'static,
{
    let (mut sender, driver) = handshake(TokioIo::new(connection.stream)).await?;
    tokio::spawn(driver);
    Ok(sender.send_request(addressed(request)?).await?)
}

/// Moves the host from the URL into its header.
fn addressed<B>(request: Request<B>) -> Result<Request<B>, Failure> {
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
