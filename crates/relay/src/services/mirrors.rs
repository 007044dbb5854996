//! Other relays that get the same events, or from which they come (RELAY-29).

use std::sync::Arc;

use esker_events_api::Observing;
use esker_events_sync::{Direction, Gate, Mirror, MirrorState, Seen};
use esker_nostr::{Event, Filter};
use tokio::sync::watch;

use super::Service;
use crate::{
    node::Node,
    policy::{Plugin, Policies, Source, Verdict},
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

/// The services of these mirrors. Call this before anything else observes the store, so that mirrors know an ephemeral
/// event before others get it.
pub(crate) fn services(node: &Arc<Node>, policies: &Arc<Policies>, mirrors: Vec<Mirrored>) -> Vec<Service> {
    if mirrors.is_empty() {
        return Vec::new();
    }
    let ephemeral = Arc::new(Seen::default());
    let seen = Arc::clone(&ephemeral);
    let observing = Arc::new(Observing::new(&node.store, move |changes| {
        seen.add_ephemeral(changes);
    }));
    let service = |mirrored: Mirrored| {
        let mirror = Mirror {
            down: down(node, policies, &mirrored),
            up: up(mirrored.plugin_up),
            private_kinds: node.settings().fixed.private_kinds.clone(),
            ephemeral: Arc::clone(&ephemeral),
            state: watch::Sender::default(),
            url: mirrored.url,
            direction: mirrored.direction,
            filter: mirrored.filter,
        };
        service(mirror, Arc::clone(&observing))
    };
    mirrors.into_iter().map(service).collect()
}

fn service(mirror: Mirror, observing: Arc<Observing>) -> Service {
    let (state, direction) = (mirror.state.subscribe(), mirror.direction);
    let name = format!("mirror {}", mirror.url);
    let work = move |node: Arc<Node>| {
        let (mirror, observing) = (mirror.clone(), Arc::clone(&observing));
        async move {
            let _observing = observing;
            loop {
                // Older events would be fetched and refused at each comparison.
                let (longest, mut mirror) = (node.settings().longest_retention(), mirror.clone());
                let horizon = longest.map(|seconds| node.clock.now().saturating_sub(seconds));
                mirror.filter.since = mirror.filter.since.max(horizon);
                mirror.state.send_replace(MirrorState::Comparing);
                tokio::select! {
                    () = mirror.run(&node.store) => {}
                    _ = node.wait_for(|settings| settings.longest_retention() != longest) => {}
                }
            }
        }
    };
    Service::on_leader(name, work).status(move || describe(direction, &state.borrow()))
}

fn describe(direction: Direction, state: &MirrorState) -> String {
    let direction = match direction {
        Direction::Down => "downloads events",
        Direction::Up => "uploads events",
        Direction::Both => "downloads and uploads events",
    };
    match state {
        MirrorState::Comparing => format!("{direction}; catching up"),
        MirrorState::UpToDate => format!("{direction}; up to date"),
        MirrorState::OnlyNew(reason) => format!("{direction}; older events are not mirrored: {reason}"),
        MirrorState::Interrupted(error) => format!("{direction}; interrupted: {error}"),
    }
}

/// Decides about events from the other relay. The relay's limits and bans would otherwise end where a mirror begins.
fn down(node: &Arc<Node>, policies: &Arc<Policies>, mirrored: &Mirrored) -> Gate {
    let source = Source::Stream(mirrored.url.clone());
    let shared = Arc::new((
        Arc::clone(node),
        Arc::clone(policies),
        mirrored.plugin_down.clone(),
        source,
    ));
    Arc::new(move |event: Arc<Event>| {
        let shared = Arc::clone(&shared);
        Box::pin(async move {
            let (node, policies, plugin, source) = &*shared;
            let verdict = match (policies.decide_mirrored(&event).await, plugin) {
                (Verdict::Accept, Some(plugin)) => plugin.ask(&event, source).await,
                (verdict, _) => verdict,
            };
            if let Verdict::Refuse { reason, .. } = verdict {
                node.counters.refused(reason).increment();
            }
            verdict == Verdict::Accept
        })
    })
}

fn up(plugin: Option<Arc<Plugin>>) -> Gate {
    Arc::new(move |event: Arc<Event>| {
        let plugin = plugin.clone();
        Box::pin(async move {
            let Some(plugin) = plugin else { return true };
            plugin.ask(&event, &Source::Stored).await == Verdict::Accept
        })
    })
}
