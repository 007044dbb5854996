//! Ends the memberships whose time is over, and signs the relay's lists after a change of its configuration (RELAY-54).

use std::sync::Arc;

use super::{Service, ServiceError};
use crate::{
    node::Node,
    settings::{Operator, Record, Settings},
};

/// It runs on every node, so that no membership outlasts its time while the nodes choose a leader.
pub(crate) fn service() -> Service {
    Service::on_every_node("members", run).prepared(async |node| tidy(&node).await)
}

fn next_end(settings: &Settings) -> Option<i64> {
    settings.stored.membership.until.values().min().copied()
}

async fn tidy(node: &Node) -> Result<(), ServiceError> {
    let now = node.clock.now();
    let settings = node.snapshot();
    if settings.signs_lists() || next_end(&settings).is_some_and(|end| end <= now) {
        let dismiss = |settings: &Settings| {
            let over = settings
                .stored
                .membership
                .until
                .iter()
                .filter(|(_, until)| **until <= now);
            Ok(over
                .flat_map(|(key, _)| Record::together(settings.dismissal(*key, Operator::Local, now)))
                .collect())
        };
        node.change_members(dismiss).await?;
    }
    Ok(())
}

async fn run(node: Arc<Node>) -> Result<(), ServiceError> {
    loop {
        let rules = Arc::clone(&node.settings().rules);
        tidy(&node).await?;
        let end = next_end(&node.settings());
        tokio::select! {
            _ = node.wait_for(|settings| !Arc::ptr_eq(&settings.rules, &rules) || next_end(settings) != end) => {}
            () = node.clock.sleep_until(end.unwrap_or_default()), if end.is_some() => {}
        }
    }
}
