//! Other relays that get the same events, or from which they come (RELAY-29).

use std::sync::Arc;

use esker_events_sync::{Direction, Gate, Mirror, MirrorState};
use esker_nostr::{Event, Filter};
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    policy::{Plugin, Source, Verdict},
    relay::Relay,
};

/// Another relay that is kept in sync with this one.
#[derive(Debug, Clone)]
pub struct Mirrored {
    /// The other relay's URL.
    pub url: String,
    /// The direction in which events are transferred.
    pub direction: Direction,
    /// Selects the events to mirror. Events of private kinds are sent only if the filter names their kinds.
    pub filter: Filter,
    /// Accepts or refuses events received from the other relay.
    pub plugin_down: Option<Arc<Plugin>>,
    /// Accepts or refuses events to be sent to the other relay.
    pub plugin_up: Option<Arc<Plugin>>,
}

/// The states of the mirrors, in the order of the configuration.
#[derive(Default)]
pub(crate) struct MirrorStates(Mutex<Vec<watch::Receiver<MirrorState>>>);

impl MirrorStates {
    /// The state of a mirror, if this node runs it.
    pub(crate) fn get(&self, index: usize) -> Option<MirrorState> {
        let states = self.0.lock();
        // An error means that the mirror has ended.
        let state = states.get(index).filter(|state| state.has_changed().is_ok());
        state.map(|state| state.borrow().clone())
    }

    fn follow(&self, mirrors: &[Mirror]) {
        let states = mirrors.iter().map(|mirror| mirror.state.subscribe());
        *self.0.lock() = states.collect();
    }
}

/// Keeps all of them equal, without end.
pub(crate) async fn run(relay: &Arc<Relay>) {
    let mut running = JoinSet::new();
    let mirrors: Vec<_> = relay
        .mirrors
        .iter()
        .map(|mirrored| mirror(relay, mirrored))
        .collect();
    relay.mirror_states.follow(&mirrors);
    for mirror in mirrors {
        let store = Arc::clone(&relay.store);
        running.spawn(async move { mirror.run(&store).await });
    }
    // They end only if one panics. Another node then gets a chance.
    if running.join_next().await.is_none() {
        std::future::pending::<()>().await;
    }
}

fn mirror(relay: &Arc<Relay>, mirrored: &Mirrored) -> Mirror {
    let Mirrored {
        url,
        direction,
        filter,
        plugin_down,
        plugin_up,
    } = mirrored.clone();
    let source = Source::Stream(url.clone());
    let gate = |plugin: Option<Arc<Plugin>>, relay: Option<Arc<Relay>>| -> Gate {
        let source = source.clone();
        Arc::new(move |event: Arc<Event>| {
            let (plugin, relay, source) = (plugin.clone(), relay.clone(), source.clone());
            Box::pin(async move {
                // The relay's limits and bans would otherwise end where a mirror begins.
                if let Some(relay) = &relay
                    && !relay.ingest.takes(&event).await
                {
                    return false;
                }
                let Some(plugin) = plugin else { return true };
                let verdict = plugin.ask(&event, &source).await;
                if let (Some(relay), Verdict::Refuse { reason, .. }) = (relay, &verdict) {
                    relay.counters.refused(*reason).increment();
                }
                verdict == Verdict::Accept
            })
        })
    };
    Mirror {
        down: gate(plugin_down, Some(Arc::clone(relay))),
        up: gate(plugin_up, None),
        private_kinds: relay.private_kinds.clone(),
        ephemeral: Arc::clone(&relay.ephemeral),
        state: watch::Sender::default(),
        url,
        direction,
        // Older events would be fetched and left out at each comparison.
        filter: Filter {
            since: filter.since.max(relay.pruning.horizon(relay.clock.now())),
            ..filter
        },
    }
}
