//! Prunes a store in one *pass*: applies the retention rules, and then the size limit (RELAY-28, 95).
//!
//! A rule *outdates* an event that is older than the rule allows. A *cut* is a removal of the oldest events by the size
//! limit.
//!
//! An event that has simply aged is deleted, and a sudden removal goes into the quarantine. To detect changed settings,
//! each pass saves [`AppliedSettings`] for the next. A removal is sudden if any of these is true:
//!
//! - The event is overdue by more than [`SLACK`].
//! - The rules or the clock have changed within `undo_days`.
//! - The owner has other events in the quarantine, and so may have left a group by mistake.
//! - The size limit was lowered, or shows other signs of a mistake (`size.rs`).

use std::collections::HashMap;

use esker_events_api::{Error, EventStore, Filters, Pager, Query};
use esker_nostr::{Canonical, EventFields, EventId, Filter, PublicKey, hex, kind, nip19};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    removals::{self, SuddenRemoval},
    restoration,
    size::{SizeClass, Usage},
    timeline::{SLACK, Timeline},
};
use crate::{
    node::{ContactLists, Node},
    settings::{CaseState, Cause, Group, Record, RetentionDecision, Rules, Settings},
};

/// The result of pruning a store.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Pruned {
    /// The events that each rule has removed.
    pub by_rule: Vec<u64>,
    /// The events that the size limit has removed.
    pub by_size: u64,
    /// The numbers of the quarantine's cases that have received events. Operators see each case as a numbered change.
    pub changes: Vec<i64>,
    /// The events that have come back from the quarantine.
    pub restored: u64,
}

/// The settings of the last complete pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedSettings {
    /// A hash of the rules and their groups.
    rules: String,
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
pub(crate) async fn prune(node: &Node, only_count: bool) -> Result<Pruned, Error> {
    let timeline = Timeline::read(node).await?;
    let settings = node.snapshot();
    let earlier: Option<AppliedSettings> = node.blob(AppliedSettings::BLOB).await?;

    let rules = fingerprint(&settings.rules);
    // The time since which the rules are in force. A clock that was set back must not leave it in the future.
    let changed_at = match &earlier {
        Some(earlier) if earlier.rules == rules => earlier.changed_at.map(|at| at.min(timeline.now)),
        Some(_) => Some(timeline.now),
        None => has_overdue_events(node, timeline.now)
            .await?
            .then_some(timeline.now),
    };

    // A drastic cut stays in doubt until the limit is raised, its case has ended, or `undo_days` have passed. `None`
    // (no limit) compares as less than any limit, so it does not count as a raise.
    let undo_secs = settings.undo_seconds();
    let earlier_limit = earlier.as_ref().and_then(|earlier| earlier.max_bytes);
    let drastic_cut = earlier
        .as_ref()
        .and_then(|earlier| earlier.drastic_cut)
        .filter(|cut| {
            settings.size_limit() <= earlier_limit
                && matches!(settings.case_state(cut.case), CaseState::Since(_))
                && timeline.elapsed(cut.at) < undo_secs
        });

    let mut pruner = Pruner::new(&*node.store, &settings, timeline.now, only_count).await?;
    pruner.sudden = Some(SuddenRemovalCheck {
        is_unsettled: timeline.has_jumped_within(undo_secs)
            || changed_at.is_some_and(|at| timeline.elapsed(at) < undo_secs),
        is_limit_doubtful: drastic_cut.is_some(),
        held_owners: (!removals::cases(node).await?.is_empty()).then(HashMap::new),
        earlier: earlier.clone(),
        ..SuddenRemovalCheck::of(node)
    });

    let result = pruner.prune_all().await?;

    // Save the settings for the next pass.
    let case = pruner.sudden.as_ref().and_then(|sudden| sudden.by_size.case);
    // A cut leaves about as many bytes as the limit, so one that is larger than the limit has removed more than
    // it has left.
    let is_drastic = drastic_cut.is_none() && Some(pruner.suddenly_cut) > settings.size_limit();
    let at = timeline.now;
    let applied = AppliedSettings {
        drastic_cut: case
            .filter(|_| is_drastic)
            .map(|case| DrasticCut { case, at })
            .or(drastic_cut),
        rules,
        changed_at,
        max_bytes: settings.size_limit(),
        counts_strangers: true,
        cut: pruner.cut.or(earlier.as_ref().and_then(|earlier| earlier.cut)),
    };
    if !only_count && earlier.as_ref() != Some(&applied) {
        node.save_blob(AppliedSettings::BLOB, &applied).await?;
    }
    let is_over_size_limit = pruner.is_over_size_limit && settings.stranger_budget() > 0;
    if !only_count && is_over_size_limit != settings.stored.is_over_size_limit {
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

/// The state with which a pass recognises sudden removals and quarantines their events.
pub(super) struct SuddenRemovalCheck<'r> {
    /// The node's latest settings and time are checked before each removal by a rule, because groups may gain members
    /// during the pass, and the clock may be set back.
    node: &'r Node,
    /// True if the rules or the clock have changed within `undo_days`, and so may be wrong.
    is_unsettled: bool,
    /// True while the events of a drastic cut can still come back.
    pub(super) is_limit_doubtful: bool,
    /// Caches whether an owner has events in the quarantine. `None` if no sudden removal has any there.
    held_owners: Option<HashMap<PublicKey, bool>>,
    /// The settings of the last pass.
    pub(super) earlier: Option<AppliedSettings>,
    /// Quarantines the sudden removals by the rules.
    by_rule: SuddenRemoval<'r>,
    /// Quarantines the sudden removals by the size limit.
    by_size: SuddenRemoval<'r>,
}

impl<'r> SuddenRemovalCheck<'r> {
    pub(super) fn of(node: &'r Node) -> Self {
        Self {
            node,
            is_unsettled: false,
            is_limit_doubtful: false,
            held_owners: None,
            earlier: None,
            by_rule: SuddenRemoval::new(node, Cause::Retention),
            by_size: SuddenRemoval::new(node, Cause::Size),
        }
    }
}

/// One pass. It removes an event only if the rules outdate it under every view of the groups' members: `settings`,
/// `restorable`, and the node's latest settings if there is a node.
pub(super) struct Pruner<'r> {
    pub(super) store: &'r dyn EventStore,
    /// The settings, with the groups' members computed from the stored contact lists.
    pub(super) settings: Settings,
    /// Like `settings`, but quarantined contact lists count too, because undoing a ban would bring them back.
    pub(super) restorable: Settings,
    pub(super) now: i64,
    pub(super) only_count: bool,
    /// Without this, no removal is sudden, so every removed event is deleted.
    pub(super) sudden: Option<SuddenRemovalCheck<'r>>,
    /// In a dry run, the bytes that the rules would have freed under the size limit.
    pub(super) freed: Usage,
    pub(super) is_over_size_limit: bool,
    /// The extent of this pass's cut, if the size limit has removed anything.
    pub(super) cut: Option<SizeCut>,
    /// The bytes that the size limit has removed suddenly.
    pub(super) suddenly_cut: u64,
}

impl<'r> Pruner<'r> {
    pub(super) async fn new(
        store: &'r dyn EventStore,
        base: &Settings,
        now: i64,
        only_count: bool,
    ) -> Result<Self, Error> {
        let with_members_from = async |lists: ContactLists| {
            let mut settings = base.clone();
            if !base.rules.retention.rules.is_empty() || base.size_limit().is_some() {
                lists.resolve(store, &base.rules).await?.apply(&mut settings);
            }
            Ok::<_, Error>(settings)
        };

        Ok(Self {
            store,
            settings: with_members_from(ContactLists::Stored).await?,
            restorable: with_members_from(ContactLists::Restorable).await?,
            now,
            only_count,
            sudden: None,
            freed: Usage::default(),
            is_over_size_limit: false,
            cut: None,
            suddenly_cut: 0,
        })
    }

    pub(super) async fn prune_all(&mut self) -> Result<Pruned, Error> {
        for (group, key) in self.missing_lists().await? {
            let key = nip19::npub(key);
            tracing::warn!(
                "the store has no contact list of {key}, so its contacts are not in the group `{group}`; fetch the list with `esker sync`"
            );
        }

        let mut pruned = Pruned::default();
        for rule in 0..self.settings.rules.retention.rules.len() {
            pruned.by_rule.push(self.apply_rule(rule).await?);
        }
        pruned.by_size = self.shrink().await?;

        if let Some(sudden) = &self.sudden {
            // Record the number of events in each case, however recently that was done.
            sudden.by_rule.finish(0).await?;
            sudden.by_size.finish(0).await?;
            pruned
                .changes
                .extend(sudden.by_rule.case.into_iter().chain(sudden.by_size.case));
        }
        Ok(pruned)
    }

    /// Returns each key without a stored contact list, with the name of its group, for the groups that rules
    /// name.
    pub(super) async fn missing_lists(&self) -> Result<Vec<(&str, PublicKey)>, Error> {
        let rules = &self.settings.rules;
        let mut missing = Vec::new();

        let is_named = |group: &&Group| {
            rules
                .retention
                .rules
                .iter()
                .any(|rule| rule.group.as_ref() == Some(&group.name))
        };

        for group in rules.groups.iter().filter(is_named) {
            for key in group.follows_of.iter() {
                let list = Filter::default().authors([*key]).kinds([kind::CONTACTS]);
                if self.store.count(Filters::from([list])).await? == 0 {
                    missing.push((&*group.name, *key));
                }
            }
        }
        Ok(missing)
    }

    /// Returns the index of the rule that removes an event, if all views of the settings agree on a removal.
    pub(super) fn outdating_rule(&self, event: Canonical<'_>) -> Option<usize> {
        let rule = |settings: &Settings, now| match settings.retention(&event, event.owner(), now) {
            RetentionDecision::Outdated { rule, .. } => Some(rule),
            RetentionDecision::Kept | RetentionDecision::Hidden { .. } => None,
        };
        let node_agrees = |SuddenRemovalCheck { node, .. }: &SuddenRemovalCheck<'_>| {
            rule(&node.settings(), node.clock.now()).is_some()
        };
        rule(&self.settings, self.now).filter(|_| {
            rule(&self.restorable, self.now).is_some() && self.sudden.as_ref().is_none_or(node_agrees)
        })
    }

    async fn apply_rule(&mut self, index: usize) -> Result<u64, Error> {
        let Some(until) = self.settings.rules.retention.rules[index].removes_until(self.now) else {
            return Ok(0);
        };

        let stored = self.store.stats().await?.kinds;
        let kinds = stored.iter().map(|stats| stats.kind);
        let kinds = kinds.filter(|kind| self.settings.may_apply(index, *kind));
        let kinds = kinds.filter(|kind| self.settings.rules.retention.rules[index].may_remove(*kind));
        let mut pager = Pager::unbudgeted(Query::new([Filter::default().kinds(kinds).until(until)]));

        let mut removed = 0;
        while let Some(page) = pager.page(self.store).await? {
            let mut ids = Vec::new();
            for json in &page.events {
                let event = Canonical::new(json);
                if self.outdating_rule(event) == Some(index) {
                    // An earlier pass would have removed an event that is so overdue.
                    let is_sudden = event.created_at() < until.saturating_sub(SLACK)
                        || self.is_doubtful(event.owner()).await?;
                    ids.push((event.id(), is_sudden));
                    // A dry run leaves the event stored, so note its bytes if it counts towards the size limit.
                    if let Some(class) = SizeClass::of(&self.settings, &event).filter(|_| self.only_count) {
                        self.freed.add(class, json.len() as u64);
                    }
                }
            }
            removed += self.remove(Cause::Retention, &ids).await?;
        }
        Ok(removed)
    }

    /// Returns `true` if the settings that outdate an owner's events may be a mistake.
    async fn is_doubtful(&mut self, owner: PublicKey) -> Result<bool, Error> {
        let Some(sudden) = &mut self.sudden else {
            return Ok(false);
        };

        let has_groups = self
            .settings
            .rules
            .groups
            .iter()
            .any(|group| !group.follows_of.is_empty());
        // While the rules or the clock are unsettled, every owner is in doubt. Otherwise, an owner is in
        // doubt only if a group depends on contact lists and the owner already has quarantined events.
        match sudden.held_owners.as_mut().zip(self.store.quarantine()) {
            Some((held, quarantine)) if has_groups && !sudden.is_unsettled => {
                if let Some(is_held) = held.get(&owner) {
                    return Ok(*is_held);
                }
                let is_held = quarantine.has_events_of(owner, i64::MAX).await?;
                Ok(*held.entry(owner).or_insert(is_held))
            }
            _ => Ok(sudden.is_unsettled),
        }
    }

    /// Removes events, and returns their number. Each id has a flag that says whether its removal is sudden.
    pub(super) async fn remove(&mut self, cause: Cause, ids: &[(EventId, bool)]) -> Result<u64, Error> {
        if self.only_count {
            return Ok(ids.len() as u64);
        }

        let mut to_quarantine = Vec::new();
        let mut aged = Vec::new();
        for &(id, is_sudden) in ids {
            if is_sudden && self.sudden.is_some() {
                to_quarantine.push(id);
            } else {
                aged.push(id);
            }
        }

        let mut removed = match &mut self.sudden {
            Some(sudden) if cause == Cause::Size => sudden.by_size.remove(&to_quarantine).await?,
            Some(sudden) => sudden.by_rule.remove(&to_quarantine).await?,
            None => 0,
        };

        if !aged.is_empty() {
            removed += self.store.delete([Filter::default().ids(aged)].into()).await?;
        }
        Ok(removed)
    }
}
