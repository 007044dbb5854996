//! The size limit: removes the oldest events until the others fit (RELAY-28, 95).
//!
//! Queries return the newest events first, so the oldest are read in windows of time, each of which is
//! sorted. A removal is *sudden*, and goes into the quarantine, unless the store's growth explains it.
//!
//! The *quarantine* holds events for a limited time, so that they come back if the limit was a mistake. A *cut*
//! is what one run removes for the limit. This file is the last step of a `Pruner`, which has already applied
//! the retention rules.

use esker_events_api::{Error, EventStore, Query, Stats, internal::Pager};
use esker_nostr::{Canonical, EventFields, EventId, Filter, kind};

use super::pruner::{Pruner, SizeCut};
use crate::settings::{Cause, Settings};

/// The most events that are read and sorted at once, unless a single second has more.
const WINDOW: u64 = 2000;

/// Returns `true` for the kinds that the limit neither counts nor removes: those that keep only their newest
/// version, and those that the relay always keeps, such as deletion requests.
fn is_exempt(settings: &Settings, kind: u16) -> bool {
    kind::is_replaceable(kind) || kind::is_addressable(kind) || settings.spares(kind)
}

/// Returns `true` if an event counts towards the limit.
///
/// If `stranger_daily_bytes` is set, it limits the authors who are not members. Their events then do not count,
/// so that they cannot push out the events of members.
pub(super) fn counts(settings: &Settings, event: &impl EventFields) -> bool {
    !is_exempt(settings, event.kind())
        && (settings.rules.stranger_daily_bytes == 0 || settings.is_member(&event.pubkey()))
}

/// Returns a filter for the stored kinds that count towards the limit.
fn counted_kinds(settings: &Settings, stats: &Stats) -> Filter {
    let kinds = stats.kinds.iter().map(|stats| stats.kind);
    Filter::default().kinds(kinds.filter(|kind| !is_exempt(settings, *kind)))
}

/// Returns the bytes that count towards the limit. If the store's statistics show at most `enough` bytes, it
/// returns that upper bound without reading any events.
pub(super) async fn counted_bytes(
    store: &dyn EventStore,
    settings: &Settings,
    enough: u64,
) -> Result<u64, Error> {
    let stats = store.stats().await?;
    let kinds = stats
        .kinds
        .iter()
        .filter(|stats| !is_exempt(settings, stats.kind));
    let all = kinds.map(|stats| stats.json_bytes).sum();
    if all <= enough || settings.rules.stranger_daily_bytes == 0 {
        return Ok(all);
    }

    // The statistics do not tell strangers from members, so the events have to be read.
    let mut pager = Pager::unbudgeted(Query::new([counted_kinds(settings, &stats)]));
    let mut bytes = 0;
    while let Some(page) = pager.page(store).await? {
        let counted = page
            .events
            .iter()
            .filter(|json| counts(settings, &Canonical::new(json)));
        bytes += counted.map(|json| json.len() as u64).sum::<u64>();
    }
    Ok(bytes)
}

/// An event that the limit may remove. The order is from the oldest to the newest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RemovalCandidate {
    created_at: i64,
    id: EventId,
    offset: i64,
    bytes: u64,
}

impl Pruner<'_> {
    /// Removes the oldest events until the rest fits the limit, and returns their number.
    pub(super) async fn shrink(&mut self) -> Result<u64, Error> {
        let Some(limit) = self.settings.size_limit() else {
            return Ok(0);
        };

        // The end of the change log tells the next run which events this cut has seen.
        let offset = self.store.log().end().await?.offset();
        // In a dry run, the events that the rules would remove are still stored. `self.freed` is their size.
        let mut bytes = counted_bytes(self.store, &self.settings, limit)
            .await?
            .saturating_sub(self.freed);
        let stats = self.store.stats().await?;

        // `self.caution` has the limit and the cut of the last run. It also says whether the limit is in doubt,
        // because a recent cut has removed more than it has left.
        let earlier = self.caution.as_ref().and_then(|caution| caution.earlier.clone());
        let is_doubtful = self
            .caution
            .as_ref()
            .is_some_and(|caution| caution.is_limit_doubtful);
        let earlier_limit = earlier
            .as_ref()
            .and_then(|earlier| earlier.max_bytes)
            .unwrap_or(u64::MAX);
        // If an earlier run has spared an event that was older than its cut, a rule or a group has changed
        // since.
        let last_cut = earlier.and_then(|earlier| earlier.cut);
        let was_spared = |event: &RemovalCandidate| {
            last_cut.is_some_and(|cut| event.created_at < cut.created_at && event.offset <= cut.offset)
        };

        // Each window begins at `from`, and is `seconds` long.
        let mut from = stats.oldest.unwrap_or(0);
        let mut seconds = 3600;
        let mut removed = 0;
        while bytes > limit && Some(from) <= stats.newest {
            // The window halves while it has too many events, and doubles after it had few.
            let window = counted_kinds(&self.settings, &stats)
                .since(from)
                .until(from.saturating_add(seconds - 1));
            let events = self
                .store
                .count([window.clone().limit(WINDOW + 1)].into())
                .await?;
            if events > WINDOW && seconds > 1 {
                seconds /= 2;
                continue;
            }

            let mut ids = Vec::new();
            for event in self.candidates(window).await? {
                if bytes <= limit {
                    break;
                }
                // Growth explains only the bytes above the earlier limit. Below it, the cause is a lowered
                // limit.
                let is_sudden = is_doubtful || bytes <= earlier_limit || was_spared(&event);
                self.suddenly_cut += if is_sudden { event.bytes } else { 0 };
                ids.push((event.id, is_sudden));
                bytes = bytes.saturating_sub(event.bytes);
                let created_at = event.created_at;
                self.cut = Some(SizeCut { created_at, offset });
            }
            removed += self.remove(Cause::Size, &ids).await?;

            let Some(next) = from.checked_add(seconds) else {
                break;
            };
            from = next;
            seconds = seconds.saturating_mul(if events < WINDOW / 2 { 2 } else { 1 });
        }

        if bytes > limit {
            tracing::warn!(
                bytes,
                limit,
                "the store stays above events.kept_bytes, because a retention rule keeps the remaining events forever"
            );
        }
        Ok(removed)
    }

    /// Returns the events of a window that the limit may remove, the oldest first.
    async fn candidates(&self, window: Filter) -> Result<Vec<RemovalCandidate>, Error> {
        // `self.restorable` has the groups' members as they would be if bans were undone, and their events are
        // spared too. A dry run skips the events that it has already counted for a rule.
        let may_go = |event: Canonical<'_>| {
            let is_spared = |settings: &Settings| settings.keeps_forever(event.kind(), event.owner());
            let is_gone = self.only_count && self.outdating_rule(event).is_some();
            counts(&self.settings, &event)
                && !is_spared(&self.settings)
                && !is_spared(&self.restorable)
                && !is_gone
        };

        let mut pager = Pager::unbudgeted(Query::new([window]));
        let mut candidates = Vec::new();
        while let Some(page) = pager.page(self.store).await? {
            for (json, offset) in page.events.iter().zip(page.offsets) {
                let event = Canonical::new(json);
                candidates.extend(may_go(event).then(|| RemovalCandidate {
                    created_at: event.created_at(),
                    id: event.id(),
                    offset,
                    bytes: json.len() as u64,
                }));
            }
        }

        candidates.sort_unstable();
        Ok(candidates)
    }
}
