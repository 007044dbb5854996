//! The number of events in each hour of the last day, for the charts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use esker_events_api::Filters;
use esker_nostr::Filter;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::{Service, ServiceError};
use crate::node::Node;

const HOUR: i64 = 3600;
const HOURS: i64 = 24;

/// The pause between two counts of the current hour.
const PAUSE: Duration = Duration::from_secs(15);

/// The counts by hour, in hours since 1970. Every node shows the same, because they come from the store.
#[derive(Default)]
pub(crate) struct Activity(Mutex<BTreeMap<i64, u64>>);

pub(crate) fn service(activity: &Arc<Activity>) -> Service {
    let activity = Arc::clone(activity);
    Service::on_every_node("activity chart", move |node| Arc::clone(&activity).follow(node))
}

impl Activity {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, u64>> {
        self.0.lock()
    }

    /// The counts, from the oldest hour to the current one.
    pub(crate) fn hours(&self) -> Vec<u64> {
        self.lock().values().copied().collect()
    }

    /// Counts the hours that are missing and the current one, at intervals and without end. An hour that is over is counted once
    /// more, since some of its events came late.
    async fn follow(self: Arc<Self>, node: Arc<Node>) -> Result<(), ServiceError> {
        loop {
            let now = node.clock.now() / HOUR;
            for hour in now - HOURS + 1..=now {
                if hour < now - 1 && self.lock().contains_key(&hour) {
                    continue;
                }
                let filter = Filter {
                    since: Some(hour * HOUR),
                    until: Some((hour + 1) * HOUR - 1),
                    ..Filter::default()
                };
                match node.store.count(Filters::from([filter])).await {
                    Ok(events) => drop(self.lock().insert(hour, events)),
                    Err(error) => {
                        tracing::debug!(%error, "cannot count the events for an hour of the activity chart");
                    }
                }
            }
            self.lock()
                .retain(|hour, _| (now - HOURS + 1..=now).contains(hour));
            sleep(PAUSE).await;
        }
    }
}
