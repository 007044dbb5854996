//! A small HTTP and WebSocket client. It follows no redirect and uses no proxy, so it contacts only the server that it is given.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, anyhow, bail};
use axum::body::Body;
use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Request, StatusCode, client::conn::http1::handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use crate::public_url::PublicUrl;

const TIME_LIMIT: Duration = Duration::from_secs(10);
const BODY_BYTES: usize = 4 << 20;

/// A server that is asked for a URL.
pub(super) struct Server {
    pub(super) url: PublicUrl,
    /// The address to connect to without TLS, instead of the URL's.
    pub(super) address: Option<SocketAddr>,
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    /// The server's time.
    pub(super) date: Option<SystemTime>,
    pub(super) body: String,
    /// The address of this end of the connection.
    pub(super) from: IpAddr,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Answer {
    /// The body of a successful answer as JSON, or else null.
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
    pub(super) async fn document(&self) -> anyhow::Result<Answer> {
        let path = Some(self.url.path.as_str()).filter(|path| !path.is_empty());
        self.request(|_| path.unwrap_or("/").to_owned(), "application/nostr+json")
            .await
    }

    /// Asks the relay what it sees of a request.
    pub(super) async fn proxy_check(&self) -> anyhow::Result<Answer> {
        self.request(|from| format!("/proxyz?from={from}"), "*/*").await
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Answer> {
        self.request(|_| path.to_owned(), "*/*").await
    }

    /// Opens a WebSocket, and waits for the relay's first message.
    pub(super) async fn websocket(&self) -> anyhow::Result<()> {
        in_time(async {
            let (stream, _) = self.connect().await?;
            let opening = Box::pin(tokio_tungstenite::client_async(self.url.to_string(), stream));
            let (mut socket, _) = opening.await.map_err(|error| anyhow!("{error}"))?;
            let first = socket.next().await.context("the connection was closed")??;
            if !first.to_text()?.starts_with("[\"AUTH\"") {
                bail!("the first message is not the relay's challenge");
            }
            Ok(socket.close(None).await?)
        })
        .await
    }

    async fn request(&self, path: impl FnOnce(IpAddr) -> String, accept: &str) -> anyhow::Result<Answer> {
        in_time(async {
            let (stream, from) = self.connect().await?;
            let request = Request::get(path(from))
                .header("host", self.url.authority())
                .header("accept", accept)
                .header("user-agent", concat!("esker/", env!("CARGO_PKG_VERSION")))
                .body(Body::empty())?;
            let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
            let mut answer = pin!(async {
                let (head, body) = sender.send_request(request).await?.into_parts();
                let body = Limited::new(body, BODY_BYTES).collect().await;
                let body = body.map_err(|error| anyhow!(error))?.to_bytes();
                let date = head.headers.get("date").and_then(|date| date.to_str().ok());
                Ok(Answer {
                    status: head.status,
                    date: date.and_then(|date| httpdate::parse_http_date(date).ok()),
                    body: String::from_utf8_lossy(&body).into_owned(),
                    from,
                })
            });
            tokio::select! {
                answer = &mut answer => answer,
                _ = connection => answer.await,
            }
        })
        .await
    }

    async fn connect(&self) -> anyhow::Result<(Box<dyn Stream>, IpAddr)> {
        let stream = match self.address {
            Some(address) => TcpStream::connect(address).await?,
            None => TcpStream::connect((self.url.name(), self.url.port)).await?,
        };
        let from = stream.local_addr()?.ip().to_canonical();
        if self.url.is_encrypted && self.address.is_none() {
            let stream = encrypt(self.url.name(), stream).await.context(TlsFailed)?;
            return Ok((stream, from));
        }
        Ok((Box::new(stream), from))
    }
}

/// The context of an error in the TLS handshake.
#[derive(Debug, thiserror::Error)]
#[error("TLS failed")]
pub(super) struct TlsFailed;

async fn in_time<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let ended = tokio::time::timeout(TIME_LIMIT, work).await;
    ended.map_err(|_| anyhow!("no answer within {} s", TIME_LIMIT.as_secs()))?
}

/// Trusts Mozilla's roots, and those of the system, where a private authority may be installed.
#[cfg(feature = "tls")]
async fn encrypt(host: &str, stream: TcpStream) -> io::Result<Box<dyn Stream>> {
    use std::sync::{Arc, LazyLock};

    use rustls::{ClientConfig, RootCertStore};

    static CONNECTOR: LazyLock<tokio_rustls::TlsConnector> = LazyLock::new(|| {
        let mut roots: RootCertStore = webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring has them");
        Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into()
    });
    let name = host.to_owned().try_into().map_err(io::Error::other)?;
    Ok(Box::new(CONNECTOR.connect(name, stream).await?))
}

#[cfg(not(feature = "tls"))]
fn encrypt(_host: &str, _stream: TcpStream) -> impl Future<Output = io::Result<Box<dyn Stream>>> {
    std::future::ready(Err(io::ErrorKind::Unsupported.into()))
}
