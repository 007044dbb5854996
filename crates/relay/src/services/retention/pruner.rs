//! Prunes a store: applies the retention rules, and then the size limit (RELAY-28, 95). One such pass is a *run*.
//!
//! A retention rule *outdates* an event that is older than the rule allows. A rule may apply only to a *group*: a set
//! of authors, which can include everybody in the contact lists of some keys (`follows_of`). A *cut* is a removal of
//! the oldest events by the size limit. An event's *owner* is its author, or the recipient of a gift wrap.
//!
//! An event that has simply aged is deleted. A *sudden* removal may come from a wrong setting or clock, so its events
//! go into the *quarantine*, from which they can come back for `undo_days` (a setting). To detect changed settings,
//! each run saves [`AppliedSettings`] for the next. A removal is sudden if any of these is true:
//!
//! - The event is overdue by more than `SLACK`, which is how late a normal run may be.
//! - The rules or the clock have changed within `undo_days`.
//! - The owner has other events in the quarantine, and so may have left a group by mistake.
//! - The size limit was lowered, or shows other signs of a mistake (`size.rs`).
//!
//! The events of one sudden removal form a numbered *case* in the quarantine, and to *purge* a case is to delete it
//! early. `Timeline::elapsed` counts only the time during which the relay has run.

use std::collections::HashMap;

use esker_events_api::{Error, EventStore, Filters, Pager, Query};
use esker_nostr::{Canonical, EventFields, EventId, Filter, PublicKey, hex, kind, nip19};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    removals::{self, SuddenRemoval},
    restoration,
    size::{Share, Usage},
    timeline::{SLACK, Timeline},
};
use crate::{
    node::{Lists, Node},
    settings::{Cause, Group, Hold, Record, RetentionDecision, Rules, Settings},
};

/// The result of a run.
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

/// The settings of the last complete run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedSettings {
    /// A hash of the rules and their groups.
    rules: String,
    /// The time of the first run with these rules. `None` if they seem to have always been in force.
    changed_at: Option<i64>,
    /// The size limit of that run.
    pub(super) max_bytes: Option<u64>,
    /// The extent of the latest cut, by that run or an earlier one.
    pub(crate) cut: Option<SizeCut>,
    /// The latest drastic cut, as long as it may still turn out to be a mistake.
    drastic_cut: Option<DrasticCut>,
    /// False after a run of 0.1.4, in which strangers' events may not have counted. Their first cut is then sudden.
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
    /// The name under which the store keeps this value.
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
        // This is the first run.
        None => has_overdue_events(node, timeline.now)
            .await?
            .then_some(timeline.now),
    };

    // A drastic cut stays in doubt until the limit is raised, the quarantine stops holding its case (`Hold::Since`), or
    // `undo_days` have passed. `None` (no limit) compares as less than any limit, so it does not count as a raise.
    let undo = settings.undo_seconds();
    let earlier_limit = earlier.as_ref().and_then(|earlier| earlier.max_bytes);
    let drastic_cut = earlier
        .as_ref()
        .and_then(|earlier| earlier.drastic_cut)
        .filter(|cut| {
            settings.size_limit() <= earlier_limit
                && matches!(settings.hold(cut.case), Hold::Since(_))
                && timeline.elapsed(cut.at) < undo
        });

    let mut pruner = Pruner::new(&*node.store, &settings, timeline.now, only_count).await?;
    pruner.caution = Some(Caution {
        is_unsettled: timeline.has_jumped_within(undo)
            || changed_at.is_some_and(|at| timeline.elapsed(at) < undo),
        is_limit_doubtful: drastic_cut.is_some(),
        held_owners: (!removals::cases(node).await?.is_empty()).then(HashMap::new),
        earlier: earlier.clone(),
        ..Caution::of(node)
    });

    let result = pruner.run().await?;

    // Save this run's settings for the next run. `case` has the events that the size limit has removed suddenly.
    let case = pruner.caution.as_ref().and_then(|caution| caution.by_size.case);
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
    let has_no_room = pruner.has_no_room && settings.stranger_budget() > 0;
    if !only_count && has_no_room != settings.stored.has_no_room {
        let published = node.publish([Record::NoRoom(has_no_room)]).await;
        published.map_err(removals::engine_error)?;
    }
    Ok(result)
}

/// Returns `true` if some events are so overdue that the rules cannot have been in force so far. Before the
/// first run, nothing else shows that the rules are new.
async fn has_overdue_events(node: &Node, now: i64) -> Result<bool, Error> {
    // Count what a run `SLACK` seconds ago would have removed. `true` is `only_count`.
    let mut dry_run = Pruner::new(&*node.store, &node.snapshot(), now - SLACK, true).await?;
    for rule in 0..dry_run.settings.rules.retention.rules.len() {
        if dry_run.apply(rule).await? > 0 {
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

/// The state with which a run recognises sudden removals and quarantines their events.
pub(super) struct Caution<'r> {
    /// The running relay. Its latest settings and time are checked before each removal by a rule, because groups may
    /// gain members during the run, and the clock may be set back.
    node: &'r Node,
    /// True if the rules or the clock have changed within `undo_days`, and so may be wrong.
    is_unsettled: bool,
    /// True while the events of a drastic cut can still come back.
    pub(super) is_limit_doubtful: bool,
    /// Caches whether an owner has events in the quarantine. `None` if no sudden removal has any there.
    held_owners: Option<HashMap<PublicKey, bool>>,
    /// The settings of the last run.
    pub(super) earlier: Option<AppliedSettings>,
    /// Quarantines the sudden removals by the rules.
    by_rule: SuddenRemoval<'r>,
    /// Quarantines the sudden removals by the size limit.
    by_size: SuddenRemoval<'r>,
}

impl<'r> Caution<'r> {
    /// Creates a value that has no reason for doubt yet.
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

/// One run. It removes an event only if the rules outdate it under every *view* of the groups' members:
/// `settings`, `restorable`, and the node's latest settings if there is a node.
pub(super) struct Pruner<'r> {
    pub(super) store: &'r dyn EventStore,
    /// The settings, with the groups' members computed from the stored contact lists.
    pub(super) settings: Settings,
    /// Like `settings`, but quarantined contact lists count too, because undoing a ban would bring them back.
    pub(super) restorable: Settings,
    pub(super) now: i64,
    /// True for a dry run, which removes nothing.
    pub(super) only_count: bool,
    /// Without this, no removal is sudden, so every removed event is deleted.
    pub(super) caution: Option<Caution<'r>>,
    /// In a dry run, the bytes that the rules would have freed under the size limit.
    pub(super) freed: Usage,
    /// True if the store stays above the size limit.
    pub(super) has_no_room: bool,
    /// The extent of this run's cut, if the size limit has removed anything.
    pub(super) cut: Option<SizeCut>,
    /// The bytes that the size limit has removed suddenly.
    pub(super) suddenly_cut: u64,
}

impl<'r> Pruner<'r> {
    /// Prepares a run with the settings `of` at the time `now`. It has no `caution` yet.
    pub(super) async fn new(
        store: &'r dyn EventStore,
        of: &Settings,
        now: i64,
        only_count: bool,
    ) -> Result<Self, Error> {
        // Copies the settings, and computes the groups' members from one selection of contact lists.
        let with = async |lists: Lists| {
            let mut settings = of.clone();
            if !of.rules.retention.rules.is_empty() || of.size_limit().is_some() {
                lists.resolve(store, &of.rules).await?.apply(&mut settings);
            }
            Ok::<_, Error>(settings)
        };

        Ok(Self {
            store,
            settings: with(Lists::Stored).await?,
            restorable: with(Lists::Restorable).await?,
            now,
            only_count,
            caution: None,
            freed: Usage::default(),
            has_no_room: false,
            cut: None,
            suddenly_cut: 0,
        })
    }

    /// Applies each rule, and then the size limit.
    pub(super) async fn run(&mut self) -> Result<Pruned, Error> {
        for (group, key) in self.missing_lists().await? {
            let key = nip19::npub(key);
            tracing::warn!(
                "the store has no contact list of {key}, so its contacts are not in the group `{group}`; fetch the list with `esker sync`"
            );
        }

        let mut pruned = Pruned::default();
        for rule in 0..self.settings.rules.retention.rules.len() {
            pruned.by_rule.push(self.apply(rule).await?);
        }
        // `shrink` (in `size.rs`) applies the size limit, and sets `self.cut` and `self.suddenly_cut`.
        pruned.by_size = self.shrink().await?;

        if let Some(caution) = &self.caution {
            // Record the number of events in each case. `finish(n)` skips that if it was done within the last `n`
            // seconds, so 0 always records it.
            caution.by_rule.finish(0).await?;
            caution.by_size.finish(0).await?;
            pruned
                .changes
                .extend(caution.by_rule.case.into_iter().chain(caution.by_size.case));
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
        let node_agrees =
            |Caution { node, .. }: &Caution<'_>| rule(&node.settings(), node.clock.now()).is_some();
        rule(&self.settings, self.now).filter(|_| {
            rule(&self.restorable, self.now).is_some() && self.caution.as_ref().is_none_or(node_agrees)
        })
    }

    /// Applies the rule with this index, and returns the number of events that it has removed.
    async fn apply(&mut self, index: usize) -> Result<u64, Error> {
        let Some(until) = self.settings.rules.retention.rules[index].removes_until(self.now) else {
            return Ok(0);
        };

        // Page through the events that are old enough, of the stored kinds to which this rule can apply.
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
                    // An event that is overdue by more than `SLACK` would have been removed by an earlier run.
                    let is_sudden = event.created_at() < until.saturating_sub(SLACK)
                        || self.is_doubtful(event.owner()).await?;
                    ids.push((event.id(), is_sudden));
                    // A dry run leaves the event stored, so note its bytes if it counts towards the size limit.
                    if let Some(share) = Share::of(&self.settings, &event).filter(|_| self.only_count) {
                        self.freed.add(share, json.len() as u64);
                    }
                }
            }
            removed += self.remove(Cause::Retention, &ids).await?;
        }
        Ok(removed)
    }

    /// Returns `true` if the settings that outdate an owner's events may be a mistake.
    async fn is_doubtful(&mut self, owner: PublicKey) -> Result<bool, Error> {
        let Some(caution) = &mut self.caution else {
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
        match caution.held_owners.as_mut().zip(self.store.quarantine()) {
            Some((held, quarantine)) if has_groups && !caution.is_unsettled => {
                if let Some(is_held) = held.get(&owner) {
                    return Ok(*is_held);
                }
                // `i64::MAX` is the latest `created_at` to look for, so events of any date count.
                let is_held = quarantine.has_events_of(owner, i64::MAX).await?;
                Ok(*held.entry(owner).or_insert(is_held))
            }
            _ => Ok(caution.is_unsettled),
        }
    }

    /// Removes events, and returns their number. Each id has a flag that says whether its removal is sudden.
    /// Sudden removals go into the quarantine if the run has a `caution`, and all other events are deleted.
    pub(super) async fn remove(&mut self, cause: Cause, ids: &[(EventId, bool)]) -> Result<u64, Error> {
        if self.only_count {
            return Ok(ids.len() as u64);
        }

        let is_careful = self.caution.is_some();
        // `ids_where(true)` are the events to quarantine, and `ids_where(false)` those to delete.
        let ids_where = |sudden| -> Vec<_> {
            let found = ids
                .iter()
                .filter(|(_, is_sudden)| (*is_sudden && is_careful) == sudden);
            found.map(|(id, _)| *id).collect()
        };

        let mut removed = match &mut self.caution {
            Some(caution) if cause == Cause::Size => caution.by_size.remove(&ids_where(true)).await?,
            Some(caution) => caution.by_rule.remove(&ids_where(true)).await?,
            None => 0,
        };

        let aged = ids_where(false);
        if !aged.is_empty() {
            removed += self.store.delete([Filter::default().ids(aged)].into()).await?;
        }
        Ok(removed)
    }
}
