//! A node's pass of the pruner, and what it remembers for the next one (RELAY-28, 95).
//!
//! Each pass saves its [`AppliedSettings`]. The next one compares them with its own, to learn whether the rules or the
//! size limit have changed lately, and so may be a mistake. The [`Pruner`] then quarantines the events that it would
//! otherwise delete.
//!
//! A *cut* is a removal of the oldest events by the size limit.

use std::collections::HashMap;

use esker_events_api::Error;
use esker_nostr::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    pruner::{DoubtfulOwners, Pruned, Pruner, SuddenRemovalCheck},
    removals, restoration,
    timeline::{SLACK, Timeline},
};
use crate::{
    node::Node,
    settings::{CaseState, Record, Rules, Settings},
};

/// The settings of the last complete pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedSettings {
    /// A hash of the rules and their groups.
    #[serde(rename = "rules")]
    rules_hash: String,
    /// The time of the first pass with these rules. `None` if they seem to have always been in force.
    changed_at: Option<i64>,
    pub(super) max_bytes: Option<u64>,
    /// The extent of the latest cut, by that pass or an earlier one.
    pub(crate) cut: Option<SizeCut>,
    /// The latest drastic cut, as long as it may still turn out to be a mistake.
    drastic_cut: Option<DrasticCut>,
    /// False after a pass of 0.1.4, in which strangers' events may not have counted. Their first cut is then sudden.
    #[serde(default)]
    pub(super) counts_strangers: bool,
}

/// A sudden cut that has removed more bytes than it has left, so the size limit may be a mistake. `case` has
/// its events, and `at` is its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DrasticCut {
    case: i64,
    at: i64,
}

/// The extent of a cut. The size limit has removed every event that it could among those that are older than
/// `created_at`, and were stored up to `offset` in the change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SizeCut {
    pub(super) created_at: i64,
    pub(crate) offset: i64,
}

impl AppliedSettings {
    pub(crate) const BLOB: &str = "relay.retention";

    /// Returns the drastic cut if it is still in doubt. It is until the limit is raised, its case has ended, or
    /// `undo_days` have passed.
    fn doubtful_cut(&self, settings: &Settings, timeline: &Timeline) -> Option<DrasticCut> {
        // `None` (no limit) compares as less than any limit, so it does not count as a raise.
        let is_raised = settings.size_limit() > self.max_bytes;
        self.drastic_cut.filter(|cut| {
            !is_raised
                && matches!(settings.case_state(cut.case), CaseState::Since(_))
                && timeline.elapsed(cut.at) < settings.undo_seconds()
        })
    }
}

impl DrasticCut {
    /// Returns the cut that a finished pruner has made, if it is drastic.
    fn made_by(pruner: &Pruner<'_>) -> Option<Self> {
        let case = pruner.sudden_check.as_ref()?.by_size.case?;
        // A cut leaves about as many bytes as the limit, so one that is larger than the limit has removed more than
        // it has left.
        let is_drastic = Some(pruner.suddenly_cut_bytes) > pruner.settings.size_limit();
        is_drastic.then_some(Self { case, at: pruner.now })
    }
}

/// Returns a hash that changes with the retention rules, and with the groups if any rule names one.
fn fingerprint(rules: &Rules) -> String {
    let mut hash = Sha256::new();
    for rule in &rules.retention.rules {
        hash.update(serde_json::json!([rule.days, *rule.kinds, rule.group]).to_string());
    }

    let names_groups = rules.retention.rules.iter().any(|rule| rule.group.is_some());
    for group in rules.groups.iter().filter(|_| names_groups) {
        hash.update(serde_json::json!([group.name, group.steps, group.authors.len()]).to_string());
        group
            .authors
            .iter()
            .chain(group.follows_of.iter())
            .for_each(|key| hash.update(key.0));
    }

    hex::encode(&hash.finalize()[..8])
}

/// Prunes a node's store, or only counts the events that this would remove.
pub(super) async fn prune(node: &Node, only_count: bool) -> Result<Pruned, Error> {
    let timeline = Timeline::read(node).await?;
    let settings = node.snapshot();
    let earlier: Option<AppliedSettings> = node.blob(AppliedSettings::BLOB).await?;

    let rules_hash = fingerprint(&settings.rules);
    let changed_at = match &earlier {
        // A clock that was set back must not leave the time in the future.
        Some(earlier) if earlier.rules_hash == rules_hash => {
            earlier.changed_at.map(|at| at.min(timeline.now))
        }
        Some(_) => Some(timeline.now),
        None => has_overdue_events(node, timeline.now)
            .await?
            .then_some(timeline.now),
    };
    let doubtful_cut = earlier
        .as_ref()
        .and_then(|earlier| earlier.doubtful_cut(&settings, &timeline));

    let mut pruner = Pruner::new(&*node.store, &settings, timeline.now, only_count).await?;
    let undo_secs = settings.undo_seconds();
    let has_recent_change = timeline.has_jumped_within(undo_secs)
        || changed_at.is_some_and(|at| timeline.elapsed(at) < undo_secs);
    let has_sudden_removals = !removals::cases(node).await?.is_empty();
    let doubtful_owners = if has_recent_change {
        DoubtfulOwners::All
    } else if has_sudden_removals {
        DoubtfulOwners::Quarantined(HashMap::new())
    } else {
        DoubtfulOwners::Nobody
    };
    pruner.sudden_check = Some(SuddenRemovalCheck {
        doubtful_owners,
        is_limit_doubtful: doubtful_cut.is_some(),
        earlier: earlier.clone(),
        ..SuddenRemovalCheck::of(node)
    });

    let result = pruner.prune_all().await?;
    if only_count {
        return Ok(result);
    }

    let applied = AppliedSettings {
        drastic_cut: doubtful_cut.or_else(|| DrasticCut::made_by(&pruner)),
        rules_hash,
        changed_at,
        max_bytes: settings.size_limit(),
        counts_strangers: true,
        cut: pruner.cut.or(earlier.as_ref().and_then(|earlier| earlier.cut)),
    };
    if earlier.as_ref() != Some(&applied) {
        node.save_blob(AppliedSettings::BLOB, &applied).await?;
    }
    let is_over_size_limit = pruner.is_over_size_limit && settings.stranger_budget() > 0;
    if is_over_size_limit != settings.stored.is_over_size_limit {
        let published = node.publish([Record::NoRoom(is_over_size_limit)]).await;
        published.map_err(removals::engine_error)?;
    }
    Ok(result)
}

/// Returns `true` if some events are so overdue that the rules cannot have been in force so far. Before the first pass,
/// nothing else shows that the rules are new.
async fn has_overdue_events(node: &Node, now: i64) -> Result<bool, Error> {
    // Count what a pass `SLACK` seconds ago would have removed.
    let mut dry_run = Pruner::new(&*node.store, &node.snapshot(), now - SLACK, true).await?;
    for rule in 0..dry_run.settings.rules.retention.rules.len() {
        if dry_run.apply_rule(rule).await? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Node {
    /// Updates the groups' members, restores the quarantined events that the settings keep again, and then prunes.
    /// With `only_count`, it restores and removes nothing.
    pub(crate) async fn prune_once(&self, only_count: bool) -> Result<Pruned, Error> {
        self.resolve_groups().await?;
        let restored = if only_count {
            0
        } else {
            restoration::bring_back(self).await?
        };
        Ok(Pruned {
            restored,
            ..prune(self, only_count).await?
        })
    }
}
