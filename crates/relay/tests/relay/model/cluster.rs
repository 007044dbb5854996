//! Two nodes, each with its own handles on one store.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use esker_coord_api::Store;
use esker_coord_memory::{MemoryEngine, Options};
use esker_events::{Settings, internal::with_search};
use esker_events_api::{Clock, EventStore};
use esker_relay::{Config, Group, Keep, Node, Reloader, Rules, Server};
use esker_testing::postgres::Database;
use tempfile::TempDir;

use super::{
    expected::keys,
    history::{CENTRE, File, OWNER},
};
use crate::support::{NOW, TestRelay, config, memory};

#[derive(Clone, Copy)]
pub(super) enum Engine<'d> {
    Memory,
    Sqlite,
    Postgres(&'d Database),
}

enum Place {
    Memory(Arc<dyn EventStore>, Store),
    File(TempDir),
    Url(String),
}

pub(super) struct Running {
    pub(super) relay: TestRelay,
    pub(super) node: Arc<Node>,
    reloader: Reloader,
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Running>,
    /// The time of the relays. Locks keep the real one.
    pub(super) clock: Clock,
    place: Place,
    searches: bool,
}

fn rules(file: &File) -> Rules {
    let public = |people: &[u64]| people.iter().map(|person| keys(*person).public()).collect();
    let mut rules = Rules::default();
    rules.operators = vec![keys(OWNER).public()];
    rules.lists.authors.allowed = public(&file.allowed);
    rules.lists.authors.denied = public(&file.denied);
    rules.lists.kinds.allowed = [1, 3].into_iter().filter(|_| file.only_notes).collect();
    rules.only_allowed_read = file.limits_readers;
    rules.demands.auth_to_read = file.auth_to_read;
    rules.demands.auth_to_write = file.auth_to_write;
    rules.accept_replies = file.accepts_replies;
    if let Some(name) = file.group {
        let follows_of = public(&[CENTRE]);
        rules.groups.push(Group {
            name: name.into(),
            follows_of,
            steps: 1,
            writes: Some(true),
            ..Group::default()
        });
        rules.retention.rules.push(Keep {
            group: Some(name.into()),
            ..Keep::default()
        });
    }
    if file.prunes {
        rules.retention.rules.push(Keep {
            days: Some(30),
            ..Keep::default()
        });
    }
    rules
}

impl Cluster {
    pub(super) async fn start(engine: Engine<'_>, searches: bool) -> Self {
        static SCHEMAS: AtomicU32 = AtomicU32::new(0);
        let place = match engine {
            Engine::Memory => Place::Memory(
                Arc::new(memory()),
                Store::new(MemoryEngine::open(Options::default())),
            ),
            Engine::Sqlite => Place::File(tempfile::tempdir().unwrap()),
            Engine::Postgres(database) => {
                let schema = SCHEMAS.fetch_add(1, Ordering::Relaxed);
                Place::Url(format!("{}?schema=history_{schema}", database.url()))
            }
        };
        let searches = searches && !matches!(engine, Engine::Memory);
        let mut cluster = Self {
            nodes: Vec::new(),
            clock: Clock::manual(NOW),
            place,
            searches,
        };
        for _ in 0..2 {
            let node = cluster.start_node(&File::default()).await;
            cluster.nodes.push(node);
        }
        cluster
    }

    async fn open(&self) -> (Arc<dyn EventStore>, Store) {
        let url = match &self.place {
            Place::Memory(events, coordination) => return (Arc::clone(events), coordination.clone()),
            Place::File(folder) => folder.path().join("esker.db").display().to_string(),
            Place::Url(url) => url.clone(),
        };
        let settings = Settings {
            search: false,
            ..Settings::relay("wss://relay.example")
        };
        let mut events = Arc::clone(esker_events::open_with(&url, settings).await.unwrap().store());
        if self.searches {
            events = with_search(events, None, Duration::from_mins(1), true)
                .await
                .unwrap();
        }
        (events, esker_coord::open(&url).await.unwrap())
    }

    async fn start_node(&self, file: &File) -> Running {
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
        let (node, reloader) = (Arc::clone(server.node()), server.reloader());
        Running {
            relay: TestRelay::run(server, events),
            node,
            reloader,
        }
    }

    pub(super) async fn stop_node(&mut self, index: usize) {
        let Running { relay, node, .. } = &mut self.nodes[index];
        relay.stop();
        (&mut relay.running).await.unwrap();
        if !matches!(self.place, Place::Memory(..)) {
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
