//! Removes old events by the retention rules, the size limit and their expiry (RELAY-28, 95 to 97).
//!
//! An event that has simply come due is deleted at once. Any other removal is *sudden*: the event is long
//! overdue, or a rule or the clock has just changed. The cause may be a mistake, so such an event goes into
//! the quarantine, and comes back if the settings keep it again.
//!
//! - `pruner.rs` applies the rules, `size.rs` the size limit, and `expiry.rs` the events' own expiry.
//! - `pass.rs` runs the pruner for a node, and notices changed settings.
//! - `removals.rs` moves events into the quarantine, and `restoration.rs` brings them back.
//! - `timeline.rs` tells how long the relay has run.

mod expiry;
mod pass;
mod pruner;
mod removals;
mod restoration;
mod size;
mod timeline;

use std::{sync::Arc, time::Duration};

use esker_events_api::{Error, EventStore};
use tokio::time::{Instant, sleep};

pub use self::pruner::Pruned;
pub(crate) use self::{
    expiry::service as expiry_service,
    pass::AppliedSettings,
    timeline::{Timeline, set_back},
};
use self::{pass::prune, pruner::Pruner};
use super::{Service, ServiceError};
use crate::{
    node::Node,
    settings::{FixedSettings, Group, Retention, Rules, Settings},
};

const PASS_INTERVAL_SECS: i64 = 3600;

/// The pause after a search of the quarantine is this many times as long as the search. Contact lists change all the
/// time, so the searches could otherwise run without a break.
const REST_FACTOR: u32 = 10;

pub(crate) fn service() -> Service {
    Service::on_leader("retention", keep_pruning)
}

/// Prunes at intervals, and starts anew whenever the configuration is replaced.
async fn keep_pruning(node: Arc<Node>) -> Result<(), ServiceError> {
    loop {
        let rules = Arc::clone(&node.settings().rules);
        for (found, remedy) in crate::settings::retention_warnings(&rules.retention) {
            tracing::warn!("{found}; {remedy}");
        }

        tokio::select! {
            biased;
            _ = node.wait_for(|newest| !Arc::ptr_eq(&newest.rules, &rules)) => {}
            failed = prune_at_intervals(&node) => failed?,
        }
    }
}

/// Prunes each hour. In between, it brings events back as soon as a changed group or clock may keep them
/// again.
async fn prune_at_intervals(node: &Node) -> Result<(), ServiceError> {
    // Until a group's members are known, its rules keep everybody's events.
    node.resolve_groups().await?;
    // The settings with which the quarantine was last searched for events to bring back.
    let mut searched_with = node.snapshot();
    // The time at which the latest pass began.
    let mut now = node.clock.now();
    restoration::bring_back(node).await?;

    loop {
        let pruned = prune(node, false).await?;
        let Retention { rules, max_bytes } = &searched_with.rules.retention;
        if !rules.is_empty() || max_bytes.is_some() {
            tracing::info!(
                events = pruned.by_rule.iter().sum::<u64>() + pruned.by_size,
                "old events were removed"
            );
        }

        // Wait for the next pass. Meanwhile, search the quarantine again whenever a group's members change or the clock
        // is set back.
        loop {
            // Changed members matter only if there has been a sudden removal, whose events could come back.
            let has_news = |settings: &Settings| {
                !settings.has_groups_of(&searched_with) && !settings.stored.removals.is_empty()
            };
            let is_set_back = tokio::select! {
                _ = node.wait_for(has_news) => false,
                () = timeline::set_back(&node.clock, now) => true,
                () = node.clock.sleep_until(now.saturating_add(PASS_INTERVAL_SECS)) => break,
            };

            let began = Instant::now();
            searched_with = node.snapshot();
            restoration::bring_back(node).await?;
            // The next pass would be too far away by the new clock, so it begins at once.
            if is_set_back {
                break;
            }
            sleep(Duration::from_millis(1).max(REST_FACTOR * began.elapsed())).await;
        }

        now = node.clock.now();
    }
}

/// Removes old events from a store at once, without a quarantine.
///
/// It is for callers that have a store, but no running relay.
pub struct Pruning(Settings);

impl Pruning {
    /// Creates a pruner from the rules and the groups that they name.
    pub fn new(retention: Retention, groups: Vec<Group>) -> Self {
        let rules = Rules {
            groups,
            retention,
            ..Rules::default()
        };
        Self(Settings::new(FixedSettings::default(), rules))
    }

    /// Removes the events that are too old, and returns one count for each rule, followed by one for the size
    /// limit. With `only_count`, this is a dry run that removes nothing.
    pub async fn prune(&self, store: &dyn EventStore, now: i64, only_count: bool) -> Result<Vec<u64>, Error> {
        let pruned = Pruner::new(store, &self.0, now, only_count)
            .await?
            .prune_all()
            .await?;
        Ok(pruned.by_rule.into_iter().chain([pruned.by_size]).collect())
    }
}

#[cfg(test)]
mod tests;
