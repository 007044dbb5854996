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

/// The size of each socket's receive buffer in the kernel. Linux doubles this number.
const RECEIVE_BUFFER_BYTES: usize = 256 << 10;

/// The protocol that a port expects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    #[cfg(feature = "serve-tls")]
    Tls,
}

/// Accepts connections and hands them to `serve`. Never returns.
pub(crate) async fn accept(
    listener: &TcpListener,
    protocol: Protocol,
    limit: &Arc<ConnectionLimit>,
    proxies: &Proxies,
    counters: &Counters,
    serve: impl Fn(TcpStream, Client, ConnectionPermit),
) {
    let mut spare = SpareDescriptor::new();
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => Some(accepted),
            // The peer gave up while it waited in the backlog.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => None,
            Err(error) => {
                counters.accept_errors.increment();
                spare.accept(listener, protocol, &error).await
            }
        };
        let Some((stream, peer)) = accepted else {
            continue;
        };

        let client = Client::new(peer.ip());
        // A connection from a proxy counts towards its client's limit later, once the request names the client.
        let counted_address = Some(client.address()).filter(|address| !proxies.has(*address));
        match limit.acquire(counted_address) {
            Ok(permit) => {
                set_socket_options(&stream);
                serve(stream, client, permit);
            }
            Err(reached) => reject(&stream, protocol, reached),
        }
    }
}

/// Errors are ignored: they mean that the peer has already left, which the first read reports too.
fn set_socket_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let socket = socket2::SockRef::from(stream);
    // By default, the kernel buffers megabytes in each direction if a client reads slowly or sends too fast.
    // The relay would still be working through that data long after the client has left.
    let _ = socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES);
    system::limit_unsent(&socket, UNSENT_MAX);
}

/// A file descriptor in reserve. When all others are in use, the relay gives it up for a moment to accept a connection
/// and reject it. Otherwise the client would wait without an answer.
struct SpareDescriptor {
    socket: Option<TcpSocket>,
    warning: Warning,
}

impl SpareDescriptor {
    fn new() -> Self {
        Self {
            socket: TcpSocket::new_v4().ok(),
            warning: Warning::default(),
        }
    }

    /// Retries a failed accept with the spare descriptor. Returns the connection if descriptors are free again,
    /// and otherwise rejects it.
    ///
    /// The retry has a timeout, because the system reports too many open files even if no connection waits.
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
            // Another task took the freed descriptor.
            Ok(Err(_)) => sleep(ACCEPT_PAUSE).await,
            // No connection is waiting.
            Err(_) => {}
        }
        None
    }
}

/// Tells the client that a limit is reached. The socket is new, so these few bytes fit into its buffer.
/// A TLS client gets no response, because that would need a handshake first.
fn reject(stream: &TcpStream, protocol: Protocol, reached: LimitReached) {
    if protocol != Protocol::Http {
        return;
    }

    let status = reached.status();
    let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    let _ = stream.try_write(response.as_bytes());
}
