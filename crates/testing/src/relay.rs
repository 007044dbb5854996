//! A Nostr relay whose limits and faults a test chooses. It shares no code with Esker's, and checks no signature.

mod delay;
mod script;
mod session;

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream},
    net::TcpListener,
    sync::broadcast,
    time::Instant,
};

pub use self::script::{Auth, Fault, Oversize, Rate, Reconciliation, Script};
use crate::random::Random;

/// A scripted relay. Clones share it.
#[derive(Clone)]
pub struct ScriptedRelay(Arc<SharedRelay>);

struct SharedRelay {
    state: Mutex<RelayState>,
    /// Carries each accepted event to the connections. `None` ends all connections.
    live_events: broadcast::Sender<Option<Arc<Value>>>,
}

struct RelayState {
    script: Script,
    /// By time and id.
    events: BTreeMap<(i64, String), Arc<Value>>,
    is_down: bool,
    random: Random,
    /// The times of the events and the requests that the rates have let through, by sender.
    recent: HashMap<String, VecDeque<Instant>>,
    /// The messages that clients have sent.
    heard: Vec<Value>,
    /// The stored events that were sent in answer to a `REQ`.
    served: Vec<Arc<Value>>,
}

impl ScriptedRelay {
    /// Creates an empty relay.
    pub fn new(script: Script) -> Self {
        let state = RelayState {
            random: Random::new(script.seed),
            script,
            events: BTreeMap::new(),
            is_down: false,
            recent: HashMap::new(),
            heard: Vec::new(),
            served: Vec::new(),
        };
        Self(Arc::new(SharedRelay {
            state: Mutex::new(state),
            live_events: broadcast::Sender::new(1 << 14),
        }))
    }

    fn state(&self) -> MutexGuard<'_, RelayState> {
        self.0.state.lock().unwrap()
    }

    /// Changes the script.
    pub fn change(&self, edit: impl FnOnce(&mut Script)) {
        edit(&mut self.state().script);
    }

    /// Accepts an event, as if another client had sent it. Returns whether it is new.
    pub fn add(&self, json: &[u8]) -> bool {
        let event: Arc<Value> = Arc::new(serde_json::from_slice(json).unwrap());
        let key = (
            event["created_at"].as_i64().unwrap(),
            event["id"].as_str().unwrap().to_owned(),
        );
        let is_ephemeral = (20_000..30_000).contains(&event["kind"].as_u64().unwrap());
        let is_new = is_ephemeral || self.state().events.insert(key, Arc::clone(&event)).is_none();
        if is_new {
            let _nobody_listens = self.0.live_events.send(Some(event));
        }
        is_new
    }

    /// Removes the events whose time a function selects. Open reconciliations go on listing them.
    pub fn remove(&self, is_selected: impl Fn(i64) -> bool) {
        self.state().events.retain(|(time, _), _| !is_selected(*time));
    }

    /// The ids of the stored events.
    pub fn ids(&self) -> Vec<String> {
        self.state().events.keys().map(|(_, id)| id.clone()).collect()
    }

    /// The messages with this verb that clients have sent.
    pub fn heard(&self, verb: &str) -> Vec<Value> {
        self.state()
            .heard
            .iter()
            .filter(|message| message[0] == verb)
            .cloned()
            .collect()
    }

    /// The number of the first message that a function selects, as [`Script::faults`] counts them.
    pub fn number_of(&self, is_selected: impl Fn(&Value) -> bool) -> Option<usize> {
        Some(self.state().heard.iter().position(is_selected)? + 1)
    }

    /// The stored events that were sent in answer to a `REQ` since the last call, with repetitions.
    pub fn take_served(&self) -> Vec<Arc<Value>> {
        std::mem::take(&mut self.state().served)
    }

    /// Ends all connections, and refuses new ones while it is down.
    pub fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
        if is_down {
            let _nobody_listens = self.0.live_events.send(None);
        }
    }

    /// A connection within this process, which works under tokio's paused clock. It awaits the WebSocket handshake.
    pub fn dial(&self) -> DuplexStream {
        let (client, server) = tokio::io::duplex(4 << 20);
        let delay = self.state().script.delay;
        self.accept(delay::delayed(server, delay));
        client
    }

    /// Serves on a free port of the loopback interface for as long as the process runs, and returns the URL.
    pub fn listen(&self) -> String {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap());
        let relay = self.clone();

        let serve = async move {
            let listener = TcpListener::from_std(listener).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                relay.accept(stream);
            }
        };
        std::thread::spawn(|| {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap()
                .block_on(serve);
        });
        url
    }

    fn accept(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        if !self.state().is_down {
            tokio::spawn(session::serve(
                self.clone(),
                stream,
                self.0.live_events.subscribe(),
            ));
        }
    }
}
