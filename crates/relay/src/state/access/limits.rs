//! Applies the limits that a store has recorded to a node's settings, and adds to them (RELAY-231).

use esker_events_api::Error;

use super::{AccessRule, RecordedAccess};
use crate::{
    node::Node,
    settings::{ReadLimits, Settings},
};

pub(super) const INHERITED: &str = "only allowed authors may read, because the store was served so before";
pub(super) const INHERITED_REMEDY: &str =
    "bring back the former configuration, or open the relay with `policy.readers = \"all\"`";
pub(super) const ROOMS_OFF: &str =
    "the store was served with rooms, so it refuses their events, and hides those of unknown rooms";
pub(super) const ROOMS_REMEDY: &str = "set `rooms.enabled` to true or false";

/// Records the limits of a command's configuration, before the command adds events that depend on them. It lifts none.
pub(crate) async fn record_limits(node: &Node) -> Result<(), Error> {
    let limits = node.settings().read_limits();
    add_limits(node, limits).await
}

/// Adds limits to the recorded ones.
pub(super) async fn add_limits(node: &Node, limits: ReadLimits) -> Result<(), Error> {
    let mut recorded = RecordedAccess::read(node).await?;
    let limits = recorded.limits().union(limits);
    if limits.exceeds_defaults() && limits != recorded.limits() {
        recorded.limits = Some(limits);
        recorded.save(node).await?;
    }
    Ok(())
}

/// Like [`inherit_access`], for a node that cannot read the operators' changes. If those limited the readers when the
/// store was last served, they still do. An unreadable record closes the store.
pub(crate) async fn inherit_last_access(node: &Node) {
    let limits = match RecordedAccess::read(node).await {
        Ok(recorded) if recorded.rules.contains(&AccessRule::AllowedReaders) => {
            recorded.limits().union(ReadLimits::closed())
        }
        Ok(recorded) => recorded.limits(),
        Err(_) => ReadLimits::closed(),
    };
    node.swap_settings(|settings| settings.inherit(limits));
}

/// Applies the limits that the store has recorded.
pub(crate) async fn inherit_access(node: &Node) -> Result<(), Error> {
    let limits = RecordedAccess::read(node).await?.limits();
    node.swap_settings(|settings| settings.inherit(limits));
    Ok(())
}

pub(crate) fn warn_of_inherited_access(node: &Node) {
    let settings = node.settings();
    if settings.inherits_readers() {
        tracing::warn!("{INHERITED}; {INHERITED_REMEDY}");
    }
    if has_rooms_off(&settings) {
        tracing::warn!("{ROOMS_OFF}; {ROOMS_REMEDY}");
    }
}

/// True if the store was served with rooms, and the configuration neither has nor lifts them.
pub(super) fn has_rooms_off(settings: &Settings) -> bool {
    settings.hides_unknown_rooms() && !settings.rules.has_rooms
}

/// Fails if a relay cannot apply a limit that it has inherited.
pub(crate) fn check_access(node: &Node) -> Result<(), crate::error::Error> {
    let limits = node.settings().unmet_limits();
    if limits.is_empty() {
        Ok(())
    } else {
        Err(crate::error::Error::Access { limits })
    }
}
