//! A relay on a free port of the loopback address, and clients for it.

use std::{
    net::{Ipv4Addr, SocketAddr},
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{Clock, EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, Keys};
use esker_relay::{Builder, Config, Counters, Limits, Policy, Rules, Server};
use esker_testing::websocket::WebSocket;
pub(crate) use esker_testing::websocket::patiently;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    sync::oneshot,
    task::JoinHandle,
};
use tokio_tungstenite::{MaybeTlsStream, tungstenite};

/// The fixed time of all tests.
pub(crate) const NOW: i64 = 1_700_000_000;

/// Waits for a condition that other tasks bring about.
pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    patiently(async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

pub(crate) struct TestRelay {
    pub(crate) address: SocketAddr,
    pub(crate) store: Arc<dyn EventStore>,
    pub(crate) counters: Arc<Counters>,
    stop: Option<oneshot::Sender<()>>,
    pub(crate) running: JoinHandle<()>,
}

impl TestRelay {
    pub(crate) fn start() -> Self {
        Self::with_limits(Limits::default())
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        Self::with_store(limits, Arc::new(memory()))
    }

    pub(crate) fn with_store(limits: Limits, store: Arc<dyn EventStore>) -> Self {
        Self::with_policies(limits, store, Vec::new())
    }

    pub(crate) fn with_policies(
        limits: Limits,
        store: Arc<dyn EventStore>,
        policies: Vec<Arc<dyn Policy>>,
    ) -> Self {
        let builder = configured(Config { limits, ..config() });
        Self::on(policies.into_iter().fold(builder, Builder::write_policy), store)
    }

    /// A relay whose information document is long.
    pub(crate) fn with_description(limits: Limits, description: String) -> Self {
        let builder = configured(Config { limits, ..config() });
        Self::in_memory(builder.rules(|rules| rules.info.description = description))
    }

    /// A relay that has a public URL, as has its store.
    pub(crate) fn with_url(url: &str) -> Self {
        let options = Options {
            clock: Clock::manual(NOW),
            relay_urls: vec![url.into()],
            ..Options::default()
        };
        let builder = builder().rules(|rules| rules.info.url = url.into());
        Self::on(builder, Arc::new(MemoryStore::open(options)))
    }

    pub(crate) fn with_config(config: Config, store: Arc<dyn EventStore>) -> Self {
        Self::on(configured(config), store)
    }

    pub(crate) fn on(builder: Builder, store: Arc<dyn EventStore>) -> Self {
        Self::run(builder.build(Arc::clone(&store)).unwrap(), store)
    }

    pub(crate) fn in_memory(builder: Builder) -> Self {
        Self::on(builder, Arc::new(memory()))
    }

    /// A relay with one operator, the seed 100, and with these rules.
    pub(crate) fn with_rules(edit: impl FnOnce(&mut Rules) + Send + 'static) -> Self {
        Self::built(builder().rules(edit))
    }

    /// The same for any builder.
    pub(crate) fn built(builder: Builder) -> Self {
        Self::in_memory(builder.rules(add_operator))
    }

    /// Runs a server whose first relay has this store.
    pub(crate) fn run(server: Server, store: Arc<dyn EventStore>) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (address, counters) = (server.local_addr(), server.counters());
        let running = tokio::spawn(server.run(async {
            let _ = stopped.await;
        }));
        Self {
            address,
            store,
            counters,
            stop: Some(stop),
            running,
        }
    }

    /// Begins the shutdown.
    pub(crate) fn stop(&mut self) {
        let _ = self.stop.take().unwrap().send(());
    }

    /// A client that has received its challenge.
    pub(crate) async fn connect(&self) -> Client {
        let mut client = self.connect_at_once().await;
        assert_eq!(client.hear().await[0], "AUTH");
        client
    }

    pub(crate) async fn connect_at_once(&self) -> Client {
        Client(WebSocket::connect(&format!("ws://{}/", self.address)).await)
    }

    /// A client that means the relay by this URL.
    pub(crate) async fn connect_to(&self, url: &str) -> Result<Client, tungstenite::Error> {
        let stream = patiently(TcpStream::connect(self.address)).await.unwrap();
        let mut client = Client(WebSocket::upgrade(url, MaybeTlsStream::Plain(stream)).await?);
        assert_eq!(client.hear().await[0], "AUTH");
        Ok(client)
    }

    pub(crate) async fn store(&self, events: &[Event]) {
        let events = events.iter().cloned().map(Arc::new).collect();
        self.store.insert_batch(events).await;
    }
}

pub(crate) fn config() -> Config {
    Config {
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        clock: Clock::manual(NOW),
        ..Config::default()
    }
}

/// The builder of a relay with these options and the name of all tests.
pub(crate) fn configured(config: Config) -> Builder {
    talkative()
        .config(config)
        .rules(|rules| rules.info.name = "Test relay".into())
}

/// Makes a relay tell its clients all that it can, at once: the challenge, and the hints of `EOSE`. The program's tests use the defaults.
pub(crate) fn tell_all(rules: &mut Rules) {
    rules.auth_on_demand = false;
    rules.auth_wait_ms = 0;
    rules.eose_hints = true;
}

pub(crate) fn talkative() -> Builder {
    Server::builder().rules(tell_all)
}

pub(crate) fn builder() -> Builder {
    configured(config())
}

/// Makes the seed 100 an operator.
pub(crate) fn add_operator(rules: &mut Rules) {
    rules.operators.push(Keys::from_seed(100).public());
}

pub(crate) fn memory() -> MemoryStore {
    MemoryStore::open(Options {
        clock: Clock::manual(NOW),
        ..Options::default()
    })
}

pub(crate) fn note(author: u64, ago: i64, content: &str) -> Event {
    Keys::from_seed(author).sign(1, NOW - ago, &[] as &[Vec<&str>], content)
}

/// The public key of a seed, in hexadecimal.
pub(crate) fn key(seed: u64) -> String {
    Keys::from_seed(seed).public().to_string()
}

pub(crate) fn sign(seed: u64, kind: u16, tags: &[Vec<&str>], content: &str) -> Event {
    Keys::from_seed(seed).sign(kind, NOW, tags, content)
}

pub(crate) fn text(event: &Event) -> String {
    String::from_utf8(event.json().to_vec()).unwrap()
}

pub(crate) fn value(event: &Event) -> Value {
    serde_json::from_slice(event.json()).unwrap()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

pub(crate) fn id(event: &Event) -> String {
    value(event)["id"].as_str().unwrap().to_owned()
}

/// A connection, with the exchanges that these tests repeat.
pub(crate) struct Client(WebSocket);

impl Deref for Client {
    type Target = WebSocket;

    fn deref(&self) -> &WebSocket {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut WebSocket {
        &mut self.0
    }
}

impl Client {
    /// Publishes an event, and returns the flag and the text of its OK.
    pub(crate) async fn publish(&mut self, event: &Event) -> (bool, String) {
        let ok = self.ask(format!("[\"EVENT\",{}]", text(event))).await;
        assert_eq!((&ok[0], &ok[1]), (&json!("OK"), &json!(id(event))));
        (ok[2].as_bool().unwrap(), ok[3].as_str().unwrap().to_owned())
    }

    /// The ids of a subscription's events up to its EOSE, in order.
    pub(crate) async fn stored(&mut self, subscription: &str) -> Vec<String> {
        let mut ids = Vec::new();
        loop {
            let message = self.hear().await;
            assert_eq!(message[1], subscription, "{message}");
            match message[0].as_str().unwrap() {
                "EVENT" => ids.push(message[2]["id"].as_str().unwrap().to_owned()),
                "EOSE" => return ids,
                _ => panic!("unexpected: {message}"),
            }
        }
    }

    pub(crate) async fn req(&mut self, subscription: &str, filters: &str) -> Vec<String> {
        self.say(format!("[\"REQ\",\"{subscription}\",{filters}]")).await;
        self.stored(subscription).await
    }

    /// Checks that the connection works: the next message must be the answer to a new query.
    pub(crate) async fn lives(&mut self) {
        let answer = self.ask("[\"REQ\",\"alive?\",{\"ids\":[]}]").await;
        assert_eq!(answer, json!(["EOSE", "alive?", ["finish"]]));
        self.say("[\"CLOSE\",\"alive?\"]").await;
    }
}

/// A client of raw bytes.
pub(crate) struct Raw(pub(crate) TcpStream);

/// A frame from the relay: its first byte and its payload.
pub(crate) type RawFrame = (u8, Vec<u8>);

impl Raw {
    pub(crate) async fn open(relay: &TestRelay) -> Self {
        Self(patiently(TcpStream::connect(relay.address)).await.unwrap())
    }

    /// Opens a WebSocket with a small receive window, so that the socket buffers hold little.
    pub(crate) async fn upgrade(relay: &TestRelay) -> Self {
        Self::upgrade_from(relay, Ipv4Addr::LOCALHOST).await
    }

    /// Opens such a WebSocket from another loopback address.
    pub(crate) async fn upgrade_from(relay: &TestRelay, address: Ipv4Addr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((address, 0).into()).unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut raw = Self(patiently(socket.connect(relay.address)).await.unwrap());
        let response = raw
            .request(
                "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                 Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
            )
            .await;
        assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
        assert_eq!(raw.hear().await[0], "AUTH");
        raw
    }

    /// Sends a request and reads the head of the response.
    pub(crate) async fn request(&mut self, request: &str) -> String {
        self.send(request.as_bytes()).await;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            match patiently(self.0.read_u8()).await {
                Ok(byte) => head.push(byte),
                Err(error) => panic!("{error} after {:?}", String::from_utf8_lossy(&head)),
            }
        }
        String::from_utf8(head).unwrap()
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        patiently(self.0.write_all(bytes)).await.unwrap();
    }

    /// Sends a masked frame.
    pub(crate) async fn frame(&mut self, first: u8, payload: &[u8]) {
        self.send(&masked(first, payload)).await;
    }

    /// The next frame; `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Option<RawFrame> {
        let first = patiently(self.0.read_u8()).await.ok()?;
        let len = match patiently(self.0.read_u8()).await.unwrap() {
            126 => usize::from(patiently(self.0.read_u16()).await.unwrap()),
            127 => usize::try_from(patiently(self.0.read_u64()).await.unwrap()).unwrap(),
            short => usize::from(short),
        };
        let mut payload = vec![0; len];
        patiently(self.0.read_exact(&mut payload)).await.ok()?;
        Some((first, payload))
    }

    /// The next frame, which must be a text message.
    pub(crate) async fn hear(&mut self) -> Value {
        let (first, payload) = self.next().await.expect("the connection is open");
        assert_eq!(first, 0x81, "{payload:?}");
        serde_json::from_slice(&payload).unwrap()
    }

    /// The code and reason of the next frame, which must be a close frame at the end of the stream.
    pub(crate) async fn closed(&mut self) -> (u16, String) {
        let (first, payload) = self.next().await.expect("a close frame");
        assert_eq!(first, 0x88, "{}", String::from_utf8_lossy(&payload));
        assert_eq!(self.next().await, None);
        let (code, reason) = payload.split_first_chunk().expect("a close code");
        (
            u16::from_be_bytes(*code),
            String::from_utf8(reason.to_vec()).unwrap(),
        )
    }
}

pub(crate) fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [0x12, 0x34, 0x56, 0x78];
    let mut bytes = vec![first];
    match payload.len() {
        len @ 0..126 => bytes.push(0x80 | u8::try_from(len).unwrap()),
        len @ 126..65_536 => {
            bytes.push(0x80 | 126);
            bytes.extend_from_slice(&u16::try_from(len).unwrap().to_be_bytes());
        }
        len => {
            bytes.push(0x80 | 127);
            bytes.extend_from_slice(&(len as u64).to_be_bytes());
        }
    }
    bytes.extend_from_slice(&mask);
    bytes.extend(
        payload
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, key)| byte ^ key),
    );
    bytes
}
