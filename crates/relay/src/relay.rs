//! The state that all connections of a relay share.

use std::sync::Arc;

use bytes::Bytes;
use esker_coord_api::Store;
use esker_coord_memory::{MemoryEngine, Options as MemoryOptions};
use esker_events_api::{Change, Clock, EventStore};
use esker_events_sync::Seen;
use esker_live::{Budget, Dispatcher, Options};
use esker_nostr::{PublicKey, SortedList};
use parking_lot::RwLock;
use tokio::sync::{OnceCell, watch};

use crate::{
    Config, Counters, Demands, Error, Info, Limits, Proxies,
    activity::Activity,
    administration::{Administration, Rules, Subject},
    authentication::OwnUrls,
    groups::Groups,
    health::Health,
    http::Endpoint,
    info::Facts,
    ingest::Ingest,
    leader::Leadership,
    mirrors::{MirrorStates, Mirrored},
    policy::{Lists, Plugin, Policies},
    query_turns::QueryTurns,
    retention::{NotOver, Pruning},
    server::Reloaded,
    summary::SlowQueries,
    transport::websocket::DeflatePool,
};

/// The phases of a relay, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The relay serves.
    Running,
    /// Connections answer the messages that they have read, then close.
    Draining,
    /// The remaining connections end at once.
    Ended,
}

/// One relay: its store, live subscriptions, limits and counters.
pub(crate) struct Relay {
    pub(crate) store: Arc<dyn EventStore>,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) ingest: Ingest,
    pub(crate) query_turns: Arc<QueryTurns>,
    pub(crate) limits: Limits,
    /// The memory that all connections may hold.
    pub(crate) memory: Arc<Budget>,
    /// The configured description. Operators can change some of it: see [`info`](Self::info).
    configured_info: RwLock<Info>,
    /// The NIPs that the relay supports.
    pub(crate) nips: Vec<u16>,
    /// The path at which clients connect.
    pub(crate) endpoint: Endpoint,
    /// The URLs that clients may name when they authenticate.
    pub(crate) urls: OwnUrls,
    /// The kinds whose events only their author and their recipients get.
    pub(crate) private_kinds: SortedList<u16>,
    pub(crate) proxies: Proxies,
    pub(crate) demands: Demands,
    /// The program that decides about reading.
    pub(crate) read_plugin: Option<Arc<Plugin>>,
    pub(crate) clock: Clock,
    has_added_policies: bool,
    /// The epoch of the store's change log, once it is known.
    epoch: OnceCell<u64>,
    /// The settings that operators change while the relay runs.
    pub(crate) administration: Arc<Administration>,
    pub(crate) leadership: Leadership,
    /// The jobs, streams, locks and schedules beside the events.
    pub(crate) coordination: Store,
    pub(crate) pruning: Arc<Pruning>,
    pub(crate) mirrors: Vec<Mirrored>,
    pub(crate) mirror_states: MirrorStates,
    /// The latest ephemeral events, if there are mirrors.
    pub(crate) ephemeral: Arc<Seen>,
    pub(crate) activity: Activity,
    pub(crate) slow_queries: SlowQueries,
    pub(crate) counters: Arc<Counters>,
    pub(crate) deflate: Arc<DeflatePool>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) health: Health,
}

/// The rules with the owner of the relay among its operators.
fn rules(lists: Lists, mut operators: Vec<PublicKey>, info: &Info) -> Rules {
    operators.extend(PublicKey::from_hex(&info.pubkey));
    Rules { lists, operators }
}

impl Relay {
    /// Starts the dispatcher and the verifying threads. Relays of one process share the memory. The store is used on the runtime
    /// that this is called in.
    pub(crate) fn start(
        config: Config,
        store: Arc<dyn EventStore>,
        memory: Arc<Budget>,
    ) -> Result<Arc<Self>, Error> {
        let Config {
            limits,
            info,
            clock,
            mut policies,
            private_kinds,
            proxies,
            demands,
            read_plugin,
            lists,
            groups,
            retention,
            mirrors,
            operators,
            coordination,
            listen: _,
        } = config;
        let coordination = coordination
            .unwrap_or_else(|| Store::new(MemoryEngine::open(MemoryOptions { clock: clock.clone() })));
        let rules = rules(lists, operators, &info);
        let groups = Arc::new(Groups::new(groups));
        let pruning = Arc::new(Pruning::of(retention, Arc::clone(&groups)));
        let administration = Administration::start(&coordination, clock.clone(), rules, groups);
        let dispatcher = Dispatcher::start(&Options {
            memory: Arc::clone(&memory),
            search: store.has_search(),
            ..Options::default()
        })
        .map_err(Error::Thread)?;
        let ephemeral = Arc::new(Seen::default());
        if !mirrors.is_empty() {
            // The first observer, so that it knows an event before others get it.
            let seen = Arc::clone(&ephemeral);
            store.observe(Arc::new(move |changes: &[Change]| seen.add_ephemeral(changes)));
        }
        store.observe(dispatcher.observer());
        let counters = Arc::new(Counters::default());
        let nips = info.supported_nips(&limits, &demands, &private_kinds, store.has_search());
        let has_added_policies = !policies.is_empty();
        policies.insert(0, Arc::new(NotOver(Arc::clone(&pruning))));
        let ingest = Ingest::start(
            &limits,
            Policies::new(&limits, info.has_url(), &demands, &administration, policies),
            clock.clone(),
            Arc::clone(&store),
            Arc::clone(&counters),
        )?;
        Ok(Arc::new(Self {
            // Twice as many as the readers, so that each finds its next query when it has answered one.
            query_turns: QueryTurns::new(2 * store.readers()),
            store,
            dispatcher,
            ingest,
            has_added_policies,
            epoch: OnceCell::new(),
            administration,
            leadership: Leadership::new(coordination.clone()),
            coordination,
            pruning,
            mirrors,
            mirror_states: MirrorStates::default(),
            ephemeral,
            activity: Activity::default(),
            slow_queries: SlowQueries::default(),
            nips,
            endpoint: Endpoint::of(&info.url),
            urls: OwnUrls::of(&info),
            private_kinds: private_kinds.into_iter().collect(),
            proxies,
            demands,
            read_plugin,
            clock,
            configured_info: RwLock::new(info),
            memory,
            limits,
            counters,
            deflate: Arc::default(),
            phase: watch::Sender::new(Phase::Running),
            health: Health::default(),
        }))
    }

    /// Uses another description, other lists, groups and operators from now on. The URLs stay.
    pub(crate) fn reload(&self, reloaded: Reloaded) {
        let Reloaded {
            info,
            lists,
            groups,
            operators,
        } = reloaded;
        self.administration.configure(rules(lists, operators, &info));
        self.administration.groups().replace(groups);
        let mut configured = self.configured_info.write();
        let (url, other_urls) = (configured.url.clone(), configured.other_urls.clone());
        *configured = Info {
            url,
            other_urls,
            ..info
        };
    }

    /// The description of the relay as it is now.
    pub(crate) fn info(&self) -> Info {
        let configured = self.configured_info.read();
        let mut info = configured.clone();
        let state = self.administration.state();
        let texts = [
            ("name", &mut info.name),
            ("description", &mut info.description),
            ("icon", &mut info.icon),
        ];
        for (name, text) in texts {
            if let Some(changed) = state.get(Subject::Relay, name) {
                changed.text().clone_into(text);
            }
        }
        info
    }

    /// The information document (NIP-11).
    pub(crate) async fn document(&self) -> Bytes {
        let epoch = async || self.store.log().end().await.map(|end| end.epoch());
        let facts = Facts {
            limits: &self.limits,
            demands: &self.demands,
            nips: &self.nips,
            epoch: self.epoch.get_or_try_init(epoch).await.ok().copied(),
            own_key: self.administration.own_key(),
            has_added_policies: self.has_added_policies,
            restricts_authors: self.administration.restricts_authors(),
        };
        self.info().document(&facts).into()
    }

    /// Returns when the relay has reached this phase or a later one.
    pub(crate) async fn reached(&self, phase: Phase) {
        // An error is a sender that is gone, but `self` owns it.
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }
}
