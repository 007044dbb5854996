//! Generated histories of one connection, in which requests, commits, an `AUTH` and the end of the wait interleave.

use std::{
    collections::BTreeMap,
    pin::{Pin, pin},
    sync::Arc,
};

use esker_events_api::{EventStore as _, Options};
use esker_events_memory::MemoryStore;
use esker_live::{Budget, Outbound, OutboundLimits};
use esker_nostr::{Keys, kind};
use esker_testing::{poll_while, random::Random, thorough::scaled};
use futures_util::{FutureExt as _, future::BoxFuture};
use serde_json::{Value, json};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::{AuthWait, Session};
use crate::{
    client::Client,
    handlers::Handlers,
    node::Node,
    policy::{Policies, ReadPolicy, ReadRequest, ReadVerdict},
    protocol::Relay,
    settings::{FixedSettings, Rules, Settings, tests::NOW},
};

const USER: u64 = 1;
const OTHER: u64 = 2;

/// A read policy that lets the rest of the connection run before it answers.
struct Slow;

impl ReadPolicy for Slow {
    fn check<'a>(&'a self, _: ReadRequest<'a>) -> BoxFuture<'a, ReadVerdict> {
        yield_now().map(|()| ReadVerdict::Accept).boxed()
    }
}

fn connect(store: &Arc<MemoryStore>) -> Session {
    let mut fixed = FixedSettings {
        private_kinds: [kind::GIFT_WRAP].into_iter().collect(),
        ..FixedSettings::default()
    };
    // A page then has one event, so a query can be interrupted.
    fixed.limits.outbound_bytes = 2;
    let rules = Rules {
        auth_wait_ms: u32::MAX,
        eose_hints: true,
        ..Rules::default()
    };

    let node = Node::in_memory(Arc::clone(store) as _, Settings::new(fixed, rules));
    let handlers = Handlers::new(&node, Vec::new(), Vec::new());
    let policies = Arc::new(Policies::new(&node, Vec::new()));
    let relay = Relay::start(&handlers, policies, vec![Arc::new(Slow)], Budget::new(1 << 30)).unwrap();

    let mut client = Client::new([127, 0, 0, 1].into());
    client.is_local = true;
    Session::new(
        relay,
        Arc::new(client),
        Arc::new(Outbound::new(OutboundLimits::default())),
    )
}

/// What a subscription has received: the contents of its events, and `EOSE`.
type Received = Vec<String>;

struct History<'a> {
    store: &'a MemoryStore,
    session: &'a Session,
    queries: Pin<&'a mut dyn Future<Output = std::convert::Infallible>>,
    random: Random,
    /// The contents of the mentions and of the user's gift wraps.
    mentions: Vec<String>,
    wraps: Vec<String>,
    /// The open subscriptions, each with the gift wraps that were stored before it.
    open: BTreeMap<String, Vec<String>>,
    received: BTreeMap<String, Received>,
    has_key: bool,
    /// True if the wait was over before the `AUTH`.
    is_late: bool,
}

impl History<'_> {
    async fn step(&mut self, name: String) {
        match self.random.below(12) {
            0..3 => {
                let filter =
                    json!({ "kinds": [1, 1059], "#p": [Keys::from_seed(USER).public().to_string()] });
                self.open.insert(name.clone(), self.wraps.clone());
                self.send(json!(["REQ", name, filter])).await;
            }
            3 => {
                if let Some((id, _)) = self.open.pop_first() {
                    self.send(json!(["CLOSE", id])).await;
                }
            }
            4 => {
                let challenge = self.session.client.challenge();
                let tags = [vec!["relay", "ws://localhost"], vec!["challenge", &challenge]];
                let proof = Keys::from_seed(USER).sign(kind::AUTH, NOW, &tags, "");
                self.is_late |= !self.has_key && matches!(self.session.lock().auth_wait, AuthWait::Over);
                self.has_key = true;
                self.send(json!([
                    "AUTH",
                    serde_json::from_slice::<Value>(proof.json()).unwrap()
                ]))
                .await;
            }
            5..9 => self.commit(name).await,
            _ => self.run_queries(),
        }
    }

    async fn commit(&mut self, content: String) {
        let (kind, recipient) = self.random.pick(&[(1, USER), (1059, USER), (1059, OTHER)]);
        self.insert(kind, recipient, content).await;
    }

    async fn insert(&mut self, kind: u16, recipient: u64, content: String) {
        let key = Keys::from_seed(recipient).public().to_string();
        let event = Keys::from_seed(9).sign(kind, NOW, &[vec!["p", &key]], &content);
        self.store.insert(Arc::new(event)).await;
        match (kind, recipient) {
            (1, _) => self.mentions.push(content),
            (_, USER) => self.wraps.push(content),
            _ => {}
        }
    }

    /// Handles a message. Queries may run whenever that waits.
    async fn send(&mut self, message: Value) {
        let text = message.to_string();
        let mut handling = pin!(self.session.handle(text.as_bytes()));
        poll_while!(handling.as_mut().now_or_never().is_none(), {
            self.receive();
            if self.random.once_in(2) {
                self.run_queries();
            }
            yield_now().await;
        });
    }

    fn run_queries(&mut self) {
        if self.random.once_in(4) {
            self.end_wait();
        }
        assert!(self.queries.as_mut().now_or_never().is_none());
        self.receive();
    }

    fn end_wait(&self) {
        if let AuthWait::Until(end) = &mut self.session.lock().auth_wait {
            *end = Instant::now();
            self.session.read_queued.notify_one();
        }
    }

    fn receive(&mut self) {
        let mut frames = Vec::new();
        let _ = self.session.outbound.next(&mut frames, usize::MAX).now_or_never();
        for frame in frames {
            let message: Value = serde_json::from_slice(&frame.parts().concat()).unwrap();
            let item = match message[0].as_str().unwrap() {
                "EVENT" => message[2]["content"].as_str().unwrap(),
                "EOSE" => "EOSE",
                "AUTH" | "OK" => continue,
                _ => panic!("{message}"),
            };
            assert!(self.expected().iter().any(|allowed| allowed == item), "{message}");

            let received = self
                .received
                .entry(message[1].as_str().unwrap().into())
                .or_default();
            assert!(
                !received.iter().any(|earlier| earlier == item),
                "twice: {message}"
            );
            received.push(item.to_owned());
        }
    }

    /// Everything that an open subscription must receive in the end, and all that any subscription may receive.
    fn expected(&self) -> Received {
        let wraps = if self.has_key { &self.wraps[..] } else { &[] };
        [&self.mentions[..], wraps, &["EOSE".to_owned()]].concat()
    }

    async fn receive_the_rest(&mut self) {
        let count = self.expected().len();
        poll_while!(
            self.open
                .keys()
                .any(|id| self.received.get(id).map_or(0, Vec::len) < count),
            {
                self.end_wait();
                self.run_queries();
                yield_now().await;
            }
        );
    }
}

#[tokio::test]
async fn relay_216_each_event_and_eose_arrives_once_whenever_the_client_authenticates() {
    let (mut in_time, mut late) = (0, 0);
    for seed in 0..scaled(100, 3000) {
        let store = Arc::new(MemoryStore::open(Options::default()));
        let session = connect(&store);
        let mut history = History {
            store: &store,
            session: &session,
            queries: pin!(session.answer_queries()),
            random: Random::new(seed),
            mentions: Vec::new(),
            wraps: Vec::new(),
            open: BTreeMap::new(),
            received: BTreeMap::new(),
            has_key: false,
            is_late: false,
        };
        println!("seed {seed}");
        for step in 0..20 {
            history.step(format!("{step:02}")).await;
        }

        // A second copy of an event would come before the last one.
        history.receive_the_rest().await;
        history.insert(1, USER, "last".to_owned()).await;
        history.receive_the_rest().await;

        late += usize::from(history.is_late);
        if history.has_key && !history.is_late {
            in_time += 1;
            for (id, wraps) in &history.open {
                let stored = history.received[id].split(|item| item == "EOSE").next().unwrap();
                assert!(wraps.iter().all(|wrap| stored.contains(wrap)), "{id}: {stored:?}");
            }
        }
    }
    assert!(in_time > 0 && late > 0, "{in_time} in time, {late} late");
}

#[tokio::test(start_paused = true)]
async fn relay_216_a_connection_waits_once_and_for_the_configured_time() {
    let session = connect(&Arc::new(MemoryStore::open(Options::default())));
    let wait = std::time::Duration::from_millis(u32::MAX.into());
    let began = Instant::now();

    let client = async {
        for id in ["first", "second"] {
            session
                .handle(json!(["REQ", id, { "kinds": [1, 1059] }]).to_string().as_bytes())
                .await;
            let mut frames = Vec::new();
            while frames.len() < 2 {
                session.outbound.next(&mut frames, usize::MAX).await.unwrap();
            }
            assert_eq!(
                frames[1].parts()[0],
                json!(["EOSE", id, ["auth"]]).to_string().as_bytes()
            );
            assert_eq!(began.elapsed().as_secs(), wait.as_secs(), "{id}");
        }
    };
    tokio::select! {
        () = client => {}
        never = session.answer_queries() => match never {},
    }
}

#[tokio::test(start_paused = true)]
async fn relay_216_the_wait_begins_with_the_first_challenge_and_ends_for_all_requests_at_once() {
    let session = connect(&Arc::new(MemoryStore::open(Options::default())));
    let wait = std::time::Duration::from_millis(u32::MAX.into());
    let began = Instant::now();

    let client = async {
        for id in ["first", "second"] {
            sleep(wait / 2).await;
            session
                .handle(json!(["REQ", id, { "kinds": [1, 1059] }]).to_string().as_bytes())
                .await;
        }

        let mut frames = Vec::new();
        while frames.len() < 4 {
            session.outbound.next(&mut frames, usize::MAX).await.unwrap();
            if frames
                .iter()
                .any(|frame| frame.parts()[0].starts_with(b"[\"EOSE"))
            {
                assert_eq!(began.elapsed().as_secs(), (wait / 2 + wait).as_secs());
            }
        }
    };
    tokio::select! {
        () = client => {}
        never = session.answer_queries() => match never {},
    }
}
