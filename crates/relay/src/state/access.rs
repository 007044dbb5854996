//! Records the relay's access rules in its store, because neither a backup nor `--store` brings the configuration along.
//!
//! The store keeps its limits on reading until a configuration lifts them (RELAY-231). Its other rules only cause a
//! warning after a restore (RELAY-164). They are saved with the *epoch* of the change log, which a restore replaces, so
//! rules from another epoch are those of a backup.
//!
//! A `Node` is one process's view of a relay: its store and its current settings. A *blob* is a small named value in
//! the store. An *allowed author* is a key that the relay's operators have admitted.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use esker_db_api::BoxFuture;
use esker_events_api::Error;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    finding::{Finding, Level},
    node::{Copier, Item, Node, Part, Transfer, Work},
    services::{Service, ServiceError},
    settings::{ReadLimits, Settings},
};

/// The name under which the store keeps the `RecordedAccess`.
const BLOB: &str = "relay.access";

/// The time between two attempts to record rules that are not accepted yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

const INHERITED: &str = "only allowed authors may read, because the store was served so before";
const INHERITED_REMEDY: &str =
    "bring back the former configuration, or open the relay with `policy.readers = \"all\"`";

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

impl AccessRule {
    /// Returns the warning and its remedy for a relay that lacks these rules, or `None` if it lacks none.
    pub fn warning(missing: &[Self]) -> Option<[String; 2]> {
        let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
        let found = format!(
            "the relay is more open than its backup, which had {}",
            names.join(", ")
        );
        let remedy = "bring back the former configuration; if the change is intended, set that key explicitly, and run `esker restore --accept-access`";
        (!missing.is_empty()).then(|| [found, remedy.to_owned()])
    }
}

/// The access rules as they are stored.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct RecordedAccess {
    /// The epoch of the change log in which the rules were in force. `None` for the rules of a backup.
    epoch: Option<u64>,
    rules: BTreeSet<AccessRule>,
    /// `None` if no relay has served the store, or the last one was 0.1.4.
    limits: Option<ReadLimits>,
}

impl RecordedAccess {
    async fn read(node: &Node) -> Result<Self, Error> {
        Ok(node.blob(BLOB).await?.unwrap_or_default())
    }

    /// The recorded limits, or else what the rules say of them.
    fn limits(&self) -> ReadLimits {
        let has = |rule| self.rules.contains(&rule);
        let private_kinds = self.rules.iter().filter_map(|rule| match rule {
            AccessRule::PrivateKind(kind) => Some(*kind),
            _ => None,
        });
        self.limits.clone().unwrap_or_else(|| ReadLimits {
            readers: has(AccessRule::AllowedReaders).then(Vec::new),
            limits_writers: has(AccessRule::AllowedWriters),
            kinds: has(AccessRule::ReadKinds).then(Vec::new),
            has_policy: has(AccessRule::ReadPlugin),
            private_kinds: private_kinds.collect(),
        })
    }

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

/// Adds the rules of `source` to those that `node` is expected to apply, when the events of `source` are merged
/// into `node`. `source` is another store, and `node` is the destination. Returns the source's rules that the
/// destination does not apply.
pub(crate) async fn expect_access(source: &Node, node: &Node) -> Result<Vec<AccessRule>, Error> {
    let expected = RecordedAccess::read(source).await?;
    let mut own = RecordedAccess::read(node).await?;
    if expected.rules.is_subset(&own.rules) {
        return Ok(Vec::new());
    }

    // Without an epoch, the rules count as those of a backup, so the relay does not overwrite them.
    own.epoch = None;
    own.rules.extend(&expected.rules);
    own.limits = own.limits.or_else(|| expected.limits.clone());
    node.save_blob(BLOB, &own).await?;
    inherit_access(node).await?;
    Ok(expected.missing_in(node))
}

/// Applies the limits that the store has recorded.
pub(crate) async fn inherit_access(node: &Node) -> Result<(), Error> {
    let limits = RecordedAccess::read(node).await?.limits();
    node.swap(|settings| settings.inherit(limits));
    Ok(())
}

pub(crate) fn warn_of_inherited_access(node: &Node) {
    if node.settings().inherits_readers() {
        tracing::warn!("{INHERITED}; {INHERITED_REMEDY}");
    }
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

/// Marks the recorded rules as those of a backup, and returns those that the node lacks.
pub(crate) async fn mark_access_restored(node: &Node) -> Result<Vec<AccessRule>, Error> {
    inherit_access(node).await?;
    let mut recorded = RecordedAccess::read(node).await?;
    if recorded.epoch.take().is_some() {
        node.save_blob(BLOB, &recorded).await?;
    }
    Ok(recorded.missing_in(node))
}

/// Marks the recorded rules as the store's own, so that a relay replaces them with those in force.
pub(crate) async fn accept_access(node: &Node) -> Result<(), Error> {
    let mut recorded = RecordedAccess::read(node).await?;
    recorded.epoch = Some(node.store.log().end().await?.epoch());
    node.save_blob(BLOB, &recorded).await
}

/// Records the limits and the rules in force. While the rules are more open than those of a restored backup, it keeps
/// the latter and returns `false`.
async fn record(node: &Node) -> Result<bool, Error> {
    let recorded = RecordedAccess::read(node).await?;
    let epoch = Some(node.store.log().end().await?.epoch());
    let is_accepted = recorded.epoch == epoch || recorded.missing_in(node).is_empty();

    // Another node may have recorded limits since this one has started.
    let mut settings = Settings::clone(&node.settings());
    settings.inherit(recorded.limits());
    let mut present = RecordedAccess {
        limits: Some(settings.read_limits()),
        ..recorded.clone()
    };
    if is_accepted {
        (present.epoch, present.rules) = (epoch, rules_of(&node.settings()));
    }

    if present != recorded {
        node.save_blob(BLOB, &present).await?;
    }
    Ok(is_accepted)
}

/// Like [`record`], but a failure is only logged. A relay on a full disk or a standby must still serve, and
/// the health check `writes` reports those causes.
async fn try_to_record(node: &Node) -> bool {
    record(node).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot record the access rules");
        false
    })
}

/// Returns the service that keeps the recorded rules up to date. They are first recorded before the relay
/// serves (`prepared`), so that its first backup has them. The leader is the one node that runs such services.
pub(super) fn service() -> Service {
    Service::on_leader("access rules", follow).prepared(async |node| {
        check_access(&node)?;
        warn_of_inherited_access(&node);
        try_to_record(&node).await;
        Ok(())
    })
}

/// Records the rules whenever they change, and retries until that succeeds.
async fn follow(node: Arc<Node>) -> Result<(), ServiceError> {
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

/// Registers the recorded rules as a `Part`, one kind of the relay's stored state. A copy of the store then includes
/// the blob (`Copier`), and the health report warns of missing rules (`findings`).
pub(crate) struct AccessState;

impl Part for AccessState {
    fn owns(&self, item: Item<'_>) -> bool {
        item == Item::Blob(BLOB)
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn load<'n>(&'n self, node: &'n Node) -> BoxFuture<'n, Result<(), crate::error::Error>> {
        Box::pin(async { Ok(inherit_access(node).await?) })
    }

    fn findings<'n>(&'n self, node: &'n Node) -> Work<'n, Vec<Finding>> {
        Box::pin(async move {
            if node.settings().inherits_readers() {
                return Ok(vec![
                    Level::Warning.of("access", INHERITED).remedy(INHERITED_REMEDY),
                ]);
            }

            let recorded = RecordedAccess::read(node).await?;
            let Some([found, remedy]) = AccessRule::warning(&recorded.missing_in(node)) else {
                return Ok(Vec::new());
            };

            // Within one epoch, the operator has changed the rules on purpose.
            if recorded.epoch == Some(node.store.log().end().await?.epoch()) {
                return Ok(Vec::new());
            }
            Ok(vec![Level::Warning.of("access", found).remedy(remedy)])
        })
    }
}

impl Copier for AccessState {
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> Work<'t> {
        Box::pin(transfer.copy_blob(BLOB))
    }
}
