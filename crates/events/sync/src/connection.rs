//! A WebSocket connection to another relay.
//!
//! Opening fails with an `Error`. An open connection fails with `Failure::Lost`, after which the caller may reconnect.

use std::time::Duration;

use bytes::Bytes;
use esker_events_api::BoxFuture;
use esker_external::Connector;
use esker_nostr::text::printable;
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, timeout, timeout_at},
};
use tokio_tungstenite::{
    client_async_with_config,
    tungstenite::{self, Message, error::ProtocolError, protocol::WebSocketConfig},
};

use crate::{Error, Failure, relay_message::RelayMessage};

/// The time limit for connecting, and for sending.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(30);
/// The silence after which the relay gets a ping, and then the time that it has to answer.
const PING_INTERVAL: Duration = Duration::from_mins(1);
/// The time limit for closing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The most bytes of a message. A relay could otherwise fill the memory.
const MESSAGE_MAX: usize = 16 << 20;

/// A WebSocket over any transport, so that `Connection` needs no type parameter.
trait Socket:
    Stream<Item = tungstenite::Result<Message>> + Sink<Message, Error = tungstenite::Error> + Send + Sync + Unpin
{
}

impl<
    S: Stream<Item = tungstenite::Result<Message>>
        + Sink<Message, Error = tungstenite::Error>
        + Send
        + Sync
        + Unpin,
> Socket for S
{
}

/// An open connection to a relay.
pub struct Connection {
    url: String,
    socket: Box<dyn Socket>,
    /// The time of the relay's last message, or of the ping that it has yet to answer.
    last_heard: Instant,
    awaits_pong: bool,
}

impl Connection {
    /// Connects to the relay at this URL.
    pub async fn open(url: &str) -> Result<Self, Error> {
        open_with(&Connector::default(), url).await
    }

    /// Speaks to the relay at this URL over a stream that already leads there, for example through a proxy.
    pub async fn open_on(
        url: &str,
        stream: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static,
    ) -> Result<Self, Error> {
        Self::begin(url, async { Ok(stream) }).await
    }

    /// Awaits the stream and does the WebSocket handshake, both within one time limit.
    async fn begin<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static>(
        url: &str,
        stream: impl Future<Output = Result<S, String>>,
    ) -> Result<Self, Error> {
        let handshake = Box::pin(async {
            let upgraded = client_async_with_config(url, stream.await?, Some(config())).await;
            upgraded.map_err(|error| explain(&error))
        });

        let reason = match timeout(NETWORK_TIMEOUT, handshake).await {
            Ok(Ok((socket, _))) => {
                return Ok(Self {
                    url: url.to_owned(),
                    socket: Box::new(socket),
                    last_heard: Instant::now(),
                    awaits_pong: false,
                });
            }
            Ok(Err(reason)) => reason,
            Err(_) => "it did not answer in time".to_owned(),
        };
        Err(Error::Unreachable {
            url: url.to_owned(),
            reason,
        })
    }

    /// The URL of the relay.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Sends messages together.
    pub(crate) async fn send(&mut self, messages: Vec<String>) -> Result<(), Failure> {
        self.send_all(messages.into_iter().map(Message::text).collect())
            .await
    }

    async fn send_all(&mut self, messages: Vec<Message>) -> Result<(), Failure> {
        let mut messages = futures_util::stream::iter(messages).map(Ok);
        match timeout(NETWORK_TIMEOUT, self.socket.send_all(&mut messages)).await {
            Ok(sent) => sent.map_err(|error| lost(&error)),
            Err(_) => Err(Failure::Lost("the relay stopped reading".into())),
        }
    }

    /// Waits for the next message. A relay that is silent must answer a ping. This is cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<RelayMessage, Failure> {
        loop {
            let Ok(message) = timeout_at(self.last_heard + PING_INTERVAL, self.socket.next()).await else {
                if std::mem::replace(&mut self.awaits_pong, true) {
                    return Err(Failure::Lost("the relay is not responding".into()));
                }
                self.last_heard = Instant::now();
                self.send_all(vec![Message::Ping(Bytes::new())]).await?;
                continue;
            };
            self.last_heard = Instant::now();
            self.awaits_pong = false;

            match message.transpose().map_err(|error| lost(&error))? {
                Some(Message::Text(text)) => return Ok(RelayMessage::parse(text.as_str())),
                Some(Message::Close(Some(frame))) => {
                    let reason = format!(
                        "the relay closed the connection: {} {}",
                        frame.code,
                        printable(&crate::redact::text(&frame.reason))
                    );
                    return Err(Failure::Lost(reason.trim_end().to_owned()));
                }
                Some(Message::Close(None)) | None => {
                    return Err(Failure::Lost("the relay closed the connection".into()));
                }
                // The library answers pings.
                Some(_) => {}
            }
        }
    }

    /// Closes the connection. It is of no use any more, so an error does not matter.
    pub(crate) async fn close(mut self) {
        let _ = timeout(CLOSE_TIMEOUT, self.socket.close()).await;
    }
}

/// Fails if no connection to this URL can ever succeed.
pub(crate) fn check_url(url: &str) -> Result<(), Error> {
    let checked = if url.starts_with("ws://") || url.starts_with("wss://") {
        Connector::check_url(url)
    } else {
        Err("its URL must begin with wss:// or ws://")
    };
    checked.map_err(|reason| Error::InvalidUrl(reason.to_owned()))
}

/// Connects to the relay at this URL with a connector, which may have a proxy.
async fn open_with(connector: &Connector, url: &str) -> Result<Connection, Error> {
    let stream = async {
        Ok(connector
            .connect(url)
            .await
            .map_err(|error| error.to_string())?
            .stream)
    };
    Connection::begin(url, stream).await
}

/// A function for [`connecting_with`](crate::Synchronisation::connecting_with) that uses a connector.
pub fn dialer(
    connector: Connector,
    url: String,
) -> impl Fn() -> BoxFuture<'static, Result<Connection, Error>> {
    move || {
        let connector = connector.clone();
        let url = url.clone();
        Box::pin(async move { open_with(&connector, &url).await })
    }
}

fn config() -> WebSocketConfig {
    WebSocketConfig::default().max_message_size(Some(MESSAGE_MAX))
}

/// Says why a connection failed, in the user's terms where the cause is a common one.
fn explain(error: &tungstenite::Error) -> String {
    match error {
        tungstenite::Error::Protocol(ProtocolError::HandshakeIncomplete) => {
            "it closed the connection during the handshake; if it expects TLS, use wss://".to_owned()
        }
        error => error.to_string(),
    }
}

fn lost(error: &tungstenite::Error) -> Failure {
    Failure::Lost(format!("the connection was lost: {error}"))
}
