//! The HTTP and WebSocket requests with which `esker doctor` tests a running relay. They follow no redirect, so they
//! reach only the server that they are for.

use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, anyhow, bail};
use esker_external::{ConnectError, Connection, Connector, send};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::{Request, StatusCode};
use serde_json::Value;

use crate::public_url::PublicUrl;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes of a response's body that are read.
const BODY_BYTES: usize = 4 << 20;

/// A server to which `doctor` sends requests.
pub(super) struct Server {
    pub(super) url: PublicUrl,
    /// The address to connect to without TLS, instead of the URL's.
    pub(super) address: Option<SocketAddr>,
    pub(super) connector: Connector,
}

/// The response to an HTTP request.
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    /// The server's time.
    pub(super) date: Option<SystemTime>,
    pub(super) body: String,
    pub(super) client_address: IpAddr,
}

impl HttpResponse {
    /// The body of a successful response as JSON, or else null.
    pub(super) fn json(&self) -> Value {
        let body = serde_json::from_str(&self.body).ok();
        body.filter(|_| self.status.is_success()).unwrap_or_default()
    }

    /// The body, if it is an information document.
    pub(super) fn document(&self) -> Option<Value> {
        Some(self.json()).filter(|document| document["supported_nips"].is_array())
    }
}

impl Server {
    /// Asks for the information document (NIP-11).
    pub(super) async fn document(&self) -> anyhow::Result<HttpResponse> {
        let path = Some(self.url.path.as_str()).filter(|path| !path.is_empty());
        self.request(|_| path.unwrap_or("/").to_owned(), "application/nostr+json")
            .await
    }

    /// Asks the relay whether it knows the request's `Host`, and whether it sees this client's address.
    pub(super) async fn proxy_check(&self) -> anyhow::Result<HttpResponse> {
        self.request(|client_address| format!("/proxyz?from={client_address}"), "*/*")
            .await
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<HttpResponse> {
        self.request(|_| path.to_owned(), "*/*").await
    }

    /// Opens a WebSocket, sends a request that matches nothing, and waits for the relay's first message.
    pub(super) async fn websocket(&self) -> anyhow::Result<()> {
        with_timeout(async {
            let stream = self.connect().await?.stream;
            let opening = Box::pin(tokio_tungstenite::client_async(self.url.to_string(), stream));
            let (mut socket, _) = opening.await.map_err(|error| anyhow!("{error}"))?;

            // With `policy.auth_on_demand`, the relay is silent until it gets a request.
            socket.send(r#"["REQ","doctor",{"ids":[]}]"#.into()).await?;
            let first = socket.next().await.context("the connection was closed")??;
            let message: Value = serde_json::from_str(first.to_text()?).unwrap_or_default();
            if !matches!(message[0].as_str(), Some("AUTH" | "EOSE" | "CLOSED")) {
                bail!("the first message is neither a challenge nor the answer to a request");
            }
            Ok(socket.close(None).await?)
        })
        .await
    }

    /// Sends a GET request. `path` builds the path from this end's IP address, which is known only after connecting.
    async fn request(
        &self,
        path: impl FnOnce(IpAddr) -> String,
        accept: &str,
    ) -> anyhow::Result<HttpResponse> {
        with_timeout(async {
            let connection = self.connect().await?;
            let client_address = connection.local_address;
            // This URL only supplies the `Host` header and the path. The connection has already decided on TLS.
            let url = format!("http://{}{}", self.url.authority(), path(client_address));
            let request = Request::get(url).header("accept", accept).body(Vec::new())?;

            let response = send(connection, request, Some(BODY_BYTES)).await;
            let (head, body) = response.map_err(|error| anyhow!(error))?.into_parts();

            let date = head.headers.get("date").and_then(|date| date.to_str().ok());
            Ok(HttpResponse {
                status: head.status,
                date: date.and_then(|date| httpdate::parse_http_date(date).ok()),
                body: String::from_utf8_lossy(&body).into_owned(),
                client_address,
            })
        })
        .await
    }

    /// True if the connection goes through `outbound.proxy`.
    pub(super) fn uses_outbound_proxy(&self) -> bool {
        self.connector.is_proxied(&self.url.to_string())
    }

    async fn connect(&self) -> Result<Connection, ConnectError> {
        let url = match self.address {
            Some(address) => format!("http://{address}"),
            None => self.url.to_string(),
        };
        self.connector.connect(&url).await
    }
}

pub(super) async fn with_timeout<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let ended = tokio::time::timeout(REQUEST_TIMEOUT, work).await;
    ended.map_err(|_| anyhow!("no answer within {} s", REQUEST_TIMEOUT.as_secs()))?
}
