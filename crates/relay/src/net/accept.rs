//! Accepts connections up to the limits, and rejects the others.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    time::{sleep, timeout},
};

use super::{
    connection_limit::{ConnectionLimit, ConnectionPermit, LimitReached},
    proxies::Proxies,
    transport::websocket::UNSENT_MAX,
};
use crate::{client::Client, counters::Counters, system, warning::Warning};

/// The pause after a failed accept: without free descriptors it would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The bytes that the system buffers of a client until the relay reads them. Linux doubles this number.
const UNREAD_MAX: usize = 256 << 10;

/// The protocol that a port expects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    #[cfg(feature = "serve-tls")]
    Tls,
}

/// Accepts connections and hands them to `serve`, without end.
pub(crate) async fn accept(
    listener: &TcpListener,
    protocol: Protocol,
    limit: &Arc<ConnectionLimit>,
    proxies: &Proxies,
    counters: &Counters,
    serve: impl Fn(TcpStream, Client, ConnectionPermit),
) {
    let mut reserve = Reserve::new();
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => Some(accepted),
            // A peer that gave up while it waited.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => None,
            Err(error) => {
                counters.accept_errors.increment();
                reserve.accept(listener, protocol, &error).await
            }
        };
        let Some((stream, peer)) = accepted else {
            continue;
        };
        let client = Client::new(peer.ip());
        // A connection from a proxy counts for its client, once the request names it.
        let counted = Some(client.address()).filter(|address| !proxies.has(*address));
        match limit.acquire(counted) {
            Ok(permit) => {
                prepare(&stream);
                serve(stream, client, permit);
            }
            Err(reached) => reject(&stream, protocol, reached),
        }
    }
}

/// Sets the options of a new connection. An error is a peer that has left already, and the first read reports that too.
fn prepare(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let socket = socket2::SockRef::from(stream);
    // By default the system buffers megabytes in both directions: for a client that does not read, and of one that sends
    // more than the relay takes. The relay would go on with these long after the client has left.
    let _ = socket.set_recv_buffer_size(UNREAD_MAX);
    system::limit_unsent(&socket, UNSENT_MAX);
}

/// A file descriptor in reserve. When all others are in use, the relay gives it up for a moment to accept a connection
/// and reject it. Otherwise the client would wait without an answer.
struct Reserve {
    socket: Option<TcpSocket>,
    warning: Warning,
}

impl Reserve {
    fn new() -> Self {
        Self {
            socket: TcpSocket::new_v4().ok(),
            warning: Warning::default(),
        }
    }

    /// Accepts a connection with the reserved descriptor after accepting failed. Returns it if descriptors are free again, and
    /// otherwise rejects it. The system reports too many open files even if no connection waits.
    async fn accept(
        &mut self,
        listener: &TcpListener,
        protocol: Protocol,
        error: &io::Error,
    ) -> Option<(TcpStream, SocketAddr)> {
        if self.warning.is_due(Instant::now()) {
            tracing::warn!(%error, "cannot accept connections; is the open file limit too low?");
        }
        drop(self.socket.take());
        let accepted = timeout(ACCEPT_PAUSE, listener.accept()).await;
        self.socket = TcpSocket::new_v4().ok();
        match accepted {
            Ok(Ok(accepted)) if self.socket.is_some() => return Some(accepted),
            Ok(Ok((stream, _))) => {
                reject(&stream, protocol, LimitReached::Total);
                drop(stream);
                self.socket = TcpSocket::new_v4().ok();
            }
            // Others took the descriptor.
            Ok(Err(_)) => sleep(ACCEPT_PAUSE).await,
            // The peer has left.
            Err(_) => {}
        }
        None
    }
}

/// Answers that a limit is reached. The socket is new, so it takes these few bytes at once. TLS would need a handshake first.
fn reject(stream: &TcpStream, protocol: Protocol, reached: LimitReached) {
    if protocol != Protocol::Http {
        return;
    }
    let status = reached.status();
    let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    let _ = stream.try_write(response.as_bytes());
}
