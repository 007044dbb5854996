//! A WebSocket connection to another relay.

use std::time::Duration;

use bytes::Bytes;
use esker_nostr::{Canonical, EventFields as _, EventId, text::printable};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, connect_async_with_config,
    tungstenite::{
        self, Message,
        error::{ProtocolError, UrlError},
        protocol::WebSocketConfig,
    },
};

use crate::{Error, Failure, answer::Answer, transfer::Oversized};

/// The time limit for a connection, and for each answer of the relay. A relay without an index needs long for its first one.
const ANSWER: Duration = Duration::from_mins(2);
/// The time limit for an answer after a NOTICE, which is often the whole answer.
const AFTER_NOTICE: Duration = Duration::from_secs(5);

/// The most bytes of a message. A relay could otherwise fill the memory.
const MESSAGE_MAX: usize = 16 << 20;

/// The size from which an event may be the reason for which a relay closes the connection.
const LARGE: usize = 64 << 10;

/// An open connection to a relay.
pub struct Connection {
    url: String,
    socket: WebSocketStream<MaybeTlsStream<TcpStream>>,
    /// The last NOTICE since the last message of this side.
    notice: Option<String>,
    /// True once the relay has answered anything.
    has_answered: bool,
}

impl Connection {
    /// Connects to the relay at this URL.
    pub async fn open(url: &str) -> Result<Self, Error> {
        let config = WebSocketConfig::default().max_message_size(Some(MESSAGE_MAX));
        let connecting = Box::pin(connect_async_with_config(url, Some(config), true));
        let reason = match timeout(ANSWER, connecting).await {
            Ok(Ok((socket, _))) => {
                return Ok(Self {
                    url: url.to_owned(),
                    socket,
                    notice: None,
                    has_answered: false,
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

    /// Sends a message.
    pub(crate) async fn send(&mut self, message: String) -> Result<(), Failure> {
        self.notice = None;
        let sent = timeout(ANSWER, self.socket.send(Message::text(message))).await;
        match sent {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(Failure::Lost(lost(&error))),
            Err(_) => Err(Failure::Lost("the relay stopped reading".into())),
        }
    }

    /// The next message that is an answer.
    pub(crate) async fn next(&mut self) -> Result<Answer, Failure> {
        loop {
            let limit = if self.notice.is_some() {
                AFTER_NOTICE
            } else {
                ANSWER
            };
            let message = match timeout(limit, self.socket.next()).await {
                Ok(Some(Ok(message))) => message,
                Ok(Some(Err(error))) => return Err(Failure::Lost(lost(&error))),
                Ok(None) => return Err(Failure::Lost("the relay closed the connection".into())),
                Err(_) => {
                    return Err(match self.notice.take() {
                        Some(notice) => {
                            Failure::refused(format!("the relay answered only with a notice: {notice}"))
                        }
                        None if self.has_answered => Failure::Lost("the relay did not answer in time".into()),
                        None => Failure::refused(format!(
                            "the relay did not answer within {} s; it may not support reconciliation (NIP-77)",
                            limit.as_secs()
                        )),
                    });
                }
            };
            match message {
                Message::Text(text) => match Answer::parse(text.as_str()) {
                    Ok(Some(answer)) => {
                        self.has_answered = true;
                        return Ok(answer);
                    }
                    Ok(None) => {}
                    Err(notice) => self.notice = Some(notice),
                },
                Message::Close(frame) => {
                    let reason = frame.map(|frame| format!(": {} {}", frame.code, printable(&frame.reason)));
                    let reason = reason.unwrap_or_default();
                    return Err(Failure::Lost(format!("the relay closed the connection{reason}")));
                }
                // The library answers pings.
                _ => {}
            }
        }
    }

    /// Sends events, and gives the relay's answer to each: whether it has the event, and the reason. A relay that has closed the connection
    /// at a large event twice would do so again, so that event is left out.
    pub(crate) async fn publish(
        &mut self,
        events: &[Bytes],
        oversized: &Oversized,
    ) -> Result<Vec<(bool, String)>, Failure> {
        let ids: Vec<EventId> = events.iter().map(|json| Canonical::new(json).id()).collect();
        let skipped = || (false, "it is too large for this relay".to_owned());
        let mut answers: Vec<_> = ids.iter().map(|id| oversized.has(*id).then(skipped)).collect();
        let exchanged = self.exchange(events, &ids, &mut answers).await;
        if exchanged.is_err() {
            let mut unanswered = events
                .iter()
                .zip(&ids)
                .zip(&answers)
                .filter(|(_, answer)| answer.is_none());
            let large = unanswered.find(|((event, _), _)| event.len() > LARGE);
            if let Some(((_, id), _)) = large {
                oversized.note(*id);
            }
        }
        exchanged?;
        Ok(answers.into_iter().flatten().collect())
    }

    async fn exchange(
        &mut self,
        events: &[Bytes],
        ids: &[EventId],
        answers: &mut [Option<(bool, String)>],
    ) -> Result<(), Failure> {
        for (event, _) in events
            .iter()
            .zip(&*answers)
            .filter(|(_, answer)| answer.is_none())
        {
            let event = String::from_utf8_lossy(event);
            self.send(format!("[\"EVENT\",{event}]")).await?;
        }
        while answers.iter().any(Option::is_none) {
            if let Answer::Ok(id, is_taken, reason) = self.next().await?
                && let Some(index) = ids.iter().position(|known| Some(*known) == id)
            {
                answers[index] = Some((is_taken, reason));
            }
        }
        Ok(())
    }

    /// The next answer, however long it takes. A relay that is silent must answer a ping.
    pub(crate) async fn next_live(&mut self) -> Result<Answer, Failure> {
        let mut has_asked = false;
        loop {
            match timeout(ANSWER, self.socket.next()).await {
                Ok(Some(Ok(Message::Text(text)))) => {
                    if let Ok(Some(answer)) = Answer::parse(text.as_str()) {
                        return Ok(answer);
                    }
                }
                Ok(Some(Ok(Message::Close(_))) | None) => {
                    return Err(Failure::Lost("the relay closed the connection".into()));
                }
                Ok(Some(Ok(_))) => {}
                Ok(Some(Err(error))) => return Err(Failure::Lost(lost(&error))),
                Err(_) if has_asked => return Err(Failure::Lost("the relay is not responding".into())),
                Err(_) => {
                    has_asked = true;
                    let ping = self.socket.send(Message::Ping(Bytes::new()));
                    ping.await.map_err(|error| Failure::Lost(lost(&error)))?;
                    continue;
                }
            }
            has_asked = false;
        }
    }

    /// Waits for something else, and answers the relay's pings meanwhile.
    pub(crate) async fn wait_for(&mut self, other: impl Future<Output = ()>) -> Result<(), Failure> {
        let mut other = std::pin::pin!(other);
        loop {
            tokio::select! {
                () = &mut other => return Ok(()),
                answer = self.next_live() => drop(answer?),
            }
        }
    }

    /// Closes the connection. It is of no use any more, so an error does not matter.
    pub(crate) async fn close(&mut self) {
        let _ = timeout(AFTER_NOTICE, self.socket.close(None)).await;
    }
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

fn lost(error: &tungstenite::Error) -> String {
    format!("the connection was lost: {error}")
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
