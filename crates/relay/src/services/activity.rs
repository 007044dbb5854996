//! The number of events that have arrived in each hour of the last day, for the charts.

use std::{collections::BTreeMap, sync::Arc};

use esker_events_api::{Change, Observing};
use esker_nostr::Filter;
use parking_lot::Mutex;

use super::{Service, ServiceError};
use crate::node::Node;

const HOUR: i64 = 3600;
const HOURS: i64 = 24;

/// The counts by hour, in hours since 1970.
#[derive(Default)]
pub(crate) struct Activity(Mutex<BTreeMap<i64, u64>>);

/// Returns the service that fills `activity`. An observer of the store counts the new events, and the service's
/// task loads the counts from before the start.
pub(crate) fn service(node: &Node, activity: &Arc<Activity>) -> Service {
    let activity = Arc::clone(activity);
    let started = node.clock.now();

    let counted = Arc::clone(&activity);
    let clock = node.clock.clone();
    let observing = Observing::new(&node.store, move |changes| {
        // An ephemeral event is accepted too, but has no offset in the change log.
        let is_stored = |change: &&Change| matches!(change, Change::Accepted(_)) && change.offset().is_some();
        counted.add(
            clock.now() / HOUR,
            changes.iter().filter(is_stored).count() as u64,
        );
    });

    Service::on_every_node("activity chart", move |node| {
        // The service owns the observer, so both end together.
        let _ = &observing;
        Arc::clone(&activity).load_earlier(node, started)
    })
}

impl Activity {
    fn add(&self, hour: i64, events: u64) {
        let mut hours = self.0.lock();
        *hours.entry(hour).or_default() += events;
        if hours.len() as u64 > HOURS.unsigned_abs() {
            hours.pop_first();
        }
    }

    /// The counts, from the oldest hour to the current one.
    pub(crate) fn hours(&self, now: i64) -> Vec<u64> {
        let hours = self.0.lock();
        let last = now / HOUR;
        (last - HOURS + 1..=last)
            .map(|hour| hours.get(&hour).copied().unwrap_or_default())
            .collect()
    }

    /// Adds the counts from before the node's start, and then waits forever. The store has no times of
    /// arrival, so those events count by their `created_at`.
    async fn load_earlier(self: Arc<Self>, node: Arc<Node>, started: i64) -> Result<(), ServiceError> {
        let last = started / HOUR;
        let mut counts = Vec::new();
        for hour in last - HOURS + 1..=last {
            let filter = Filter::default()
                .since(hour * HOUR)
                .until(started.min((hour + 1) * HOUR) - 1);
            counts.push((hour, node.store.count([filter].into()).await?));
        }

        for (hour, events) in counts {
            self.add(hour, events);
        }
        std::future::pending().await
    }
}
