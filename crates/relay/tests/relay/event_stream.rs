//! `/changes`: clients that get the changes as server-sent events (RELAY-15).

use esker_nostr::Event;
use esker_relay::Limits;
use serde_json::Value;
use tokio::io::AsyncReadExt;

use crate::support::{Raw, TestRelay, note, patiently, until, value};

/// One record: its id, its type and its data.
#[derive(Debug, Default, PartialEq)]
struct Record {
    id: String,
    event: String,
    data: String,
}

impl Record {
    fn offset(&self) -> &str {
        self.id.split('@').next().unwrap()
    }
}

/// The response to a request for changes.
struct Stream {
    raw: Raw,
    text: String,
}

impl Stream {
    async fn open(relay: &TestRelay, query: &str, headers: &str) -> Result<Self, String> {
        let mut raw = Raw::open(relay).await;
        let request = format!("GET /changes{query} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        let head = raw.request(&request).await;
        if head.starts_with("HTTP/1.1 200 ") {
            assert!(head.contains("content-type: text/event-stream"), "{head}");
            assert!(head.contains("access-control-allow-origin: *"), "{head}");
            let text = String::new();
            return Ok(Self { raw, text });
        }
        let mut reason = String::new();
        patiently(raw.0.read_to_string(&mut reason)).await.unwrap();
        Err(format!("{} {reason}", head.split(' ').nth(1).unwrap()))
    }

    /// The next record, or `None` at the end.
    async fn next(&mut self) -> Option<Record> {
        while !self.text.contains("\n\n") {
            if !self.read_part().await {
                return None;
            }
        }
        let (record, rest) = self.text.split_once("\n\n").unwrap();
        let mut parsed = Record::default();
        for line in record.lines() {
            let (name, value) = line.split_once(':').unwrap();
            let value = value.trim_start().to_owned();
            match name {
                "" => {}
                "id" => parsed.id = value,
                "event" => parsed.event = value,
                "data" => parsed.data = value,
                other => panic!("{other}"),
            }
        }
        self.text = rest.into();
        Some(parsed)
    }

    /// Reads one part of the body (RFC 9112, 7.1). `false` at the end.
    async fn read_part(&mut self) -> bool {
        let mut size = Vec::new();
        while !size.ends_with(b"\r\n") {
            size.push(patiently(self.raw.0.read_u8()).await.unwrap());
        }
        let size = String::from_utf8(size).unwrap();
        let mut part = vec![0; usize::from_str_radix(size.trim(), 16).unwrap() + 2];
        patiently(self.raw.0.read_exact(&mut part)).await.unwrap();
        part.truncate(part.len() - 2);
        self.text.push_str(std::str::from_utf8(&part).unwrap());
        !part.is_empty()
    }

    async fn expect(&mut self, offset: i64, event: &Event) -> Record {
        let record = self.next().await.unwrap();
        assert_eq!(record.offset(), offset.to_string());
        assert_eq!(record.event, "");
        assert_eq!(serde_json::from_str::<Value>(&record.data).unwrap(), value(event));
        record
    }

    async fn expect_end(&mut self, offset: i64) {
        let record = self.next().await.unwrap();
        assert_eq!((record.offset(), &*record.event), (&*offset.to_string(), "eose"));
    }
}

#[tokio::test]
async fn relay_15_a_stream_continues_after_its_last_record() {
    let relay = TestRelay::start();
    // The second is older than the first, as gift wraps are.
    let notes = [
        note(1, 10, "one"),
        note(1, 500, "two\nlines"),
        note(2, 1, "three"),
    ];
    relay.store(&notes[..2]).await;
    let mut stream = Stream::open(&relay, "", "").await.unwrap();
    stream.expect(1, &notes[0]).await;
    let last = stream.expect(2, &notes[1]).await;
    stream.expect_end(2).await;
    relay.store(&notes[2..]).await;
    stream.expect(3, &notes[2]).await;
    drop(stream);

    // A browser repeats its first address, and names its last record.
    let headers = format!("Last-Event-ID: {}\r\n", last.id);
    let mut stream = Stream::open(&relay, "?since=0", &headers).await.unwrap();
    stream.expect(3, &notes[2]).await;
    stream.expect_end(3).await;
    drop(stream);

    let filter = "?filter=%7B%22kinds%22%3A%5B7%5D%7D&since=1&live=false";
    let mut stream = Stream::open(&relay, filter, "").await.unwrap();
    stream.expect_end(3).await;
    assert_eq!(stream.next().await, None);
    // Nothing is left of a client that has gone.
    until(async || relay.counters.sessions_open.get() == 0).await;
    until(async || relay.counters.subscriptions_open.get() == 0).await;
}

#[tokio::test]
async fn relay_15_a_stream_that_cannot_begin_is_refused_with_a_reason() {
    let relay = TestRelay::start();
    relay.store(&[note(1, 10, "one")]).await;
    for (query, reason) in [
        ("?since=-1", "400 invalid: `since`"),
        ("?kinds=1", "400 invalid: unknown parameter `kinds`"),
        ("?filter=%7B%22kind%22%3A1%7D", "400 invalid: "),
        ("?since=2", "400 invalid: the offset is from another store"),
        (
            "?since=1@0000000000000001",
            "400 invalid: the offset is from another store",
        ),
    ] {
        let refused = Stream::open(&relay, query, "").await.err().unwrap();
        assert!(refused.starts_with(reason), "{query}: {refused}");
    }
}

#[tokio::test]
async fn relay_15_a_stream_outlasts_the_time_of_a_request() {
    let limits = Limits {
        request_timeout_ms: 20,
        ping_interval_ms: 5,
        idle_timeout_ms: 1_000,
        ..Limits::default()
    };
    let relay = TestRelay::with_limits(limits);
    let mut stream = Stream::open(&relay, "", "").await.unwrap();
    stream.expect_end(0).await;
    // Pings keep it open. Each is a line that clients ignore.
    while stream.text.matches(":\n").count() < 4 {
        assert!(stream.read_part().await);
    }
    let event = note(1, 10, "late");
    relay.store(std::slice::from_ref(&event)).await;
    stream.expect(1, &event).await;
}

#[tokio::test]
async fn relay_15_a_stream_ends_when_the_relay_stops() {
    let mut relay = TestRelay::start();
    let mut stream = Stream::open(&relay, "", "").await.unwrap();
    stream.expect_end(0).await;
    relay.stop();
    assert_eq!(stream.next().await, None);
    patiently(&mut relay.running).await.unwrap();
}

#[tokio::test]
async fn relay_15_a_stream_that_nobody_reads_is_ended() {
    let limits = Limits {
        stall_timeout_ms: 50,
        request_timeout_ms: 200,
        ..Limits::default()
    };
    let relay = TestRelay::with_limits(limits);
    let content = "x".repeat(60_000);
    let notes: Vec<_> = (0..200).map(|n| note(1, n, &format!("{n} {content}"))).collect();
    relay.store(&notes).await;
    let mut raw = Raw::open(&relay).await;
    raw.send(b"GET /changes HTTP/1.1\r\nHost: x\r\n\r\n").await;
    until(async || relay.counters.queries.get() == 1).await;
    until(async || relay.counters.sessions_open.get() == 0).await;
    until(async || relay.counters.connections_open.get() == 0).await;
}
