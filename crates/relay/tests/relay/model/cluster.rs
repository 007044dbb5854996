//! Two nodes, each with its own handles on one store.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::Store;
use esker_events::{Preset, internal::with_search};
use esker_events_api::{Clock, EventStore};
use esker_relay::{
    Config, Group, Keep, Node, Reloader, Rules, Server,
    internal::{CopySource, copy_store},
};
use esker_testing::postgres::Database;
use tempfile::TempDir;

use super::{
    expected::keys,
    history::{CENTRE, File, OWNER},
};
use crate::support::{NOW, TestRelay, config, memory};

/// The first store. Copies alternate between the two engines, so both need a database.
#[derive(Clone, Copy)]
pub(super) enum Engine<'d> {
    Memory,
    Sqlite(&'d Database),
    Postgres(&'d Database),
}

/// Where the stores of a cluster are.
enum StoreLocation {
    Memory(Arc<dyn EventStore>, Store),
    File(TempDir),
    Url(String),
}

impl StoreLocation {
    fn file() -> Self {
        Self::File(tempfile::tempdir().unwrap())
    }

    fn schema(database: &str) -> Self {
        static SCHEMAS: AtomicU32 = AtomicU32::new(0);
        let schema = SCHEMAS.fetch_add(1, Ordering::Relaxed);
        Self::Url(format!("{database}?schema=history_{schema}"))
    }

    async fn open(&self) -> (Arc<dyn EventStore>, Store) {
        let url = match self {
            Self::Memory(events, coordination) => return (Arc::clone(events), coordination.clone()),
            Self::File(folder) => folder.path().join("esker.db").display().to_string(),
            Self::Url(url) => url.clone(),
        };
        let preset = Preset::relay("wss://relay.example").search(false);
        let events = preset.open(&url).await.unwrap();
        (Arc::clone(events.store()), esker_coord::open(&url).await.unwrap())
    }
}

pub(super) struct RunningNode {
    pub(super) relay: TestRelay,
    pub(super) node: Arc<Node>,
    reloader: Reloader,
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<RunningNode>,
    /// The time of the relays. Locks keep the real one.
    pub(super) clock: Clock,
    location: StoreLocation,
    /// The destination of the copies so far.
    copy: Option<StoreLocation>,
    database: Option<String>,
    searches: bool,
}

fn rules(file: &File) -> Rules {
    let public = |people: &[u64]| people.iter().map(|person| keys(*person).public()).collect();
    let mut rules = Rules::default();
    crate::support::tell_all(&mut rules);
    rules.operators = vec![keys(OWNER).public()];
    rules.lists.authors.allowed = public(&file.allowed);
    rules.lists.authors.denied = public(&file.denied);
    rules.lists.kinds.allowed = [1, 3].into_iter().filter(|_| file.only_notes).collect();
    rules.lifted = vec![esker_relay::AccessLimit::Readers];
    rules.only_allowed_read = file.limits_readers;
    rules.demands.auth_to_read = file.auth_to_read;
    rules.demands.auth_to_write = file.auth_to_write;
    rules.accept_replies = file.accepts_replies;
    rules.accept_group_messages = file.accepts_group_messages;

    if let Some(name) = file.group {
        let follows_of = public(&[CENTRE]);
        rules.groups.push(Group {
            name: name.into(),
            follows_of,
            steps: 1,
            writes: Some(true),
            trust_follows: true,
            ..Group::default()
        });
        rules.retention.rules.push(Keep {
            group: Some(name.into()),
            ..Keep::default()
        });
    }

    if file.days.is_some() {
        // Only a rule that names contact lists removes them.
        rules.retention.rules.push(Keep {
            days: file.days,
            kinds: [3].into_iter().collect(),
            ..Keep::default()
        });
        rules.retention.rules.push(Keep {
            days: file.days,
            ..Keep::default()
        });
    }
    rules
}

impl Cluster {
    pub(super) async fn start(engine: Engine<'_>, searches: bool) -> Self {
        let (location, database) = match engine {
            Engine::Memory => {
                let coordination = Store::new(MemoryEngine::open(Options::default()));
                (StoreLocation::Memory(Arc::new(memory()), coordination), None)
            }
            Engine::Sqlite(database) => (StoreLocation::file(), Some(database.url())),
            Engine::Postgres(database) => (StoreLocation::schema(&database.url()), Some(database.url())),
        };
        let searches = searches && !matches!(engine, Engine::Memory);
        let mut cluster = Self {
            nodes: Vec::new(),
            clock: Clock::manual(NOW),
            location,
            copy: None,
            database,
            searches,
        };
        for _ in 0..2 {
            let node = cluster.start_node(&File::default()).await;
            cluster.nodes.push(node);
        }
        cluster
    }

    async fn open(&self) -> (Arc<dyn EventStore>, Store) {
        let (mut events, coordination) = self.location.open().await;
        if self.searches {
            events = with_search(events, None, Duration::from_mins(1), true)
                .await
                .unwrap();
        }
        (events, coordination)
    }

    /// Returns what the copy has left out.
    pub(super) async fn copy(&mut self, moves: bool, file: &File) -> Vec<String> {
        let Some(database) = self.database.clone() else {
            return Vec::new();
        };

        if moves {
            self.stop_node(0).await;
            self.stop_node(1).await;
        }
        let target = self.copy.take().unwrap_or_else(|| match self.location {
            StoreLocation::File(_) => StoreLocation::schema(&database),
            _ => StoreLocation::file(),
        });

        let stores = [self.location.open().await, target.open().await];
        let [from, to] = stores.clone();
        let mut copy = copy_store(
            esker_relay::internal::Relay(from.0, from.1, esker_relay::internal::Setup::default()),
            to,
            CopySource::Relay,
            false,
        )
        .await
        .unwrap();
        while !copy.copy_events().await.unwrap() {}
        copy.copy_state().await.unwrap();
        for (events, coordination) in stores {
            events.close().await;
            coordination.close().await;
        }

        if moves {
            self.location = target;
            self.nodes = vec![self.start_node(file).await, self.start_node(file).await];
        } else {
            self.copy = Some(target);
        }
        copy.omissions()
    }

    pub(super) async fn set_undo_days(&self, days: u32) {
        for running in &self.nodes {
            running
                .reloader
                .update(|rules| rules.undo_days = days)
                .await
                .unwrap();
        }
    }

    async fn start_node(&self, file: &File) -> RunningNode {
        let ((events, coordination), configured) = (self.open().await, rules(file));
        let mut config = Config {
            clock: self.clock.clone(),
            coordination: Some(coordination),
            ..config()
        };
        config.limits.verify_threads = 1;
        let builder = Server::builder()
            .config(config)
            .rules(|rules| *rules = configured);
        let server = builder.build(Arc::clone(&events)).unwrap();
        let node = Arc::clone(server.node());
        let reloader = server.reloader();
        RunningNode {
            relay: TestRelay::run(server, events),
            node,
            reloader,
        }
    }

    pub(super) async fn stop_node(&mut self, index: usize) {
        let RunningNode { relay, node, .. } = &mut self.nodes[index];
        relay.stop();
        (&mut relay.running).await.unwrap();
        if !matches!(self.location, StoreLocation::Memory(..)) {
            node.store().close().await;
            node.coordination().close().await;
        }
    }

    pub(super) async fn restart(&mut self, index: usize, file: &File) {
        self.stop_node(index).await;
        self.nodes[index] = self.start_node(file).await;
    }

    pub(super) async fn reload(&self, file: &File) {
        for running in &self.nodes {
            running
                .reloader
                .update(|configured| *configured = rules(file))
                .await
                .unwrap();
        }
    }
}
