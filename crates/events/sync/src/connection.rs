//! A WebSocket connection to another relay.

use std::time::Duration;

use bytes::Bytes;
use esker_nostr::text::printable;
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, timeout, timeout_at},
};
use tokio_tungstenite::{
    client_async_with_config, connect_async_with_config,
    tungstenite::{
        self, Message,
        error::{ProtocolError, UrlError},
        protocol::WebSocketConfig,
    },
};

use crate::{Error, Failure, answer::Answer};

/// The time limit for connecting, and for sending.
const NETWORK: Duration = Duration::from_secs(30);
/// The silence after which the relay gets a ping, and then the time that it has to answer.
const SILENCE: Duration = Duration::from_mins(1);
/// The time limit for closing.
const CLOSING: Duration = Duration::from_secs(2);

/// The most bytes of a message. A relay could otherwise fill the memory.
const MESSAGE_MAX: usize = 16 << 20;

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
    heard: Instant,
    has_pinged: bool,
}

impl Connection {
    /// Connects to the relay at this URL.
    pub async fn open(url: &str) -> Result<Self, Error> {
        Self::begin(
            url,
            Box::pin(connect_async_with_config(url, Some(config()), true)),
        )
        .await
    }

    /// Speaks to the relay at this URL over a stream that already leads there, for example through a proxy.
    pub async fn open_on(
        url: &str,
        stream: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static,
    ) -> Result<Self, Error> {
        Self::begin(
            url,
            Box::pin(client_async_with_config(url, stream, Some(config()))),
        )
        .await
    }

    async fn begin<S: Socket + 'static, R>(
        url: &str,
        handshake: impl Future<Output = tungstenite::Result<(S, R)>>,
    ) -> Result<Self, Error> {
        let reason = match timeout(NETWORK, handshake).await {
            Ok(Ok((socket, _))) => {
                return Ok(Self {
                    url: url.to_owned(),
                    socket: Box::new(socket),
                    heard: Instant::now(),
                    has_pinged: false,
                });
            }
            Ok(Err(tungstenite::Error::Url(UrlError::TlsFeatureNotEnabled))) => {
                "this build has no TLS support; enable the feature `tls`".to_owned()
            }
            Ok(Err(error)) => explain(&error),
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
        match timeout(NETWORK, self.socket.send_all(&mut messages)).await {
            Ok(sent) => sent.map_err(|error| lost(&error)),
            Err(_) => Err(Failure::Lost("the relay stopped reading".into())),
        }
    }

    /// The next message, however long it takes. A relay that is silent must answer a ping. This is cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Answer, Failure> {
        loop {
            let Ok(message) = timeout_at(self.heard + SILENCE, self.socket.next()).await else {
                if std::mem::replace(&mut self.has_pinged, true) {
                    return Err(Failure::Lost("the relay is not responding".into()));
                }
                self.heard = Instant::now();
                self.send_all(vec![Message::Ping(Bytes::new())]).await?;
                continue;
            };
            (self.heard, self.has_pinged) = (Instant::now(), false);
            match message.transpose().map_err(|error| lost(&error))? {
                Some(Message::Text(text)) => return Ok(Answer::parse(text.as_str())),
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
        let _ = timeout(CLOSING, self.socket.close()).await;
    }
}

fn config() -> WebSocketConfig {
    WebSocketConfig::default().max_message_size(Some(MESSAGE_MAX))
}

/// Says why a connection failed, in the user's terms where the cause is a common one.
fn explain(error: &tungstenite::Error) -> String {
    #[cfg(feature = "tls")]
    if let tungstenite::Error::Io(error) = error {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(why)) => {
                return format!(
                    "its TLS certificate is not accepted ({why}); it must be valid for this host and come from a public \
                     certificate authority"
                );
            }
            Some(rustls::Error::InvalidMessage(_)) => return "it does not speak TLS; try ws://".to_owned(),
            _ => {}
        }
    }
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

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::{explain, tungstenite};

    #[test]
    fn a_tls_error_names_its_remedy() {
        let explained = |error: rustls::Error| explain(&tungstenite::Error::Io(std::io::Error::other(error)));
        assert!(
            explained(rustls::CertificateError::UnknownIssuer.into())
                .contains("public certificate authority")
        );
        assert!(explained(rustls::InvalidMessage::InvalidContentType.into()).ends_with("try ws://"));
    }
}
