//! The size limit (`events.kept_bytes`): removes the oldest events until the others fit, strangers' first (RELAY-28, 95, 99).
//! Such a removal is a *cut*.
//!
//! A removal that the store's growth explains deletes the event at once. It is sudden in three cases:
//!
//! - The limit was lowered, and the store already fits the limit of the last pass.
//! - The limit is in doubt, because a recent sudden cut has removed more than it has left.
//! - An earlier cut passed over the event, so a change of the settings has made it removable.
//!
//! Queries return the newest events first. To get the oldest first, `shrink` reads windows of time from the oldest on,
//! and sorts each window.

use esker_events_api::{Error, EventStore, Pager, Query, Stats};
use esker_nostr::{Canonical, EventFields, EventId, Filter, kind};

use super::{
    pass::SizeCut,
    pruner::{DueEvent, Pruner},
};
use crate::{
    kinds::{MEMBER_ADDED, MEMBER_REMOVED},
    settings::{Cause, Settings, is_lasting},
};

/// The most events that are read and sorted at once, unless a single second has more.
const WINDOW: u64 = 2000;

/// Returns `true` for the kinds that the limit neither counts nor removes: profiles, lists and wallets, and those that the
/// relay always keeps, such as deletion requests.
fn is_exempt(settings: &Settings, kind: u16) -> bool {
    is_lasting(kind) || settings.spares(kind)
}

/// How the size limit treats an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SizeClass {
    /// An allowed author's event, or anybody's if strangers have no limits. Only more of these push it out.
    Own,
    /// An encrypted message under another key. It is never removed.
    Message,
    /// Any other event of a stranger. These go first.
    Stranger,
}

impl SizeClass {
    /// `None` if the event does not count towards the limit.
    pub(super) fn of(settings: &Settings, event: &impl EventFields) -> Option<Self> {
        let number = event.kind();
        let author = event.pubkey();
        // A command may not know the relay's key, which signs the notices about members.
        let is_relays = settings.own_key == Some(author) || matches!(number, MEMBER_ADDED | MEMBER_REMOVED);
        let is_message = matches!(
            number,
            kind::DIRECT_MESSAGE | kind::GIFT_WRAP | kind::GROUP_MESSAGE
        );
        if is_exempt(settings, number) {
            None
        } else if settings.stranger_budget() == 0 || is_relays || settings.is_member(&author) {
            Some(Self::Own)
        } else if is_message {
            Some(Self::Message)
        } else {
            Some(Self::Stranger)
        }
    }
}

/// The bytes that count towards the limit.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) all: u64,
    /// The part of `SizeClass::Own`.
    pub(super) own: u64,
}

impl Usage {
    pub(super) fn add(&mut self, class: SizeClass, bytes: u64) {
        self.all += bytes;
        self.own += if class == SizeClass::Own { bytes } else { 0 };
    }

    fn less(self, other: Self) -> Self {
        Self {
            all: self.all.saturating_sub(other.all),
            own: self.own.saturating_sub(other.own),
        }
    }

    /// The bytes that must fit the limit for an event of this class to stay.
    pub(super) fn against(self, class: SizeClass) -> u64 {
        if class == SizeClass::Own {
            self.own
        } else {
            self.all
        }
    }
}

/// Returns a filter for the stored kinds that count towards the limit.
fn counted_kinds(settings: &Settings, stats: &Stats) -> Filter {
    let kinds = stats.kinds.iter().map(|stats| stats.kind);
    Filter::default().kinds(kinds.filter(|kind| !is_exempt(settings, *kind)))
}

/// Returns the store's usage. If its statistics show at most `enough` bytes, it returns that upper bound without reading
/// any events.
pub(super) async fn usage(store: &dyn EventStore, settings: &Settings, enough: u64) -> Result<Usage, Error> {
    let stats = store.stats().await?;
    let kinds = stats
        .kinds
        .iter()
        .filter(|stats| !is_exempt(settings, stats.kind));
    let all = kinds.map(|stats| stats.json_bytes).sum();
    if all <= enough || settings.stranger_budget() == 0 {
        return Ok(Usage { all, own: all });
    }

    // The statistics do not tell strangers from members, so the events have to be read.
    let mut pager = Pager::unbudgeted(Query::new([counted_kinds(settings, &stats)]));
    let mut usage = Usage::default();
    while let Some(page) = pager.page(store).await? {
        for json in &page.events {
            if let Some(class) = SizeClass::of(settings, &Canonical::new(json)) {
                usage.add(class, json.len() as u64);
            }
        }
    }
    Ok(usage)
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
    /// Removes events until the rest fits the limit, and returns their number.
    pub(super) async fn shrink(&mut self) -> Result<u64, Error> {
        let Some(limit) = self.settings.size_limit() else {
            return Ok(0);
        };

        // In a dry run, the events that the rules would remove are still stored.
        let mut usage = usage(self.store, &self.settings, limit)
            .await?
            .less(self.freed_by_rules);
        let mut removed = 0;
        if usage.all > usage.own {
            removed += self.cut_class(SizeClass::Stranger, limit, &mut usage).await?;
        }
        removed += self.cut_class(SizeClass::Own, limit, &mut usage).await?;

        self.is_over_size_limit = usage.all > limit;
        if usage.own > limit {
            tracing::warn!(
                bytes = usage.own,
                limit,
                "the store stays above events.kept_bytes, because a retention rule keeps the remaining events forever"
            );
        }
        Ok(removed)
    }

    /// Removes the oldest events of a class until that fits the limit, and returns their number.
    async fn cut_class(&mut self, class: SizeClass, limit: u64, usage: &mut Usage) -> Result<u64, Error> {
        // The cut records the end of the change log, so that the next pass knows which events were stored before it.
        let offset = self.store.log().end().await?.offset();
        let stats = self.store.stats().await?;

        // If there was no earlier limit, every removal is sudden.
        let earlier = self
            .sudden_check
            .as_ref()
            .and_then(|sudden| sudden.earlier.clone());
        let is_doubtful = self
            .sudden_check
            .as_ref()
            .is_some_and(|sudden| sudden.is_limit_doubtful);
        let earlier_limit = earlier
            .as_ref()
            .filter(|earlier| class == SizeClass::Own || earlier.counts_strangers)
            .and_then(|earlier| earlier.max_bytes)
            .unwrap_or(u64::MAX);
        // The last cut removed all that it could of the events dated before `cut.created_at` and stored up to
        // `cut.offset`. So if such an event is a candidate now, the settings that spared it have changed.
        let last_cut = earlier
            .and_then(|earlier| earlier.cut)
            .filter(|_| class == SizeClass::Own);
        let was_spared = |event: &RemovalCandidate| {
            last_cut.is_some_and(|cut| event.created_at < cut.created_at && event.offset <= cut.offset)
        };

        let mut from = stats.oldest.unwrap_or(0);
        let mut seconds = 3600;
        let mut removed = 0;
        while usage.against(class) > limit && Some(from) <= stats.newest {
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

            let mut due = Vec::new();
            for event in self.candidates(window, class).await? {
                let bytes = usage.against(class);
                if bytes <= limit {
                    break;
                }
                // Growth explains only the bytes above the earlier limit. If that was 100 MB, the store has 105 MB and
                // the limit is 80 MB, then 5 MB are deleted, and the next 20 MB are sudden.
                let is_sudden = is_doubtful || bytes <= earlier_limit || was_spared(&event);
                self.suddenly_cut_bytes += if is_sudden { event.bytes } else { 0 };
                due.push(DueEvent {
                    id: event.id,
                    is_sudden,
                });
                let mut freed = Usage::default();
                freed.add(class, event.bytes);
                *usage = usage.less(freed);
                if class == SizeClass::Own {
                    let created_at = event.created_at;
                    self.cut = Some(SizeCut { created_at, offset });
                }
            }
            removed += self.remove(Cause::Size, &due).await?;

            let Some(next) = from.checked_add(seconds) else {
                break;
            };
            from = next;
            seconds = seconds.saturating_mul(if events < WINDOW / 2 { 2 } else { 1 });
        }
        Ok(removed)
    }

    /// Returns the events of a window that the limit may remove, the oldest first.
    async fn candidates(&self, window: Filter, class: SizeClass) -> Result<Vec<RemovalCandidate>, Error> {
        // A retention rule may keep the events of a group forever, and a ban can take authors out of such a group. So
        // an event is also spared if it would be kept with the bans undone. A dry run skips the events that it has
        // already counted for a rule.
        let may_go = |event: Canonical<'_>| {
            let is_spared = |settings: &Settings| settings.keeps_forever(event.kind(), event.owner());
            let is_gone = self.is_dry_run && self.outdating_rule(event).is_some();
            let is_of_share = |settings| SizeClass::of(settings, &event) == Some(class);
            is_of_share(&self.settings)
                && (class == SizeClass::Own || is_of_share(&self.restorable))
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
