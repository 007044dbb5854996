//! The removal of old events (RELAY-28).

use std::{fmt, sync::Arc, time::Duration};

use esker_events_api::{Error, EventStore, Filters, PageLimits, Query};
use esker_nostr::{Event, EventFields, EventId, Filter, SortedList, kind};
use tokio::time::sleep;

use crate::{
    counters::Refusal,
    groups::{Group, Groups},
    policy::{Answer, OfferedEvent, Policy, Stage},
};

const DAY: i64 = 86_400;

/// The pause between two removals.
const PAUSE: Duration = Duration::from_hours(1);

/// The rounds until the events are small enough. Only the average size of an event is known before it is removed.
const ROUNDS: u32 = 5;

/// A retention rule, which says how long matching events are kept.
#[derive(Debug, Clone, Default)]
pub struct Keep {
    /// How many days events are kept after their `created_at`. `None` keeps them forever.
    pub days: Option<u32>,
    /// The kinds that the rule applies to. Empty means all kinds.
    pub kinds: SortedList<u16>,
    /// The name of the author group that the rule applies to. `None` means all authors.
    pub group: Option<String>,
}

/// The retention rules. The first rule that matches an event applies.
#[derive(Debug, Clone, Default)]
pub struct Retention {
    /// The rules, in order. Events that match no rule are kept forever.
    pub rules: Vec<Keep>,
    /// The total size of events, in bytes, above which the oldest are removed. Profiles and other events that keep
    /// only their newest version are exempt, and do not count towards the total.
    pub max_bytes: Option<u64>,
}

/// Removes old events from a store.
pub struct Pruning {
    retention: Retention,
    groups: Arc<Groups>,
}

impl Pruning {
    /// Creates a pruner from the rules and the groups that they name.
    pub fn new(retention: Retention, groups: Vec<Group>) -> Self {
        Self::of(retention, Arc::new(Groups::new(groups)))
    }

    pub(crate) fn of(retention: Retention, groups: Arc<Groups>) -> Self {
        Self { retention, groups }
    }

    /// Removes old events at intervals, without end.
    pub(crate) async fn run(&self, store: &dyn EventStore, now: impl Fn() -> i64) {
        if self.retention.rules.is_empty() && self.retention.max_bytes.is_none() {
            return std::future::pending().await;
        }
        loop {
            match self.prune(store, now(), false).await {
                Ok(removed) => {
                    let events: u64 = removed.iter().sum();
                    tracing::info!(events, "old events were removed");
                }
                Err(error) => tracing::warn!(%error, "cannot remove old events"),
            }
            sleep(PAUSE).await;
        }
    }

    /// Removes the events that are too old, and returns how many were removed by each rule and by the size limit.
    /// With `only_count`, this is a dry run that removes nothing.
    pub async fn prune(&self, store: &dyn EventStore, now: i64, only_count: bool) -> Result<Vec<u64>, Error> {
        self.groups.read(store).await?;
        let mut removed = Vec::new();
        for rule in 0..self.retention.rules.len() {
            removed.push(self.apply(store, rule, now, only_count).await?);
        }
        removed.push(self.shrink(store, only_count).await?);
        Ok(removed)
    }

    /// The days for which an event is kept, if that time is over.
    pub(crate) fn is_over(&self, event: &Event, now: i64) -> Option<u32> {
        let days = self.retention.rules[self.rule_of(event)?].days?;
        (event.created_at() < now.saturating_sub(i64::from(days) * DAY)).then_some(days)
    }

    /// The time before which no event is kept, if there is one.
    pub(crate) fn horizon(&self, now: i64) -> Option<i64> {
        let rules = &self.retention.rules;
        rules
            .iter()
            .find(|rule| rule.kinds.is_empty() && rule.group.is_none())?;
        let days: Option<Vec<u32>> = rules.iter().map(|rule| rule.days).collect();
        days?
            .into_iter()
            .max()
            .map(|days| now.saturating_sub(i64::from(days) * DAY))
    }

    /// The first rule that fits an event.
    fn rule_of(&self, event: &Event) -> Option<usize> {
        let group = self.groups.of(&[event.owner()], |group| group.name.clone());
        let fits = |rule: &Keep| {
            let has_kind = rule.kinds.is_empty() || rule.kinds.contains(&event.kind());
            has_kind
                && rule
                    .group
                    .as_deref()
                    .is_none_or(|name| group.as_deref() == Some(name))
        };
        self.retention.rules.iter().position(fits)
    }

    async fn apply(
        &self,
        store: &dyn EventStore,
        rule: usize,
        now: i64,
        only_count: bool,
    ) -> Result<u64, Error> {
        let Keep { days, kinds, group } = &self.retention.rules[rule];
        let Some(days) = days else { return Ok(0) };
        let before = &self.retention.rules[..rule];
        // Kinds that earlier rules have for everybody need no look.
        let is_open = |kind: &u16| {
            let has_all =
                |rule: &Keep| rule.group.is_none() && (rule.kinds.is_empty() || rule.kinds.contains(kind));
            !before.iter().any(has_all)
        };
        let of_store;
        let kinds = if kinds.is_empty() {
            of_store = store.stats().await?.kinds;
            of_store.iter().map(|stats| stats.kind).collect()
        } else {
            kinds.to_vec()
        };
        let filter = Filter {
            kinds: Some(kinds.into_iter().filter(is_open).collect()),
            until: Some(now.saturating_sub(i64::from(*days) * DAY + 1)),
            ..Filter::default()
        };
        let filters = Filters::from([filter]);
        if group.is_none() && before.iter().all(|rule| rule.group.is_none()) && !self.groups.follow_anybody()
        {
            return if only_count {
                store.count(filters).await
            } else {
                store.delete(filters).await
            };
        }
        // Only the events themselves tell to which group they belong.
        let (mut removed, mut next) = (0, Some(Query::new(filters).with_limits(PageLimits::default())));
        while let Some(query) = next {
            let page = store.page(query).await?;
            let events = page
                .events
                .into_iter()
                .filter_map(|json| Event::from_canonical(json).ok());
            // Without the contact lists that it reads, a group would lose its authors.
            let is_read =
                |event: &Event| event.kind() == kind::CONTACTS && self.groups.read_list_of(&event.pubkey());
            let old = events.filter(|event| self.rule_of(event) == Some(rule) && !is_read(event));
            let old: SortedList<EventId> = old.map(|event| event.id()).collect();
            removed += old.len() as u64;
            if !only_count && !old.is_empty() {
                let filter = Filter {
                    ids: Some(old),
                    ..Filter::default()
                };
                store.delete(Filters::from([filter])).await?;
            }
            next = page.next;
        }
        Ok(removed)
    }

    /// Removes the oldest events until the others are small enough.
    async fn shrink(&self, store: &dyn EventStore, only_count: bool) -> Result<u64, Error> {
        let Some(max) = self.retention.max_bytes else {
            return Ok(0);
        };
        let mut removed = 0;
        for _ in 0..ROUNDS {
            let stats = store.stats().await?;
            let is_versioned = |kind: u16| kind::is_replaceable(kind) || kind::is_addressable(kind);
            let removable = stats.kinds.iter().filter(|stats| !is_versioned(stats.kind));
            let (events, bytes) = removable
                .clone()
                .fold((0, 0), |sum, kind| (sum.0 + kind.events, sum.1 + kind.json_bytes));
            let (Some(oldest), Some(newest)) = (stats.oldest, stats.newest) else {
                break;
            };
            if bytes <= max {
                break;
            }
            // So many of average size are too many.
            let wanted = (u128::from(bytes - max) * u128::from(events)).div_ceil(bytes.into());
            let kinds: SortedList<u16> = removable.map(|stats| stats.kind).collect();
            let until = |until| {
                let kinds = Some(kinds.clone());
                Filters::from([Filter {
                    kinds,
                    until: Some(until),
                    ..Filter::default()
                }])
            };
            // The first second up to which there are enough.
            let (mut from, mut to) = (oldest, newest);
            while from < to {
                let middle = from + (to - from) / 2;
                if u128::from(store.count(until(middle)).await?) >= wanted {
                    to = middle;
                } else {
                    from = middle + 1;
                }
            }
            if only_count {
                return store.count(until(from)).await;
            }
            let now = store.delete(until(from)).await?;
            removed += now;
            if now == 0 {
                break;
            }
        }
        Ok(removed)
    }
}

/// Refuses events that the relay would remove again.
pub(crate) struct NotOver(pub(crate) Arc<Pruning>);

impl fmt::Debug for NotOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NotOver")
    }
}

impl Policy for NotOver {
    fn stage(&self) -> Stage {
        // Before it, anybody could use the group of another.
        Stage::AfterSignature
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        let Some(days) = self.0.is_over(offered.event, offered.now) else {
            return Answer::ACCEPT;
        };
        let age = offered.now.saturating_sub(offered.event.created_at()) / DAY;
        Answer::refuse(
            Refusal::Retention,
            format!(
                "invalid: this event is {age} days old, and this relay keeps such events for {days} days"
            ),
        )
    }
}
