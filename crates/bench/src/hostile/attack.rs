//! The attacks, each as the bytes that a connection sends.
//!
//! `esker bench hostile` and `esker bench soak` send them to a relay, to measure how well it keeps serving other
//! clients.

use clap::ValueEnum;
use esker_events_api::Clock;
use esker_nostr::{Event, Keys};
use flate2::{Compress, Compression, FlushCompress};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::client::{COMPRESSED_FRAME, MESSAGE_FRAME, Socket, write_frame};

/// One kind of attack. They run in this order, and the last one removes the events that the others use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Attack {
    /// REQs of everything, without pause
    Req,
    /// Subscriptions that are opened, replaced and closed without pause
    Churn,
    /// COUNTs of everything and of several filters, without pause
    Count,
    /// Messages that are not JSON, then a frame that breaks the protocol, on ever new connections
    Malformed,
    /// One stored event, offered without pause
    Duplicates,
    /// Events with wrong signatures, without pause
    Signatures,
    /// Valid events that are not stored, without pause
    Ephemeral,
    /// Messages of 1 MiB of white space, compressed to 1 KiB
    Deflate,
    /// REQs of everything whose answers are not read
    Unread,
    /// Messages of 1 MiB without their last byte
    Unfinished,
    /// Subscriptions with thousands of values in their filters, without pause
    Filters,
    /// A request to vanish, for the author of all events
    Vanish,
}

const LARGE_MESSAGE_BYTES: usize = 1 << 20;

impl Attack {
    /// The name in the report.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Req => "REQ of everything",
            Self::Churn => "subscription churn",
            Self::Count => "COUNT of everything",
            Self::Malformed => "malformed messages",
            Self::Duplicates => "duplicates",
            Self::Signatures => "wrong signatures",
            Self::Ephemeral => "ephemeral events",
            Self::Deflate => "deflated white space",
            Self::Unread => "answers not read",
            Self::Unfinished => "unfinished messages",
            Self::Filters => "long filters",
            Self::Vanish => "request to vanish",
        }
    }

    /// Returns the WebSocket frames that one round of the attack sends. `author` signs its events.
    fn bytes(self, author: &Keys) -> Vec<u8> {
        let now = Clock::system().now();

        match self {
            Self::Req => messages([r#"["REQ","a",{}]"#]),
            // The ids repeat with different periods, so some `REQ`s replace an open subscription and others open a new
            // one.
            Self::Churn => messages((0..100).flat_map(|number| {
                let request = format!(r#"["REQ","{}",{{"limit":1}}]"#, number % 10);
                [request, format!(r#"["CLOSE","{}"]"#, number % 7)]
            })),
            Self::Count => messages([r#"["COUNT","a",{}]"#, r#"["COUNT","b",{},{"kinds":[1]}]"#]),
            Self::Malformed => {
                let mut bytes = messages([r#"["EVENT",{"id":"#; 100]);
                // A final frame (0x80) with opcode 3, which the WebSocket protocol reserves.
                write_frame(&mut bytes, 0x83, &[]);
                bytes
            }
            Self::Duplicates => messages([event_message(note(author, now, 0).json())]),
            // Numbers from the top of the range keep these notes apart from the stored ones, which would count as
            // duplicates.
            Self::Signatures => messages(
                (0..100).map(|number| event_message(&forged(&note(author, now, usize::MAX - number)))),
            ),
            Self::Ephemeral => messages((0..100).map(|number| {
                let event = author.sign(20_001, now, &[] as &[Vec<&str>], &format!("number {number}"));
                event_message(event.json())
            })),
            Self::Deflate => {
                let close = r#"["CLOSE","a"]"#;
                let message = format!("{}{close}", " ".repeat(LARGE_MESSAGE_BYTES - close.len()));
                let mut bytes = Vec::new();
                write_frame(&mut bytes, COMPRESSED_FRAME, &[&deflate(message.as_bytes())]);
                bytes
            }
            Self::Unread => messages((0..40).map(|number| format!(r#"["REQ","{number}",{{}}]"#))),
            Self::Unfinished => {
                let mut bytes = Vec::new();
                write_frame(&mut bytes, MESSAGE_FRAME, &[&vec![b' '; LARGE_MESSAGE_BYTES]]);
                bytes.pop();
                bytes
            }
            // 14,000 keys of 67 bytes keep each message just below 1 MiB.
            Self::Filters => messages((0..3).map(|number| {
                let authors: Vec<_> = (0..14_000)
                    .map(|author| format!("\"{:064x}\"", number * 100_000 + author))
                    .collect();
                format!(r#"["REQ","{number}",{{"authors":[{}]}}]"#, authors.join(","))
            })),
            Self::Vanish => {
                // Kind 62 asks a relay to delete all events of the author (NIP-62).
                let request = author.sign(62, now, &[vec!["relay", "ALL_RELAYS"]], "");
                messages([event_message(request.json())])
            }
        }
    }

    /// Returns `true` if a connection sends its bytes again and again. Otherwise it sends them once and stays open.
    fn repeats(self) -> bool {
        !matches!(self, Self::Unread | Self::Unfinished | Self::Vanish)
    }
}

/// An attack with its bytes.
pub(crate) struct PreparedAttack {
    attack: Attack,
    bytes: Vec<u8>,
}

impl PreparedAttack {
    /// Prepares an attack. `None` if the relay does not support the compression that it needs.
    pub(crate) async fn new(attack: Attack, author: &Keys, url: &str) -> anyhow::Result<Option<Self>> {
        if attack == Attack::Deflate && Socket::connect_compressed(url).await?.is_none() {
            return Ok(None);
        }
        let bytes = attack.bytes(author);
        Ok(Some(Self { attack, bytes }))
    }

    /// Opens a WebSocket, and returns its raw stream. `None` if the relay declines compression that the attack needs.
    async fn connect(&self, url: &str) -> anyhow::Result<Option<TcpStream>> {
        let socket = if self.attack == Attack::Deflate {
            Socket::connect_compressed(url).await?
        } else {
            Some(Socket::connect(url).await?)
        };
        Ok(socket.map(Socket::into_stream))
    }

    /// Sends the bytes, and drops the answers unless the attack leaves them unread. Returns when the relay ends the
    /// connection.
    async fn attack(&self, stream: TcpStream) {
        let (mut read, mut write) = stream.into_split();
        let sending = async {
            while write.write_all(&self.bytes).await.is_ok() && self.attack.repeats() {}
            if !self.attack.repeats() {
                std::future::pending::<()>().await;
            }
        };
        let reading = async {
            if self.attack == Attack::Unread {
                std::future::pending::<()>().await;
            }
            let mut answers = vec![0; 1 << 16];
            while matches!(read.read(&mut answers).await, Ok(1..)) {}
        };
        tokio::select! {
            () = sending => {}
            () = reading => {}
        }
    }
}

/// Attacks on one connection at a time, without end.
pub(crate) async fn run(url: String, prepared: std::sync::Arc<PreparedAttack>) {
    loop {
        match prepared.connect(&url).await {
            Ok(Some(stream)) => prepared.attack(stream).await,
            // A relay that refuses connections is asked again, but not in a busy loop.
            _ => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
        }
    }
}

/// Sends the bytes of an attack once a second, each time on a new connection, without end.
pub(crate) async fn each_second(url: String, prepared: std::sync::Arc<PreparedAttack>) {
    loop {
        let mut connection = prepared.connect(&url).await;
        if let Ok(Some(stream)) = &mut connection {
            // The write fails if the relay has ended the connection.
            let _ = stream.write_all(&prepared.bytes).await;
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

/// A note that differs from others of its author by its number.
pub(crate) fn note(author: &Keys, created_at: i64, number: usize) -> Event {
    let tags = [vec!["t".to_owned(), format!("topic{}", number % 100)]];
    author.sign(
        1,
        created_at,
        &tags,
        &format!("note {number}. {}", "words ".repeat(40)),
    )
}

/// The event with another signature.
fn forged(event: &Event) -> Vec<u8> {
    let mut json = event.json().to_vec();
    let sig = b"\"sig\":\"";
    let digit = json
        .windows(sig.len())
        .rposition(|window| window == sig)
        .expect("an event has a signature")
        + sig.len();
    json[digit] = if json[digit] == b'0' { b'1' } else { b'0' };
    json
}

fn event_message(event: &[u8]) -> Vec<u8> {
    [b"[\"EVENT\",", event, b"]"].concat()
}

/// Encodes each text as one WebSocket frame.
fn messages<T: AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for text in texts {
        write_frame(&mut bytes, MESSAGE_FRAME, &[text.as_ref()]);
    }
    bytes
}

/// Compresses a message as RFC 7692 says.
fn deflate(message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(message.len());
    let zlib_header = false;
    Compress::new(Compression::best(), zlib_header)
        .compress_vec(message, &mut bytes, FlushCompress::Sync)
        .expect("the output has space");
    // The RFC leaves out the four bytes `00 00 FF FF` that end each flush.
    bytes.truncate(bytes.len() - 4);
    bytes
}

#[cfg(test)]
mod tests {
    use esker_nostr::{Event, EventFields as _, Keys};

    use super::{LARGE_MESSAGE_BYTES, deflate, forged, note};

    #[test]
    #[ignore = "slow"]
    fn a_forged_event_differs_only_in_its_signature() {
        let event = note(&Keys::from_seed(1), 1, 1);
        let forged = Event::parse(&forged(&event)).unwrap();
        assert_eq!((forged.id(), forged.verify().is_err()), (event.id(), true));
    }

    #[test]
    #[ignore = "slow"]
    fn white_space_is_deflated_to_a_thousandth() {
        assert!(deflate(&vec![b' '; LARGE_MESSAGE_BYTES]).len() < 1_100);
    }
}
