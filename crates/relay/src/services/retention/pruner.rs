//! Removes the events that the retention rules outdate, and then applies the size limit (RELAY-28, 95).
//!
//! A rule *outdates* an event that is older than the rule allows. An event that has simply aged is deleted. The removal
//! is sudden, and the event goes into the quarantine instead, if it is overdue by more than [`SLACK`] or its owner is
//! one of the [`DoubtfulOwners`]. `size.rs` has the size limit, with its own signs of a mistake.
//!
//! Rules can name groups, whose members follow from contact lists. An event is removed only if it is outdated by the
//! stored lists, by those that undoing a ban would bring back, and by the node's latest settings.

use std::collections::HashMap;

use esker_events_api::{Error, EventStore, Filters, Pager, Query};
use esker_nostr::{Canonical, EventFields, EventId, Filter, PublicKey, kind, nip19};

use super::{
    pass::{AppliedSettings, SizeCut},
    removals::SuddenRemoval,
    size::{SizeClass, Usage},
    timeline::SLACK,
};
use crate::{
    node::{ContactLists, Node},
    settings::{Cause, Group, RetentionDecision, Settings},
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

/// An event that a rule or the size limit removes.
#[derive(Clone, Copy)]
pub(super) struct DueEvent {
    pub(super) id: EventId,
    pub(super) is_sudden: bool,
}

/// The owners whose events the rules may outdate by mistake.
pub(super) enum DoubtfulOwners {
    Nobody,
    /// Those who already have events in the quarantine, because a wrong contact list may have dropped them from a
    /// group. The map caches whether an owner has any.
    Quarantined(HashMap<PublicKey, bool>),
    /// The rules or the clock have changed within `undo_days`.
    All,
}

/// The state with which a pass recognises sudden removals and quarantines their events.
pub(super) struct SuddenRemovalCheck<'r> {
    /// The node's latest settings and time are checked before each removal by a rule, because groups may gain members
    /// during the pass, and the clock may be set back.
    pub(super) node: &'r Node,
    pub(super) doubtful_owners: DoubtfulOwners,
    /// True while the size limit may be a mistake, because it has recently removed more than it has left.
    pub(super) is_limit_doubtful: bool,
    /// The settings of the last pass.
    pub(super) earlier: Option<AppliedSettings>,
    /// Quarantines the sudden removals by the rules.
    pub(super) by_rule: SuddenRemoval<'r>,
    /// Quarantines the sudden removals by the size limit.
    pub(super) by_size: SuddenRemoval<'r>,
}

impl<'r> SuddenRemovalCheck<'r> {
    pub(super) fn of(node: &'r Node) -> Self {
        Self {
            node,
            doubtful_owners: DoubtfulOwners::Nobody,
            is_limit_doubtful: false,
            earlier: None,
            by_rule: SuddenRemoval::new(node, Cause::Retention),
            by_size: SuddenRemoval::new(node, Cause::Size),
        }
    }
}

/// The state of one pass.
pub(super) struct Pruner<'r> {
    pub(super) store: &'r dyn EventStore,
    /// The settings, with the groups' members computed from the stored contact lists.
    pub(super) settings: Settings,
    /// Like `settings`, but quarantined contact lists count too, because undoing a ban would bring them back.
    pub(super) restorable: Settings,
    pub(super) now: i64,
    /// True if events are only counted.
    pub(super) is_dry_run: bool,
    /// `None` for a store without a node, where every removed event is deleted.
    pub(super) sudden_check: Option<SuddenRemovalCheck<'r>>,
    /// In a dry run, the bytes that the rules would have freed under the size limit.
    pub(super) freed_by_rules: Usage,
    /// True if the store is still too large after the pass.
    pub(super) is_over_size_limit: bool,
    /// The extent of what the size limit has removed in this pass.
    pub(super) cut: Option<SizeCut>,
    /// The bytes of the sudden removals by the size limit in this pass.
    pub(super) suddenly_cut_bytes: u64,
}

impl<'r> Pruner<'r> {
    pub(super) async fn new(
        store: &'r dyn EventStore,
        base: &Settings,
        now: i64,
        is_dry_run: bool,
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
            is_dry_run,
            sudden_check: None,
            freed_by_rules: Usage::default(),
            is_over_size_limit: false,
            cut: None,
            suddenly_cut_bytes: 0,
        })
    }

    /// Applies each rule, and then the size limit.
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

        if let Some(check) = &self.sudden_check {
            for removal in [&check.by_rule, &check.by_size] {
                // Record the number of events in each case, however recently that was done.
                removal.finish(0).await?;
                pruned.changes.extend(removal.case);
            }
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
        let index = rule(&self.settings, self.now)?;
        let all_agree =
            rule(&self.restorable, self.now).is_some() && self.sudden_check.as_ref().is_none_or(node_agrees);
        all_agree.then_some(index)
    }

    /// Removes the events that the rule with this index outdates, and returns their number.
    pub(super) async fn apply_rule(&mut self, index: usize) -> Result<u64, Error> {
        let Some(until) = self.settings.rules.retention.rules[index].removes_until(self.now) else {
            return Ok(0);
        };

        // Only the stored kinds that this rule can remove are read.
        let stored = self.store.stats().await?.kinds;
        let kinds = stored.iter().map(|stats| stats.kind);
        let kinds = kinds.filter(|kind| self.settings.may_apply(index, *kind));
        let kinds = kinds.filter(|kind| self.settings.rules.retention.rules[index].may_remove(*kind));
        let mut pager = Pager::unbudgeted(Query::new([Filter::default().kinds(kinds).until(until)]));

        let mut removed = 0;
        while let Some(page) = pager.page(self.store).await? {
            let mut due = Vec::new();
            for json in &page.events {
                let event = Canonical::new(json);
                if self.outdating_rule(event) == Some(index) {
                    // An earlier pass would have removed an event that is so overdue.
                    let is_sudden = event.created_at() < until.saturating_sub(SLACK)
                        || self.is_doubtful(event.owner()).await?;
                    due.push(DueEvent {
                        id: event.id(),
                        is_sudden,
                    });
                    // A dry run leaves the event stored, so note its bytes if it counts towards the size limit.
                    if let Some(class) = SizeClass::of(&self.settings, &event).filter(|_| self.is_dry_run) {
                        self.freed_by_rules.add(class, json.len() as u64);
                    }
                }
            }
            removed += self.remove(Cause::Retention, &due).await?;
        }
        Ok(removed)
    }

    /// Returns `true` if the settings that outdate an owner's events may be a mistake.
    async fn is_doubtful(&mut self, owner: PublicKey) -> Result<bool, Error> {
        let Some(check) = &mut self.sudden_check else {
            return Ok(false);
        };

        let cache = match &mut check.doubtful_owners {
            DoubtfulOwners::Nobody => return Ok(false),
            DoubtfulOwners::All => return Ok(true),
            DoubtfulOwners::Quarantined(cache) => cache,
        };

        let groups = &self.settings.rules.groups;
        let uses_contact_lists = groups.iter().any(|group| !group.follows_of.is_empty());
        let Some(quarantine) = self.store.quarantine().filter(|_| uses_contact_lists) else {
            return Ok(false);
        };
        if let Some(has_events) = cache.get(&owner) {
            return Ok(*has_events);
        }
        let has_events = quarantine.has_events_of(owner, i64::MAX).await?;
        cache.insert(owner, has_events);
        Ok(has_events)
    }

    /// Deletes or quarantines events, and returns their number.
    pub(super) async fn remove(&mut self, cause: Cause, due: &[DueEvent]) -> Result<u64, Error> {
        if self.is_dry_run {
            return Ok(due.len() as u64);
        }

        let mut to_quarantine = Vec::new();
        let mut aged = Vec::new();
        for &DueEvent { id, is_sudden } in due {
            if is_sudden && self.sudden_check.is_some() {
                to_quarantine.push(id);
            } else {
                aged.push(id);
            }
        }

        let mut removed = match &mut self.sudden_check {
            Some(check) if cause == Cause::Size => check.by_size.remove(&to_quarantine).await?,
            Some(check) => check.by_rule.remove(&to_quarantine).await?,
            None => 0,
        };

        if !aged.is_empty() {
            removed += self.store.delete([Filter::default().ids(aged)].into()).await?;
        }
        Ok(removed)
    }
}
