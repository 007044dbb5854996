//! A WebSocket client with little overhead, as it shares the machine with the measured relay. It speaks plain `ws://`,
//! masks with zeros, and reads uncompressed frames in place.

mod frame;
mod reply;

use std::{io, ops::Range, time::Duration};

use anyhow::{Context as _, bail, ensure};
use esker_events_api::Clock;
use esker_external::{Connector, send};
use esker_nostr::{Keys, kind};
use hyper::Request;
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use self::frame::{CLOSE, CONTINUATION, FIN, FrameHeader, PING, PONG, TEXT};
pub(crate) use self::{
    frame::{COMPRESSED_FRAME, MESSAGE_FRAME, write_frame},
    reply::{Reply, after, event_key, key},
};
use crate::zlib::Zlib;

/// One connection.
pub(crate) struct Socket {
    stream: TcpStream,
    queued_frames: Vec<u8>,
    /// The received bytes. Those before `next_frame_at` are parsed already.
    incoming: Vec<u8>,
    next_frame_at: usize,
    /// The payload of a message that cannot be read in place, because it was compressed or has
    /// several frames.
    assembled: Vec<u8>,
    /// The relay's latest `AUTH`.
    pub(crate) challenge: Vec<u8>,
    /// The bytes that the relay has sent.
    pub(crate) received: u64,
    /// Set if messages are deflated and inflated.
    zlib: Option<Zlib>,
}

const READ_BYTES: usize = 1 << 16;
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The time limit for an answer of a relay.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);

impl Socket {
    /// Connects to a `ws://host:port/path` URL.
    pub(crate) async fn connect(url: &str) -> anyhow::Result<Self> {
        let (socket, _) = Self::handshake(url, "").await?;
        Ok(socket)
    }

    /// Connects and offers permessage-deflate. `None` if the relay declines it. The socket does not inflate, so the
    /// caller receives the relay's messages as they were compressed.
    pub(crate) async fn connect_compressed(url: &str) -> anyhow::Result<Option<Self>> {
        let offer = "Sec-WebSocket-Extensions: permessage-deflate; client_no_context_takeover\r\n";
        let (socket, response) = Self::handshake(url, offer).await?;
        Ok(response.contains("permessage-deflate").then_some(socket))
    }

    /// Connects with the offer of a browser, and compresses both directions if the relay accepts it.
    pub(crate) async fn connect_as_browser(url: &str) -> anyhow::Result<Self> {
        let offer = "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n";
        let (mut socket, response) = Self::handshake(url, offer).await?;
        socket.zlib = response.contains("permessage-deflate").then(Zlib::new);
        Ok(socket)
    }

    /// Answers the relay's challenge, which must have arrived.
    pub(crate) async fn authenticate(&mut self, url: &str, keys: &Keys) -> anyhow::Result<()> {
        let challenge: Value = serde_json::from_slice(&self.challenge).unwrap_or_default();
        let challenge = challenge[1].as_str().context("the relay sent no challenge")?;
        let tags = [vec!["relay", url], vec!["challenge", challenge]];
        let proof = keys.sign(kind::AUTH, Clock::system().now(), &tags, "");

        self.send(&[b"[\"AUTH\",", proof.json(), b"]"]).await?;
        let answer = self.answer("OK").await?;
        ensure!(
            matches!(Reply::of(answer), Reply::Ok { accepted: true, .. }),
            "the relay answered an AUTH with {}",
            String::from_utf8_lossy(answer)
        );
        Ok(())
    }

    /// Connects with additional headers, and returns the response in lower case.
    async fn handshake(url: &str, headers: &str) -> anyhow::Result<(Self, String)> {
        let Address { host, path, .. } = Address::of(url)?;
        let request = format!(
            "GET /{path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n{headers}\r\n"
        );
        let mut stream = begin_handshake(url, &request).await?;

        let mut incoming = Vec::new();
        let end = loop {
            if let Some(end) = incoming.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break end + 4;
            }
            ensure!(
                incoming.len() < READ_BYTES,
                "{url}: the response to the handshake is too long"
            );
            ensure!(
                with_timeout(url, stream.read_buf(&mut incoming)).await? > 0,
                "{url}: the connection was closed during the handshake"
            );
        };

        let response = String::from_utf8_lossy(&incoming[..end]).to_lowercase();
        let status = response.lines().next().unwrap_or_default();
        ensure!(status.split(' ').nth(1) == Some("101"), "{url}: {status}");

        let socket = Self {
            stream,
            queued_frames: Vec::new(),
            received: incoming.len() as u64,
            zlib: None,
            incoming,
            next_frame_at: end,
            assembled: Vec::new(),
            challenge: Vec::new(),
        };
        Ok((socket, response))
    }

    /// The stream, for bytes that a well-behaved client would not send.
    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Queues one text message, the concatenation of `parts`, for the next [`Socket::flush`].
    pub(crate) fn queue(&mut self, parts: &[&[u8]]) {
        match &mut self.zlib {
            Some(zlib) => write_frame(
                &mut self.queued_frames,
                COMPRESSED_FRAME,
                &[&zlib.deflate(&parts.concat())],
            ),
            None => write_frame(&mut self.queued_frames, MESSAGE_FRAME, parts),
        }
    }

    /// Sends all queued messages.
    pub(crate) async fn flush(&mut self) -> anyhow::Result<()> {
        self.stream.write_all(&self.queued_frames).await?;
        self.queued_frames.clear();
        Ok(())
    }

    /// Sends one text message.
    pub(crate) async fn send(&mut self, parts: &[&[u8]]) -> anyhow::Result<()> {
        self.queue(parts);
        self.flush().await
    }

    /// Returns the next text message, and flushes the queued messages before it waits. Dropping the future loses no
    /// received message.
    pub(crate) async fn next(&mut self) -> anyhow::Result<&[u8]> {
        loop {
            if let Some(found) = self.parse_frames()? {
                return Ok(match found {
                    MessageLocation::InPlace(range) => &self.incoming[range],
                    MessageLocation::Assembled => &self.assembled,
                });
            }

            self.flush().await?;
            self.incoming.drain(..self.next_frame_at);
            self.next_frame_at = 0;
            self.incoming.reserve(READ_BYTES);
            let read = self.stream.read_buf(&mut self.incoming).await?;
            ensure!(read > 0, "the relay closed the connection");
            self.received += read as u64;
        }
    }

    /// The next text message, or an error that names the expected one after [`ANSWER_TIMEOUT`].
    pub(crate) async fn answer(&mut self, expected: &str) -> anyhow::Result<&[u8]> {
        tokio::time::timeout(ANSWER_TIMEOUT, self.next())
            .await
            .with_context(|| format!("the relay did not send an {expected} in time"))?
    }

    /// Reads up to the end of a subscription's stored events.
    pub(crate) async fn read_to_eose(&mut self) -> anyhow::Result<()> {
        loop {
            let message = self.answer("EOSE").await?;
            match Reply::of(message) {
                Reply::Eose => return Ok(()),
                Reply::Other => {
                    bail!(
                        "the relay answered a REQ with {}",
                        String::from_utf8_lossy(message)
                    );
                }
                _ => {}
            }
        }
    }

    /// Returns the next text message if it has already arrived, without reading from the network.
    pub(crate) fn try_next(&mut self) -> anyhow::Result<Option<&[u8]>> {
        Ok(match self.parse_frames()? {
            Some(MessageLocation::InPlace(range)) => Some(&self.incoming[range]),
            Some(MessageLocation::Assembled) => Some(&self.assembled),
            None => None,
        })
    }

    /// Parses the frames that have arrived until a message is complete. Answers pings and stores challenges meanwhile.
    fn parse_frames(&mut self) -> anyhow::Result<Option<MessageLocation>> {
        loop {
            let frame = &self.incoming[self.next_frame_at..];
            let Some(header) = FrameHeader::parse(frame)? else {
                return Ok(None);
            };
            ensure!(
                header.payload_length <= MAX_MESSAGE_BYTES && !header.is_masked,
                "the relay sent a frame that is too long or masked"
            );
            if frame.len() < header.length + header.payload_length {
                return Ok(None);
            }

            let from = self.next_frame_at + header.length;
            let to = from + header.payload_length;
            self.next_frame_at = to;

            match header.opcode {
                TEXT if header.is_compressed
                    && let Some(zlib) = &mut self.zlib =>
                {
                    ensure!(
                        header.is_final,
                        "the relay sent a compressed message in several frames"
                    );
                    zlib.inflate(&self.incoming[from..to], &mut self.assembled, MAX_MESSAGE_BYTES)?;
                    if !self.assembled.starts_with(b"[\"AUTH\"") {
                        return Ok(Some(MessageLocation::Assembled));
                    }
                    self.challenge.clone_from(&self.assembled);
                }
                // The relay may send a challenge at any time, so a challenge is never returned as an answer.
                TEXT if header.is_final && self.incoming[from..to].starts_with(b"[\"AUTH\"") => {
                    self.challenge = self.incoming[from..to].to_vec();
                }
                TEXT if header.is_final => return Ok(Some(MessageLocation::InPlace(from..to))),
                TEXT | CONTINUATION => {
                    if header.opcode == TEXT {
                        self.assembled.clear();
                    }
                    self.assembled.extend_from_slice(&self.incoming[from..to]);
                    ensure!(
                        self.assembled.len() <= MAX_MESSAGE_BYTES,
                        "the relay sent a message that is too long"
                    );
                    if header.is_final {
                        return Ok(Some(MessageLocation::Assembled));
                    }
                }
                PING => {
                    let payload = self.incoming[from..to].to_vec();
                    write_frame(&mut self.queued_frames, FIN | PONG, &[&payload]);
                }
                CLOSE => {
                    // The reason follows a status code of two bytes.
                    let reason = String::from_utf8_lossy(self.incoming.get(from + 2..to).unwrap_or_default());
                    bail!("the relay closed the connection: {reason}");
                }
                _ => {}
            }
        }
    }
}

/// Sends a GET request for a path beside the relay's URL, and returns the status of the response.
pub(crate) async fn get(url: &str, path: &str) -> anyhow::Result<u16> {
    let host = Address::of(url)?.host;
    let request = Request::get(format!("http://{host}{path}")).body(Vec::new())?;
    let connecting = Connector::default().connect(url).await;
    let connection = connecting.with_context(|| format!("cannot connect to {url}"))?;
    let response = async {
        send(connection, request, Some(usize::MAX))
            .await
            .map_err(io::Error::other)
    };
    Ok(with_timeout(url, response).await?.status().as_u16())
}

/// Waits for a response, with a timeout. The operating system accepts connections even for a relay that hangs.
async fn with_timeout<T>(url: &str, read: impl Future<Output = io::Result<T>>) -> anyhow::Result<T> {
    let read = tokio::time::timeout(ANSWER_TIMEOUT, read).await;
    Ok(read.with_context(|| format!("{url} did not respond in time"))??)
}

/// Connects to the host of a URL, and sends the request to upgrade to WebSocket.
async fn begin_handshake(url: &str, request: &str) -> anyhow::Result<TcpStream> {
    let Address {
        host, default_port, ..
    } = Address::of(url)?;
    let address = format!("{host}{default_port}");
    let mut stream = TcpStream::connect(&address)
        .await
        .with_context(|| format!("cannot connect to {url}"))?;
    stream.set_nodelay(true)?;
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}

/// The parts of a `ws://` URL.
struct Address<'a> {
    /// The host, with the port if the URL has one.
    host: &'a str,
    /// `:80` if the URL has no port, and otherwise empty.
    default_port: &'static str,
    /// The path without its first slash.
    path: &'a str,
}

impl<'a> Address<'a> {
    fn of(url: &'a str) -> anyhow::Result<Self> {
        let rest = url
            .strip_prefix("ws://")
            .with_context(|| format!("cannot measure {url}: only ws:// URLs are supported"))?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let default_port = if host.contains(':') { "" } else { ":80" };
        Ok(Self {
            host,
            default_port,
            path,
        })
    }
}

/// The location of a complete message.
enum MessageLocation {
    /// A range of `incoming`.
    InPlace(Range<usize>),
    /// In `assembled`.
    Assembled,
}

#[cfg(test)]
mod tests {
    use super::{Reply, Socket, event_key, get};

    #[tokio::test(start_paused = true)]
    #[ignore = "slow"]
    async fn a_relay_that_hangs_is_an_error() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("ws://{}", silent.local_addr().unwrap());
        for error in [Socket::connect(&url).await.err(), get(&url, "/").await.err()] {
            assert_eq!(
                error.unwrap().to_string(),
                format!("{url} did not respond in time")
            );
        }
    }

    #[test]
    #[ignore = "slow"]
    fn the_first_bytes_give_the_type_of_a_reply() {
        let id = "ab".repeat(32);
        for (text, accepted) in [
            (format!("[\"OK\",\"{id}\",true,\"\"]"), true),
            (format!("[\"OK\", \"{id}\", true, \"\"]"), true),
            (format!("[\"OK\",\"{id}\",false,\"invalid: not true\"]"), false),
        ] {
            assert_eq!(
                Reply::of(text.as_bytes()),
                Reply::Ok {
                    id: id.as_bytes(),
                    accepted
                }
            );
        }
        assert_eq!(Reply::of(b"[\"EOSE\",\"s\"]"), Reply::Eose);
        assert_eq!(Reply::of(b"[\"EVENT\",\"s\",{}]"), Reply::Event);
        assert_eq!(Reply::of(b"[\"NOTICE\",\"x\"]"), Reply::Other);
        assert_eq!(Reply::of(b"[\"OK\",\"short"), Reply::Other);
    }

    #[test]
    #[ignore = "slow"]
    fn the_id_of_an_event_is_found_in_any_position() {
        let json = br#"{"content":"\"id\":\"0000000000000000\"","id": "00000000000000ff00","kind":1}"#;
        assert_eq!(event_key(json), Some(255));
    }
}
