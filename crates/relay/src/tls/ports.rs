//! The port for TLS, and the one for plain HTTP, which only redirects and answers challenges.
//!
//! One server can host several relays, and each has an [`Identity`] with its certificate.

use std::{convert::Infallible, future::pending, io, net, sync::Arc, time::Duration};

use axum::response::{IntoResponse as _, Redirect, Response};
use esker_live::Charge;
use hyper::{Request, StatusCode, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::server::Acceptor;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::{
    Identity,
    certificate::{CHALLENGE_PROTOCOL, for_challenge},
};
use crate::{
    http::{self, Hosts},
    net::{
        accept::{Protocol, accept},
        connection_limit::ConnectionLimit,
        proxies::Proxies,
        socket::{Socket, TLS_BUFFER},
    },
    protocol::{Phase, Relay},
    services::ServiceError,
    url::Url,
};

/// The memory that TLS adds to an idle connection.
const IDLE_MEMORY: usize = 8 << 10;

/// The most memory that a handshake takes.
const HANDSHAKE_MEMORY: usize = 80 << 10;

/// The path under which an authority asks for the answer to a challenge (RFC 8555).
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// A server's port for TLS, and its optional port for redirects and challenges.
pub struct Ports {
    encrypted: TcpListener,
    plain: Option<TcpListener>,
    identities: Arc<Identities>,
}

/// The identities of the server's relays. The first one also serves clients that name an unknown host, or none.
struct Identities(Vec<Arc<Identity>>);

impl Ports {
    /// Takes sockets that are listening, and at least one identity. Must be called from a tokio runtime.
    pub fn new(
        encrypted: net::TcpListener,
        plain: Option<net::TcpListener>,
        identities: Vec<Arc<Identity>>,
    ) -> io::Result<Self> {
        assert!(!identities.is_empty());
        Ok(Self {
            encrypted: TcpListener::from_std(encrypted)?,
            plain: plain.map(TcpListener::from_std).transpose()?,
            identities: Arc::new(Identities(identities)),
        })
    }

    /// Accepts connections, without end.
    ///
    /// `relay` supplies the time limits and the signal to shut down.
    pub(crate) async fn accept(&self, limit: &Arc<ConnectionLimit>, relay: &Arc<Relay>, hosts: &Arc<Hosts>) {
        let counters = &relay.node.counters;
        // These ports are never behind a proxy.
        let no_proxies = Proxies::default();

        let encrypted = accept(
            &self.encrypted,
            Protocol::Tls,
            limit,
            &no_proxies,
            counters,
            |stream, client, mut permit| {
                let identities = Arc::clone(&self.identities);
                let relay = Arc::clone(relay);
                let hosts = Arc::clone(hosts);
                tokio::spawn(async move {
                    // The handshake's memory counts against the budget until it ends. It is abandoned if it
                    // takes too long, the relay shuts down, or the connection's account is revoked.
                    let mut memory = Charge::new(permit.account());
                    memory.set(HANDSHAKE_MEMORY);
                    let handshake = tokio::select! {
                        handshake = timeout(relay.limits.request_timeout(), Box::pin(identities.handshake(stream))) => handshake,
                        () = relay.reached(Phase::Draining) => return,
                        () = permit.account().revoked() => return,
                    };
                    drop(memory);

                    match handshake.unwrap_or_else(|late| Err(late.into())) {
                        Ok(Some(stream)) => {
                            permit.add_memory(IDLE_MEMORY);
                            // `Socket::Right` is the variant for a TLS stream.
                            http::serve(relay, hosts, Socket::Right(Box::new(stream)), client, permit).await;
                        }
                        Ok(None) => {}
                        Err(error) => {
                            tracing::debug!(client = %client.address(), %error, "a TLS handshake failed");
                        }
                    }
                });
            },
        );

        let plain = async {
            let Some(listener) = &self.plain else {
                return pending().await;
            };
            accept(
                listener,
                Protocol::Http,
                limit,
                &no_proxies,
                counters,
                |stream, _, permit| {
                    let identities = Arc::clone(&self.identities);
                    let relay = Arc::clone(relay);
                    tokio::spawn(async move {
                        tokio::select! {
                            () = identities.redirect(stream, relay.limits.request_timeout()) => {}
                            () = relay.reached(Phase::Draining) => {}
                        }
                        drop(permit);
                    });
                },
            )
            .await;
        };

        tokio::join!(encrypted, plain);
    }
}

impl Identities {
    /// Returns the identity that has this host, or else the first one.
    fn of(&self, host: Option<&str>) -> &Identity {
        let is_named = |identity: &&Arc<Identity>| host.is_some_and(|host| identity.has_host(host));
        self.0.iter().find(is_named).unwrap_or(&self.0[0])
    }

    /// Completes a TLS handshake. Returns `None` if it has only answered an authority's challenge.
    async fn handshake(&self, stream: TcpStream) -> Result<Option<TlsStream<TcpStream>>, ServiceError> {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let hello = begun.client_hello();
        let identity = self.of(hello.server_name());

        // An authority asks for a challenge by its protocol name (TLS-ALPN-01). The answer is a special certificate.
        if hello
            .alpn()
            .is_some_and(|mut offered| offered.any(|name| name == CHALLENGE_PROTOCOL))
        {
            let challenge = identity.challenge().await.ok_or("no challenge is open")?;
            let config = for_challenge(&identity.url.host(), &challenge.key_authorization)?;
            begun.into_stream(config).await?.shutdown().await?;
            return Ok(None);
        }

        let certificate = identity
            .current
            .load_full()
            .ok_or("the relay has no certificate yet")?;
        let mut stream = begun.into_stream(Arc::clone(&certificate.config)).await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER));
        Ok(Some(stream))
    }

    /// Answers one request in plain HTTP.
    async fn redirect(&self, stream: TcpStream, time_limit: Duration) {
        let service = service_fn(async |request| Ok::<_, Infallible>(self.answer(request).await));
        let mut http = http1::Builder::new();
        let connection = http
            .keep_alive(false)
            .max_buf_size(8 << 10)
            .serve_connection(TokioIo::new(stream), service);
        let _failed = timeout(time_limit, connection).await;
    }

    /// Answers a challenge (HTTP-01), and redirects any other request to HTTPS.
    async fn answer(&self, request: Request<Incoming>) -> Response {
        let host = Url::of_request(request.headers()).map(|url| url.host());
        let identity = self.of(host.as_deref());
        let uri = request.uri().clone();
        let Some(token) = uri.path().strip_prefix(CHALLENGE_PATH) else {
            // A target that does not begin with a slash would become a part of the redirect's host.
            let path = uri
                .path_and_query()
                .map(hyper::http::uri::PathAndQuery::as_str)
                .filter(|path| path.starts_with('/') && path.is_ascii());
            return Redirect::permanent(&format!("{}{}", identity.url.pages(), path.unwrap_or("/")))
                .into_response();
        };
        match identity
            .challenge()
            .await
            .filter(|challenge| challenge.token == token)
        {
            Some(challenge) => challenge.key_authorization.into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        }
    }
}

impl Identity {
    /// True for the host of any of its relay's URLs.
    fn has_host(&self, host: &str) -> bool {
        let has = |node: &Arc<crate::node::Node>| {
            node.settings()
                .fixed
                .urls
                .all()
                .any(|url| url.host().eq_ignore_ascii_case(host))
        };
        self.node.get().is_some_and(has)
    }
}
