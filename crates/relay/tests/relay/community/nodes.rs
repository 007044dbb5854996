//! Two nodes, each with one handle on both stores.

use std::sync::Arc;

use esker_coord_runtime::Store;
use esker_events::{Preset, internal::with_search};
use esker_events_api::{Clock, EventStore};
use esker_nostr::{Event, Keys};
use esker_relay::{Builder, Config, Node, Reloader, internal::Administration};
use esker_testing::postgres::Database;
use tempfile::TempDir;

use super::person::Person;
use crate::{
    administration::OPERATOR,
    support::{NOW, TestRelay, add_operator, config, configured},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Engine {
    Memory,
    Sqlite,
    Postgres,
}

pub(super) struct RunningNode {
    pub(super) relay: TestRelay,
    pub(super) node: Arc<Node>,
    pub(super) reloader: Reloader,
}

pub(super) struct Nodes {
    pub(super) all: Vec<RunningNode>,
    /// The time of the relays. The stores keep the real one.
    pub(super) clock: Clock,
    pub(super) folder: TempDir,
    build: Box<dyn Fn(Builder) -> Builder>,
    memory: Option<(Arc<dyn EventStore>, Store)>,
    database: Option<Database>,
}

/// Switches members and rooms on.
pub(super) fn community(builder: Builder) -> Builder {
    builder.rules(|rules| (rules.has_members, rules.has_rooms) = (true, true))
}

impl Nodes {
    pub(super) async fn start(engine: Engine, build: impl Fn(Builder) -> Builder + 'static) -> Self {
        let mut nodes = Self {
            all: Vec::new(),
            clock: Clock::manual(NOW),
            folder: tempfile::tempdir().unwrap(),
            build: Box::new(build),
            memory: None,
            database: (engine == Engine::Postgres).then(database_with_tables),
        };
        if engine == Engine::Memory {
            nodes.memory = Some(open("memory:").await);
        }
        for _ in 0..2 {
            let running = nodes.start_node(&[]).await;
            nodes.all.push(running);
        }
        nodes
    }

    async fn start_node(&self, early_events: &[Arc<Event>]) -> RunningNode {
        let (events, coordination) = match (&self.memory, &self.database) {
            (Some(shared), _) => shared.clone(),
            (_, Some(database)) => open(&database.url()).await,
            _ => open(self.folder.path().join("esker.db").to_str().unwrap()).await,
        };

        let mut config = Config {
            clock: self.clock.clone(),
            coordination: Some(coordination),
            ..config()
        };
        config.limits.limit_default = 50;
        let server = (self.build)(configured(config).rules(add_operator))
            .build(Arc::clone(&events))
            .unwrap();
        let node = Arc::clone(server.node());
        let reloader = server.reloader();

        for event in early_events {
            events.insert(Arc::clone(event)).await;
        }
        let relay = TestRelay::run(server, events);
        // It has loaded its settings when it answers.
        relay.connect().await;
        RunningNode {
            relay,
            node,
            reloader,
        }
    }

    pub(super) async fn stop(&mut self, index: usize) {
        let RunningNode { relay, node, .. } = &mut self.all[index];
        relay.stop();
        (&mut relay.running).await.unwrap();
        if self.memory.is_none() {
            node.store().close().await;
        }
    }

    pub(super) async fn resume(&mut self, index: usize) {
        self.all[index] = self.start_node(&[]).await;
    }

    pub(super) async fn restart(&mut self, index: usize) {
        self.stop(index).await;
        self.resume(index).await;
    }

    /// Restarts a node, which hears of these events before it has loaded its state.
    pub(super) async fn restart_during(&mut self, index: usize, events: &[Arc<Event>]) {
        self.stop(index).await;
        self.all[index] = self.start_node(events).await;
    }

    pub(super) fn relay(&self, index: usize) -> &TestRelay {
        &self.all[index].relay
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        &self.all[index].node
    }

    /// The holder of a key, who has authenticated on a node.
    pub(super) async fn person(&self, index: usize, seed: u64) -> Person {
        Person::connect(self.relay(index), &[seed], self.clock.clone()).await
    }

    pub(super) async fn anonymous(&self, index: usize) -> Person {
        Person::connect(self.relay(index), &[], self.clock.clone()).await
    }

    /// The relay as its commands see it, with members and rooms.
    pub(super) async fn commands(&self) -> Administration {
        let node = self.node(0);
        let builder = esker_relay::Server::builder().rules(|rules| {
            (rules.has_members, rules.has_rooms) = (true, true);
            rules.operators.push(Keys::from_seed(OPERATOR).public());
        });
        Administration::open(
            Arc::clone(node.store()),
            node.coordination().clone(),
            builder.setup(),
        )
        .await
        .unwrap()
    }

    /// Asserts that the signed lists agree with the state.
    pub(super) async fn check(&self) {
        let problems = self.commands().await.check(false).await.unwrap();
        assert!(problems.is_empty(), "{problems:?}");
    }
}

pub(crate) fn database_with_tables() -> Database {
    let database = Database::from_template("relay", async |url: &str| {
        let (events, _coordination) = open(url).await;
        events.close().await;
    });
    database.with_new_event_log()
}

pub(crate) async fn open(url: &str) -> (Arc<dyn EventStore>, Store) {
    let preset = Preset::relay("wss://relay.example").search(false);
    let (events, coordination) = preset.open_with_coordination(url).await.unwrap();
    let searched = with_search(
        Arc::clone(events.store()),
        None,
        std::time::Duration::from_mins(1),
        false,
    );
    (searched.await.unwrap(), coordination)
}
