//! The removal of old events (RELAY-28).

use std::{sync::Arc, time::Duration};

use esker_events_api::{Error, EventStore, Filters, Query};
use esker_nostr::{Canonical, EventFields, EventId, Filter, PublicKey, kind, nip19};

use super::{Service, ServiceError};
use crate::{
    node::{Lists, Node},
    settings::{Fate, Fixed, Group, Retention, Rules, Settings, is_permanent},
};

/// The seconds between two runs.
const PAUSE: i64 = 3600;

/// The rounds until the events are small enough. Only the average size of an event is known before it is removed.
const ROUNDS: u32 = 5;

pub(crate) fn service() -> Service {
    Service::on_leader("retention", run)
}

/// Prunes at intervals. A run stops when its configuration is replaced, and one with the new configuration begins.
async fn run(node: Arc<Node>) -> Result<(), ServiceError> {
    loop {
        let (settings, now) = (node.snapshot(), node.clock.now());
        let prune_and_wait = async {
            let Retention { rules, max_bytes } = &settings.rules.retention;
            if !rules.is_empty() || max_bytes.is_some() {
                let removed = Run::new(&*node.store, &settings, Some(&node), now)
                    .await?
                    .prune(false)
                    .await?;
                tracing::info!(events = removed.iter().sum::<u64>(), "old events were removed");
            }
            node.clock.sleep_until(now.saturating_add(PAUSE)).await;
            Ok::<_, Error>(())
        };
        tokio::select! {
            biased;
            _ = node.wait_for(|newest| !Arc::ptr_eq(&newest.rules, &settings.rules)) => {}
            done = prune_and_wait => done?,
        }
    }
}

/// Removes old events from a store.
pub struct Pruning(Settings);

impl Pruning {
    /// Creates a pruner from the rules and the groups that they name.
    pub fn new(retention: Retention, groups: Vec<Group>) -> Self {
        let rules = Rules {
            groups,
            retention,
            ..Rules::default()
        };
        Self(Settings::new(Fixed::default(), rules))
    }

    /// Removes the events that are too old, and returns how many were removed by each rule and by the size limit.
    /// With `only_count`, this is a dry run that removes nothing.
    pub async fn prune(&self, store: &dyn EventStore, now: i64, only_count: bool) -> Result<Vec<u64>, Error> {
        Run::new(store, &self.0, None, now).await?.prune(only_count).await
    }
}

/// One run over a store. It removes an event only if every view of the groups agrees.
struct Run<'r> {
    store: &'r dyn EventStore,
    /// The settings with the members that the stored contact lists give.
    settings: Settings,
    /// The same with the members that undoing a ban would bring back.
    restorable: Settings,
    /// The node, whose groups may gain members during the run.
    node: Option<&'r Node>,
    now: i64,
}

impl<'r> Run<'r> {
    async fn new(
        store: &'r dyn EventStore,
        of: &Settings,
        node: Option<&'r Node>,
        now: i64,
    ) -> Result<Self, Error> {
        let with = async |lists: Lists| {
            let mut settings = of.clone();
            lists.resolve(store, &of.rules).await?.apply(&mut settings);
            Ok::<_, Error>(settings)
        };
        Ok(Self {
            store,
            settings: with(Lists::Stored).await?,
            restorable: with(Lists::Restorable).await?,
            node,
            now,
        })
    }

    async fn prune(&self, only_count: bool) -> Result<Vec<u64>, Error> {
        for (group, key) in self.missing_lists().await? {
            let key = nip19::npub(key);
            tracing::warn!(
                "the store has no contact list of {key}, so its contacts are not in the group `{group}`; fetch the list with `esker sync`"
            );
        }
        let mut removed = Vec::new();
        for rule in 0..self.settings.rules.retention.rules.len() {
            removed.push(self.apply(rule, only_count).await?);
        }
        removed.push(self.shrink(only_count).await?);
        Ok(removed)
    }

    /// The groups that rules name, each with a key whose contact list it lacks.
    async fn missing_lists(&self) -> Result<Vec<(&str, PublicKey)>, Error> {
        let (rules, mut missing) = (&self.settings.rules, Vec::new());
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

    fn is_outdated(&self, event: Canonical<'_>, by_rule: usize) -> bool {
        let rule = |settings: &Settings| match settings.fate(&event, event.owner(), self.now) {
            Fate::Outdated { rule, .. } => Some(rule),
            Fate::Kept | Fate::Hidden { .. } => None,
        };
        rule(&self.settings) == Some(by_rule)
            && rule(&self.restorable).is_some()
            && self.node.is_none_or(|node| rule(&node.settings()).is_some())
    }

    async fn apply(&self, index: usize, only_count: bool) -> Result<u64, Error> {
        let rules = &self.settings.rules.retention.rules;
        let Some(until) = rules[index].removes_until(self.now) else {
            return Ok(0);
        };
        // Kinds that an earlier rule has for everybody need no look.
        let is_open = |kind: &u16| {
            let mut earlier = rules[..index].iter().filter(|rule| rule.group.is_none());
            rules[index].has_kind(*kind) && !earlier.any(|rule| rule.has_kind(*kind))
        };
        let stored = self.store.stats().await?.kinds;
        let kinds = stored.iter().map(|stats| stats.kind).filter(is_open);
        let filter = Filter::default().kinds(kinds).until(until);
        self.remove(filter, only_count, |event| self.is_outdated(event, index))
            .await
    }

    /// Removes the events that a filter finds and that pass a test, one page at a time.
    async fn remove(
        &self,
        filter: Filter,
        only_count: bool,
        test: impl Fn(Canonical<'_>) -> bool,
    ) -> Result<u64, Error> {
        let (mut removed, mut next) = (0, Some(Query::new([filter])));
        while let Some(query) = next {
            // The time budget is for the queries of clients.
            let spent = Duration::ZERO;
            let page = self.store.page(Query { spent, ..query }).await?;
            let events = page.events.iter().map(|json| Canonical::new(json));
            let ids: Vec<EventId> = events
                .filter(|event| test(*event))
                .map(|event| event.id())
                .collect();
            removed += if only_count || ids.is_empty() {
                ids.len() as u64
            } else {
                self.store
                    .delete(Filters::from([Filter::default().ids(ids)]))
                    .await?
            };
            next = page.next;
        }
        Ok(removed)
    }

    /// Removes the oldest events until the others are small enough.
    async fn shrink(&self, only_count: bool) -> Result<u64, Error> {
        let Some(max) = self.settings.rules.retention.max_bytes else {
            return Ok(0);
        };
        let mut removed = 0;
        for _ in 0..ROUNDS {
            let Some(oldest) = self.oldest_beyond(max).await? else {
                break;
            };
            removed += self.remove(oldest, only_count, |_| true).await?;
            if only_count {
                break;
            }
        }
        Ok(removed)
    }

    /// A filter for about so many of the oldest events that the others have at most `max` bytes.
    async fn oldest_beyond(&self, max: u64) -> Result<Option<Filter>, Error> {
        let mut stats = self.store.stats().await?;
        let is_exempt =
            |kind: u16| kind::is_replaceable(kind) || kind::is_addressable(kind) || is_permanent(kind);
        stats.kinds.retain(|stats| !is_exempt(stats.kind));
        let events: u64 = stats.kinds.iter().map(|kind| kind.events).sum();
        let bytes: u64 = stats.kinds.iter().map(|kind| kind.json_bytes).sum();
        let Some((mut from, mut to)) = stats.oldest.zip(stats.newest).filter(|_| bytes > max) else {
            return Ok(None);
        };
        let wanted = (u128::from(bytes - max) * u128::from(events)).div_ceil(bytes.into());
        let removable = Filter::default().kinds(stats.kinds.iter().map(|stats| stats.kind));
        // The first second up to which there are enough.
        while from < to {
            let middle = from + (to - from) / 2;
            if u128::from(
                self.store
                    .count(Filters::from([removable.clone().until(middle)]))
                    .await?,
            ) >= wanted
            {
                to = middle;
            } else {
                from = middle + 1;
            }
        }
        Ok(Some(removable.until(from)))
    }
}

#[cfg(test)]
mod tests;
