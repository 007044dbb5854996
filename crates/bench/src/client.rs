//! A WebSocket client with little overhead, as it shares the machine with the measured relay. It speaks plain `ws://`,
//! masks with zeros, and reads uncompressed frames in place.

mod reply;

use std::{io, time::Duration};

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

pub(crate) use self::reply::{Reply, after, event_key, key};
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

/// The first byte of a message in one frame.
pub(crate) const MESSAGE_FRAME: u8 = FIN | TEXT;
/// The first byte of a compressed message in one frame (RFC 7692).
pub(crate) const COMPRESSED_FRAME: u8 = FIN | COMPRESSED | TEXT;
/// The bit that marks the last frame of a message.
const FIN: u8 = 0x80;
/// The bit RSV1.
const COMPRESSED: u8 = 0x40;
// The opcodes of frames (RFC 6455, section 5.2).
const CONTINUATION: u8 = 0x0;
const TEXT: u8 = 0x1;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xA;
const READ_BYTES: usize = 1 << 16;
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The time limit for an answer of a relay.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);

impl Socket {
    /// Connects to a `ws://host:port/path` URL.
    pub(crate) async fn connect(url: &str) -> anyhow::Result<Self> {
        Ok(Self::handshake(url, "").await?.0)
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
                    MessageLocation::InPlace(from, to) => &self.incoming[from..to],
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
    pub(crate) async fn eose(&mut self) -> anyhow::Result<()> {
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
    pub(crate) fn ready(&mut self) -> anyhow::Result<Option<&[u8]>> {
        Ok(match self.parse_frames()? {
            Some(MessageLocation::InPlace(from, to)) => Some(&self.incoming[from..to]),
            Some(MessageLocation::Assembled) => Some(&self.assembled),
            None => None,
        })
    }

    /// Parses the frames that have arrived until a message is complete. Answers pings and stores challenges meanwhile.
    fn parse_frames(&mut self) -> anyhow::Result<Option<MessageLocation>> {
        loop {
            let frame = &self.incoming[self.next_frame_at..];
            let Some(&[first, second]) = frame.first_chunk() else {
                return Ok(None);
            };

            // RFC 6455, section 5.2: the length has 7, 16 or 64 bits.
            let (header_length, length) = match second & 0x7F {
                126 => match frame.get(2..4) {
                    Some(bytes) => (4, usize::from(u16::from_be_bytes([bytes[0], bytes[1]]))),
                    None => return Ok(None),
                },
                127 => match frame.get(2..10).and_then(|bytes| bytes.try_into().ok()) {
                    Some(bytes) => (10, usize::try_from(u64::from_be_bytes(bytes))?),
                    None => return Ok(None),
                },
                length => (2, usize::from(length)),
            };

            ensure!(
                length <= MAX_MESSAGE_BYTES && second & 0x80 == 0,
                "the relay sent a frame that is too long or masked"
            );
            if frame.len() < header_length + length {
                return Ok(None);
            }

            let from = self.next_frame_at + header_length;
            let to = self.next_frame_at + header_length + length;
            self.next_frame_at = to;
            let is_final_frame = first & FIN != 0;
            let opcode = first & 0x0F;

            match opcode {
                TEXT if first & COMPRESSED != 0
                    && let Some(zlib) = &mut self.zlib =>
                {
                    ensure!(
                        is_final_frame,
                        "the relay sent a compressed message in several frames"
                    );
                    zlib.inflate(&self.incoming[from..to], &mut self.assembled, MAX_MESSAGE_BYTES)?;
                    if !self.assembled.starts_with(b"[\"AUTH\"") {
                        return Ok(Some(MessageLocation::Assembled));
                    }
                    self.challenge.clone_from(&self.assembled);
                }
                // The relay may send a challenge at any time, so a challenge is never returned as an answer.
                TEXT if is_final_frame && self.incoming[from..to].starts_with(b"[\"AUTH\"") => {
                    self.challenge = self.incoming[from..to].to_vec();
                }
                TEXT if is_final_frame => return Ok(Some(MessageLocation::InPlace(from, to))),
                TEXT | CONTINUATION => {
                    if opcode == TEXT {
                        self.assembled.clear();
                    }
                    self.assembled.extend_from_slice(&self.incoming[from..to]);
                    ensure!(
                        self.assembled.len() <= MAX_MESSAGE_BYTES,
                        "the relay sent a message that is too long"
                    );
                    if is_final_frame {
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

/// Appends a frame with this first byte.
pub(crate) fn write_frame(out: &mut Vec<u8>, first: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.push(first);
    // 0x80 marks the frame as masked, as a client's must be. 0x7E and 0x7F announce a length of 16 or 64 bits.
    match (u8::try_from(length), u16::try_from(length)) {
        (Ok(short @ ..126), _) => out.push(0x80 | short),
        (_, Ok(medium)) => {
            out.push(0x80 | 0x7E);
            out.extend(medium.to_be_bytes());
        }
        _ => {
            out.push(0x80 | 0x7F);
            out.extend((length as u64).to_be_bytes());
        }
    }
    // A masking key of zeros leaves the payload unchanged.
    out.extend([0; 4]);
    for part in parts {
        out.extend_from_slice(part);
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
    let Address { host, port, .. } = Address::of(url)?;
    let address = format!("{host}{port}");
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
    /// The default port with its colon, if the URL has none.
    port: &'static str,
    /// The path without its first slash.
    path: &'a str,
}

impl<'a> Address<'a> {
    fn of(url: &'a str) -> anyhow::Result<Self> {
        let rest = url
            .strip_prefix("ws://")
            .with_context(|| format!("cannot measure {url}: only ws:// URLs are supported"))?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let port = if host.contains(':') { "" } else { ":80" };
        Ok(Self { host, port, path })
    }
}

/// The location of a complete message.
enum MessageLocation {
    /// A range of `incoming`.
    InPlace(usize, usize),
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
