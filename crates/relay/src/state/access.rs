//! Records the relay's access rules in its store, because neither a backup nor `--store` brings the configuration along.
//!
//! The [`RecordedAccess`] has two things, which differ in their force:
//!
//! - Its *limits* ([`ReadLimits`]) are enforced. Every node inherits them until a configuration lifts them (RELAY-231).
//! - Its *rules* ([`AccessRule`]) only cause a warning, if a restored relay is more open than its backup (RELAY-164).
//!
//! The rules are saved with the epoch of the change log, which a restore replaces. So rules from another epoch are those
//! of a backup. The leader overwrites them only once the relay applies them all, or the operator accepts the difference.
//! `record.rs` stores the record, and `limits.rs` applies and extends its limits. `part.rs` has the health check, and
//! carries the record through a copy or a restore.

mod limits;
mod part;
mod record;

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use esker_events_api::Error;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use self::record::RecordedAccess;
pub(crate) use self::{
    limits::{check_access, inherit_access, inherit_last_access, record_limits, warn_of_inherited_access},
    part::AccessState,
};
use crate::{
    node::Node,
    services::{Service, ServiceError},
    settings::{ReadLimits, Settings},
};

/// The time between two attempts to record rules that are not accepted yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A limit on who reads or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessRule {
    /// Only allowed authors read.
    AllowedReaders,
    /// Only allowed authors write.
    AllowedWriters,
    /// Readers authenticate.
    AuthToRead,
    /// Writers authenticate.
    AuthToWrite,
    /// Filters must name certain kinds.
    ReadKinds,
    /// Filters must name ids, authors or a tag.
    ReadByAddress,
    /// A plugin or a policy decides about reads.
    ReadPlugin,
    /// Only the author and the recipients read events of this kind.
    PrivateKind(u16),
}

impl fmt::Display for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AllowedReaders => "`policy.readers = \"allowed\"`",
            Self::AllowedWriters => "`policy.writers = \"allowed\"`",
            Self::AuthToRead => "`policy.auth_to_read`",
            Self::AuthToWrite => "`policy.auth_to_write`",
            Self::ReadKinds => "`policy.read_kinds`",
            Self::ReadByAddress => "`policy.read_by_address`",
            Self::ReadPlugin => "`policy.read_plugin`",
            Self::PrivateKind(kind) => return write!(f, "the private kind {kind}"),
        })
    }
}

/// A warning about who may read or write.
#[derive(Debug)]
pub struct AccessWarning {
    /// What is wrong.
    pub found: String,
    /// What the operator can do about it.
    pub remedy: String,
}

impl AccessRule {
    /// Returns the warning for a relay that lacks these rules, or `None` if it lacks none.
    pub fn warning(missing: &[Self]) -> Option<AccessWarning> {
        let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
        let found = format!(
            "the relay is more open than its backup, which had {}",
            names.join(", ")
        );
        let remedy = "bring back the former configuration; if the change is intended, set that key explicitly, and run `esker restore --accept-access`";
        (!missing.is_empty()).then(|| AccessWarning {
            found,
            remedy: remedy.to_owned(),
        })
    }
}

impl RecordedAccess {
    /// The recorded rules that a node does not apply.
    fn missing_in(&self, node: &Node) -> Vec<AccessRule> {
        let mut present = rules_of(&node.settings());
        // Only a reader who has authenticated can be an allowed author.
        if present.contains(&AccessRule::AllowedReaders) {
            present.insert(AccessRule::AuthToRead);
        }
        self.rules.difference(&present).copied().collect()
    }
}

/// Returns the access rules that these settings apply.
fn rules_of(settings: &Settings) -> BTreeSet<AccessRule> {
    let demands = &settings.rules.demands;
    let switches = [
        (AccessRule::AllowedReaders, settings.limits_readers()),
        (AccessRule::AllowedWriters, settings.limits_writers()),
        (AccessRule::AuthToRead, demands.auth_to_read),
        (AccessRule::AuthToWrite, demands.auth_to_write),
        (AccessRule::ReadKinds, !demands.read_kinds.is_empty()),
        (AccessRule::ReadByAddress, demands.read_by_address),
        (AccessRule::ReadPlugin, settings.fixed.has_read_policies),
    ];
    let kinds = settings
        .fixed
        .private_kinds
        .iter()
        .copied()
        .map(AccessRule::PrivateKind);

    switches
        .into_iter()
        .filter_map(|(rule, is_on)| is_on.then_some(rule))
        .chain(kinds)
        .collect()
}

/// Adds the rules of `source` to those that `node` is expected to apply, when the events of `source` are merged into
/// `node`. Returns the source's rules that `node` does not apply.
pub(crate) async fn merge_access(source: &Node, node: &Node) -> Result<Vec<AccessRule>, Error> {
    let of_source = RecordedAccess::read(source).await?;
    let mut own = RecordedAccess::read(node).await?;
    let is_new_store = own == RecordedAccess::default();
    let has_all_rules = of_source.rules.is_subset(&own.rules);
    if !has_all_rules {
        // Set the limits first. Otherwise `limits` could derive further ones from the added rules.
        own.limits = Some(own.limits());
        // Without an epoch, the rules count as those of a backup, so the relay does not overwrite them.
        own.epoch = None;
        own.rules.extend(&of_source.rules);
    }
    if is_new_store {
        own.limits = Some(of_source.limits()).filter(ReadLimits::exceeds_defaults);
    }
    if own != RecordedAccess::default() {
        own.save(node).await?;
    }

    inherit_access(node).await?;
    record_limits(node).await?;
    Ok(if has_all_rules {
        Vec::new()
    } else {
        of_source.missing_in(node)
    })
}

/// Marks the recorded rules as those of a backup, and returns those that the node lacks.
pub(crate) async fn mark_access_restored(node: &Node) -> Result<Vec<AccessRule>, Error> {
    inherit_access(node).await?;
    let mut recorded = RecordedAccess::read(node).await?;
    if recorded.epoch.take().is_some() {
        recorded.save(node).await?;
    }
    Ok(recorded.missing_in(node))
}

/// Marks the recorded rules as the store's own, so that a relay replaces them with those in force.
pub(crate) async fn accept_access(node: &Node) -> Result<(), Error> {
    let mut recorded = RecordedAccess::read(node).await?;
    recorded.epoch = Some(node.store.log().end().await?.epoch());
    recorded.save(node).await
}

/// Records the limits and the rules in force. While the rules are more open than those of a restored backup, it keeps
/// the latter and returns `false`.
async fn record_in_force(node: &Node) -> Result<bool, Error> {
    let recorded = RecordedAccess::read(node).await?;
    let epoch = Some(node.store.log().end().await?.epoch());
    let is_of_backup = recorded.epoch != epoch;
    let may_replace_rules = !is_of_backup || recorded.missing_in(node).is_empty();

    // Another node may have recorded limits since this one has started.
    let mut settings = Settings::clone(&node.settings());
    settings.inherit(recorded.limits());
    let mut present = RecordedAccess {
        limits: Some(settings.read_limits()),
        ..recorded.clone()
    };
    if may_replace_rules {
        present.epoch = epoch;
        present.rules = rules_of(&node.settings());
    }

    if present != recorded {
        present.save(node).await?;
    }
    Ok(may_replace_rules)
}

/// Like [`record_in_force`], but a failure is only logged, and returns `false`. A relay on a full disk or a standby
/// must still serve, and the health check `writes` reports those causes.
async fn try_to_record(node: &Node) -> bool {
    record_in_force(node).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot record the access rules");
        false
    })
}

/// Returns the service that keeps the recorded rules up to date. They are first recorded before the relay serves, so
/// that its first backup has them.
pub(super) fn service() -> Service {
    Service::on_leader("access rules", keep_recording).prepared(async |node| {
        check_access(&node)?;
        warn_of_inherited_access(&node);
        try_to_record(&node).await;
        Ok(())
    })
}

/// Records the rules whenever they change, and retries until that succeeds.
async fn keep_recording(node: Arc<Node>) -> Result<(), ServiceError> {
    loop {
        let before = node.snapshot();
        let rules = rules_of(&before);
        let is_recorded = try_to_record(&node).await;
        let has_changed =
            |settings: &Settings| !Arc::ptr_eq(&settings.rules, &before.rules) || rules_of(settings) != rules;
        tokio::select! {
            _ = node.wait_for(has_changed) => {}
            () = sleep(RETRY_INTERVAL), if !is_recorded => {}
        }
    }
}
