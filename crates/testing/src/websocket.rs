//! A WebSocket client whose messages are JSON, as those of Nostr are. It shares no code with Esker's relay.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, client_async, connect_async,
    tungstenite::{Error, Message, protocol::CloseFrame},
};

/// The time after which a test that hangs fails. No test depends on it otherwise.
const HANG_TIMEOUT: Duration = Duration::from_mins(2);

/// Awaits a future, and fails the test if it hangs.
pub async fn patiently<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(HANG_TIMEOUT, future)
        .await
        .expect("this should have come long ago")
}

/// An open connection.
pub struct WebSocket<S = MaybeTlsStream<TcpStream>>(WebSocketStream<S>);

impl WebSocket {
    /// Connects to a `ws://` URL.
    pub async fn connect(url: &str) -> Self {
        Self(patiently(Box::pin(connect_async(url))).await.unwrap().0)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    /// Makes the handshake on a stream that the test has opened, such as one with TLS.
    pub async fn upgrade(url: &str, stream: S) -> Result<Self, Error> {
        Ok(Self(patiently(Box::pin(client_async(url, stream))).await?.0))
    }

    /// Sends a message of any type. Fails if the connection is closed.
    pub async fn try_send(&mut self, message: Message) -> Result<(), Error> {
        patiently(self.0.send(message)).await
    }

    /// Sends a text, which need not be valid JSON.
    pub async fn say(&mut self, text: impl Into<String>) {
        self.try_send(Message::text(text.into())).await.unwrap();
    }

    /// Sends JSON.
    pub async fn send(&mut self, message: &Value) {
        self.say(message.to_string()).await;
    }

    /// The next message of any type.
    pub async fn receive(&mut self) -> Message {
        let message = patiently(self.0.next()).await;
        message.expect("the connection is open").unwrap()
    }

    /// The next message, which must be JSON.
    pub async fn hear(&mut self) -> Value {
        match patiently(self.skip_pings()).await {
            Some(Ok(Message::Text(text))) => serde_json::from_str(&text).unwrap(),
            other => panic!("expected a text message, got {other:?}"),
        }
    }

    /// Skips to the next message with a verb such as `EOSE`.
    pub async fn skip_to(&mut self, verb: &str) -> Value {
        loop {
            let message = self.hear().await;
            if message[0] == verb {
                return message;
            }
        }
    }

    /// Sends a text, and returns the next message.
    pub async fn ask(&mut self, text: impl Into<String>) -> Value {
        self.say(text).await;
        self.hear().await
    }

    /// The next JSON message, or `None` at the end of the connection. It waits without a time limit.
    pub async fn next(&mut self) -> Option<Value> {
        match self.skip_pings().await? {
            Ok(Message::Close(_)) | Err(_) => None,
            Ok(message) => Some(serde_json::from_slice(&message.into_data()).unwrap()),
        }
    }

    /// The next message, which must be the close frame.
    pub async fn closed(&mut self) -> CloseFrame {
        match patiently(self.skip_pings()).await {
            Some(Ok(Message::Close(frame))) => frame.expect("a close code"),
            other => panic!("expected a close, got {other:?}"),
        }
    }

    /// Reads to the end, and answers the server's Close. Returns the JSON messages and the close code.
    pub async fn rest(&mut self) -> (Vec<Value>, Option<u16>) {
        let mut messages = Vec::new();
        let mut code = None;
        while let Some(Ok(message)) = self.0.next().await {
            match message {
                Message::Text(text) => messages.push(serde_json::from_str(&text).unwrap()),
                Message::Close(frame) => code = frame.map(|frame| frame.code.into()),
                _ => {}
            }
        }
        (messages, code)
    }

    /// The stream, for writing and reading at the same time.
    pub fn into_stream(self) -> WebSocketStream<S> {
        self.0
    }

    async fn skip_pings(&mut self) -> Option<Result<Message, Error>> {
        loop {
            match self.0.next().await {
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                other => return other,
            }
        }
    }
}
