//! Carries out bans: moves their events into the quarantine, and from there restores or deletes them
//! (RELAY-35).
//!
//! A change with an [`Effect`] is pending until the leader has carried it out and published a `Done` record. For
//! example, change 7 bans an author and has the effect `Hide(7)`. Change 9 lifts that ban and has the effect
//! `Restore(7)`. What becomes of a case is its [`CaseState`].
//!
//! If the store has no space to move the events, the change is deferred and tried again later. The events of a deferred
//! ban are *hidden in place*: they stay in the store, and readers filter them out.
//!
//! `counts.rs` counts the events that a ban or a purge would reach.
//!
//! # Invariants
//!
//! - Each step compares the store with the newest settings, so a node that takes over needs no saved
//!   position.
//! - An event that any ban hides never returns to the store, not even for a moment.
//! - Only a running relay deletes a case whose time is over, because a command's configuration may not be the
//!   relay's.

mod counts;

use std::{collections::BTreeMap, mem::take, sync::Arc, time::Duration};

use esker_events_api::{
    Change, Filters, Observing, PageLimits, Pager, Quarantine, Query,
    quarantine::{Case, Destination},
};
use esker_nostr::{Canonical, EventFields, EventId, Filter};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::counts::case_size;
pub(crate) use self::counts::{count, count_held};
use super::{
    Service, ServiceError,
    retention::{Timeline, set_back},
};
use crate::{
    node::Node,
    settings::{CaseState, Effect, Record, Settings, Target},
};

/// The limits of the events that one commit moves. Other writes wait for at most one such slice.
const SLICE: PageLimits = PageLimits {
    events: 125,
    bytes: 1 << 20,
    time: Duration::from_millis(10),
};

const BANS_PER_QUERY: usize = 300;

const REVIEW_INTERVAL_SECS: i64 = 600;

type Result<T> = std::result::Result<T, ServiceError>;

pub(crate) fn service() -> Service {
    Service::on_leader("moderation", moderate)
}

/// Applies all bans, and then handles new changes and late arrivals. It reviews the cases every `REVIEW_INTERVAL_SECS`
/// seconds.
async fn moderate(node: Arc<Node>) -> Result<()> {
    let late = Arc::new(LateArrivals::default());
    let _observing = late.watch(&node);
    let moderation = Moderation::new(&node);

    loop {
        // All bans are applied again at the start, and whenever the operators change, because that changes
        // which events a ban reaches.
        let checked_settings = node.snapshot();
        moderation.carry_out_pending().await?;
        moderation.hide_all().await?;

        let mut reviewed_at = None;
        loop {
            let now = node.clock.now();
            // A review is also due if the clock was set back to before the last one.
            if reviewed_at.is_none_or(|at| !(at..at + REVIEW_INTERVAL_SECS).contains(&now)) {
                reviewed_at = Some(now);
                moderation.review_cases().await?;
            }

            // Wait for a change of the settings, a late arrival, the next review, or a clock that is set back.
            let has_news = |settings: &Settings| {
                !settings.stored.pending.is_empty() || settings.may_hide_more_than(&checked_settings)
            };
            tokio::select! {
                settings = node.wait_for(has_news) => {
                    if settings.may_hide_more_than(&checked_settings) {
                        break;
                    }
                    moderation.carry_out_pending().await?;
                }
                () = late.news.notified() => {
                    let targets = take(&mut *late.targets.lock());
                    moderation.hide_or_defer(&targets).await?;
                }
                () = node.clock.sleep_until(reviewed_at.unwrap_or(now).saturating_add(REVIEW_INTERVAL_SECS)) => {}
                () = set_back(&node.clock, now) => {}
            }
        }
    }
}

/// Banned events that were stored anyway: by a node that did not know of the ban yet, or by an import.
#[derive(Default)]
struct LateArrivals {
    /// The events that `moderate` has yet to hide.
    targets: Mutex<Vec<Target>>,
    /// Wakes `moderate` when `targets` has grown.
    news: Notify,
}

impl LateArrivals {
    /// Collects each newly stored event that a ban hides, until the returned observer is dropped.
    fn watch(self: &Arc<Self>, node: &Arc<Node>) -> Observing {
        let late = Arc::clone(self);
        let observer = Arc::clone(node);
        Observing::new(&node.store, move |changes| {
            let settings = observer.settings();
            for change in changes {
                if let Change::Accepted(accepted) = change
                    && settings.ban_hiding(&*accepted.event).is_some()
                {
                    late.targets.lock().push(Target::Event(accepted.event.id()));
                    late.news.notify_one();
                }
            }
        })
    }
}

/// The work of the node that holds the leader lock. A command can be that node while no relay runs.
pub(crate) struct Moderation<'n> {
    node: &'n Node,
}

/// The result of moving events.
#[derive(Default)]
struct MoveResult {
    events: u64,
    case_without_space: Option<i64>,
}

impl<'n> Moderation<'n> {
    pub(crate) fn new(node: &'n Node) -> Self {
        Self { node }
    }

    /// Carries out the pending changes in order, and records how many events each has affected.
    pub(crate) async fn carry_out_pending(&self) -> Result<()> {
        let node = self.node;
        // Read the newest records first, because the previous leader may have finished some of the changes.
        node.read_changes().await?;
        while let Some((change, effect)) = first_pending(&node.settings()) {
            let record = match self.carry_out(effect).await? {
                Some(events) => done_with_files(node, change, effect, events).await,
                None => self.deferral(change, effect).await?,
            };
            // Restoring or deleting events may have freed space for the deferred changes.
            if !matches!(effect, Effect::Hide(_)) {
                self.retry_deferred().await?;
            }
            node.publish([record]).await?;
        }
        Ok(())
    }

    /// Carries out an effect. Returns the number of affected events, or `None` if the store has no space for them.
    async fn carry_out(&self, effect: Effect) -> Result<Option<u64>> {
        let node = self.node;
        Ok(match effect {
            Effect::Hide(case) => {
                let moved = self.hide(target_of(node, case).as_slice()).await?;
                // Another leader may have begun the work, so the case may have more events than this call has
                // moved.
                let events = case_size(node, case).await?.max(moved.events);
                moved.case_without_space.is_none().then_some(events)
            }
            // The events of a deferred ban have never left the store, but count as restored too.
            Effect::Restore(case) => match self.empty_case(case, None).await {
                Err(_) if node.is_full().await => None,
                released => Some(released?.restored.max(hidden_in_place(node, case))),
            },
            Effect::Purge(case) => Some(self.purge(case).await?),
        })
    }

    /// Logs that the store has no space for a change, and returns the record that defers it.
    async fn deferral(&self, change: i64, effect: Effect) -> Result<Record> {
        let events = match effect {
            Effect::Hide(case) => {
                tracing::warn!(
                    "the store is full, so the events of change {case} are hidden where they are; `esker purge {case}` frees their space"
                );
                count_held(self.node, &[case]).await?
            }
            Effect::Restore(_) | Effect::Purge(_) => {
                tracing::warn!(
                    "the store is full, so the events of change {change} come back when it has free space"
                );
                0
            }
        };
        Ok(Record::Deferred { change, events })
    }

    /// Retries the deferred changes.
    async fn retry_deferred(&self) -> Result<()> {
        let node = self.node;
        let settings = node.snapshot();
        let mut records = Vec::new();
        for (&change, &effect) in &settings.stored.deferred {
            if let Some(events) = self.carry_out(effect).await? {
                records.push(done_with_files(node, change, effect, events).await);
            }
        }

        if !records.is_empty() {
            // Readers stop filtering out banned events once no change is deferred, so apply all bans before publishing
            // the records. `hide` stops at the first ban that lacks space, so bans that were never marked as deferred
            // may have events left in the store too.
            self.hide_all().await?;
            node.publish(records).await?;
        }
        Ok(())
    }

    /// Deletes the events of a ban or a removal forever, and returns their number.
    async fn purge(&self, case: i64) -> Result<u64> {
        let target = target_of(self.node, case);
        let emptied = self.empty_case(case, None).await?.deleted;

        // The store may still have events of the target, because it had no space to move them, or because an import has
        // added some. The case is purged, so `hide` deletes its events instead of moving them.
        let unmoved = self.hide(target.as_slice()).await?.events;

        // A banned event may be in the case of its author's ban.
        let elsewhere = match (target, self.node.store.quarantine()) {
            (Some(Target::Event(id)), Some(quarantine)) => {
                quarantine.release(vec![id], Destination::Nowhere).await?
            }
            _ => 0,
        };

        // If `hide` has just moved a banned event into its author's case, both counts include that one event.
        let others = match target {
            Some(Target::Event(_)) => elsewhere.max(unmoved),
            _ => unmoved,
        };
        Ok(emptied + others)
    }

    /// Reviews all cases. It deletes those whose time for an undo is over, and retries the deferred changes. It also
    /// restores a case whose ban has ended without a change, as when the configuration makes the author an operator.
    pub(super) async fn review_cases(&self) -> Result<()> {
        let node = self.node;
        let timeline = Timeline::advance(node).await?;
        let cases = cases(node).await?;
        // Read the settings after the cases. Otherwise a new case could lack its ban, and would count as lifted.
        node.read_changes().await?;

        for case in cases {
            let stored = Arc::clone(&node.settings().stored);
            // A case with an unfinished restore or purge is left to that change, which counts its events.
            let is_open = |effect: &Effect| matches!(effect, Effect::Restore(of) | Effect::Purge(of) if *of == case.number);

            // If a wrong clock has dated the case in the future, a new `Done` record restarts its time for an undo.
            if matches!(node.settings().case_state(case.number), CaseState::Since(since) if timeline.is_future(since))
            {
                node.publish([done(node, case.number, case.events)]).await?;
            } else if !stored
                .pending
                .values()
                .chain(stored.deferred.values())
                .any(is_open)
            {
                self.empty_case(case.number, Some(&timeline)).await?;
            }
        }

        self.retry_deferred().await
    }

    /// Takes the events of all bans out of the store.
    async fn hide_all(&self) -> Result<()> {
        let targets: Vec<_> = self
            .node
            .settings()
            .stored
            .bans
            .values()
            .map(|ban| ban.target)
            .collect();
        self.hide_or_defer(&targets).await
    }

    /// Takes the events of these targets out of the store, and defers a ban for which the store has no space.
    async fn hide_or_defer(&self, targets: &[Target]) -> Result<()> {
        for targets in targets.chunks(BANS_PER_QUERY) {
            let case_without_space = self.hide(targets).await?.case_without_space;
            if let Some(case) =
                case_without_space.filter(|case| !self.node.settings().stored.deferred.contains_key(case))
            {
                self.node
                    .publish([self.deferral(case, Effect::Hide(case)).await?])
                    .await?;
            }
        }
        Ok(())
    }

    /// Takes the events of these targets out of the store, as far as the settings hide them. It stops at the
    /// first case for which the store has no space.
    async fn hide(&self, targets: &[Target]) -> Result<MoveResult> {
        let node = self.node;
        let mut moved = MoveResult::default();
        let mut pager = Pager::unbudgeted(Query::new(filters(targets)).with_limits(SLICE));
        while let Some(page) = pager.page(&*node.store).await? {
            let settings = node.snapshot();
            let mut by_case = BTreeMap::<i64, Vec<EventId>>::new();
            for event in page.events.iter().map(|json| Canonical::new(json)) {
                if let Some(case) = settings.ban_hiding(&event) {
                    by_case.entry(case).or_default().push(event.id());
                }
            }

            for (case, ids) in by_case {
                let Some(events) = self.take_out(case, ids).await? else {
                    moved.case_without_space = Some(case);
                    return Ok(moved);
                };
                moved.events += events;
            }
        }
        Ok(moved)
    }

    /// Moves events into a case, or deletes them if their ban can no longer be undone. Returns their number,
    /// or `None` if the store has no space.
    async fn take_out(&self, case: i64, ids: Vec<EventId>) -> Result<Option<u64>> {
        let node = self.node;
        let settings = node.snapshot();
        let is_deferred = settings.stored.deferred.contains_key(&case);
        // A deferred ban also becomes final when its time for an undo is over, because its events have been hidden in
        // place for that long.
        let is_final = match settings.case_state(case) {
            CaseState::Since(since) if is_deferred && settings.fixed.is_serving => {
                Timeline::read(node).await?.elapsed(since) >= settings.undo_seconds()
            }
            state => state == CaseState::Purged,
        };

        let Some(quarantine) = node.store.quarantine().filter(|_| !is_final) else {
            return Ok(Some(
                node.store
                    .delete(Filters::from([Filter::default().ids(ids)]))
                    .await?,
            ));
        };

        if !is_deferred {
            renew(node, case).await?;
        }
        match quarantine.hold(case, ids).await {
            Err(esker_events_api::Error::DiskFull) => Ok(None),
            held => Ok(Some(held?)),
        }
    }

    /// Restores the events of a case if its ban is lifted, and deletes them if the case is purged or its time
    /// is over. The settings are checked again before each slice.
    ///
    /// The `timeline` tells how long the relay has run. Without it, no case expires, which is how a command
    /// calls this.
    async fn empty_case(&self, case: i64, timeline: Option<&Timeline>) -> Result<ReleaseCounts> {
        let node = self.node;
        let mut released = ReleaseCounts::default();
        let Some(quarantine) = node.store.quarantine() else {
            return Ok(released);
        };

        loop {
            let settings = node.snapshot();
            let is_over =
                |since| timeline.is_some_and(|timeline| timeline.elapsed(since) >= settings.undo_seconds());
            let release = match settings.case_state(case) {
                CaseState::Lifted => Release::Restore,
                CaseState::Purged => Release::Delete,
                CaseState::Since(since) if is_over(since) => Release::Delete,
                CaseState::Since(_) | CaseState::Unknown => return Ok(released),
            };

            if release == Release::Delete
                && let Some(Target::Author(author)) = target_of(node, case)
            {
                node.delete_old_versions(author).await?;
            }
            if !self
                .release_slice(quarantine, case, release, &mut released)
                .await?
            {
                return Ok(released);
            }
        }
    }

    /// Releases the first events of a case. Returns whether there were any.
    async fn release_slice(
        &self,
        quarantine: &dyn Quarantine,
        case: i64,
        release: Release,
        released: &mut ReleaseCounts,
    ) -> Result<bool> {
        let is_lifted = release == Release::Restore;
        // Released events leave the case, so each slice is read from the start.
        let slice = quarantine.read(case, 0, SLICE).await?;

        let settings = self.node.snapshot();
        // The events by the case of another ban that hides them. Those under `None` leave the quarantine.
        let mut by_ban = BTreeMap::<Option<i64>, Vec<EventId>>::new();
        for held in &slice {
            // An event that another ban hides must not appear even for a moment, so it moves into that ban's
            // case.
            let other = held
                .event()
                .filter(|_| is_lifted)
                .and_then(|event| settings.ban_hiding(&event));
            by_ban.entry(other).or_default().push(held.id);
        }

        for (other, ids) in by_ban {
            match other {
                Some(other) => {
                    renew(self.node, other).await?;
                    quarantine.release(ids, Destination::Case(other)).await?;
                }
                None if is_lifted => released.restored += self.node.restore(ids).await?,
                None => released.deleted += quarantine.release(ids, Destination::Nowhere).await?,
            }
        }

        // An empty list announces that the restore is over.
        if is_lifted && slice.is_empty() {
            self.node.restore(Vec::new()).await?;
        }
        Ok(!slice.is_empty())
    }
}

/// What becomes of the events that leave a case.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Restore,
    Delete,
}

/// The numbers of events that have left a case.
#[derive(Default)]
struct ReleaseCounts {
    restored: u64,
    deleted: u64,
}

/// Returns the record that marks a change as carried out.
fn done(node: &Node, change: i64, events: u64) -> Record {
    let at = node.clock.now();
    Record::Done {
        change,
        events,
        files: 0,
        at,
    }
}

/// Like [`done`], with the number of uploaded files that the change has reached, for the history.
async fn done_with_files(node: &Node, change: i64, effect: Effect, events: u64) -> Record {
    let settings = node.snapshot();
    let history = &settings.stored.history;
    let files = match (effect, history.get(change)) {
        // The files of a purged ban may be gone by now.
        (Effect::Purge(case), _) => history.get(case).map_or(0, |ban| ban.files),
        // A damaged record of a file must not hold up the bans.
        (_, Some(made)) => node.count_files(&made.change).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot count the files of change {change}");
            0
        }),
        (_, None) => 0,
    };
    let at = node.clock.now();
    Record::Done {
        change,
        events,
        files,
        at,
    }
}

fn target_of(node: &Node, case: i64) -> Option<Target> {
    node.settings().stored.bans.get(&case).map(|ban| ban.target)
}

/// Restarts the time in which a ban can be undone. Call it before adding events to the ban's case, so that they too
/// stay in the quarantine for `undo_days`.
///
/// It does nothing if that time has begun within the last `REVIEW_INTERVAL_SECS` seconds, or if the ban is pending or
/// deferred and so gets a `Done` record anyway.
pub(super) async fn renew(node: &Node, case: i64) -> std::result::Result<(), esker_coord_runtime::Error> {
    let stored = Arc::clone(&node.settings().stored);
    let is_old = stored
        .bans
        .get(&case)
        .is_some_and(|ban| ban.held_at < node.clock.now() - REVIEW_INTERVAL_SECS);
    if is_old && !stored.pending.contains_key(&case) && !stored.deferred.contains_key(&case) {
        node.publish([done(node, case, 0)]).await?;
    }
    Ok(())
}

/// Returns the number and the effect of the oldest pending change.
fn first_pending(settings: &Settings) -> Option<(i64, Effect)> {
    let first = settings.stored.pending.first();
    first.map(|(change, effect)| (*change, *effect))
}

/// The filters for all events of these targets.
fn filters(targets: &[Target]) -> [Filter; 2] {
    let mut authors = Vec::new();
    let mut ids = Vec::new();
    for target in targets {
        match *target {
            Target::Author(key) => authors.push(key),
            Target::Event(id) => ids.push(id),
        }
    }
    [Filter::default().authors(authors), Filter::default().ids(ids)]
}

/// Returns the number of events that a deferred ban hides in place, as noted in the history of changes. It is 0 for any
/// other case.
fn hidden_in_place(node: &Node, case: i64) -> u64 {
    let stored = &node.settings().stored;
    let ban = stored
        .history
        .get(case)
        .filter(|_| stored.deferred.contains_key(&case));
    ban.and_then(|ban| ban.events).unwrap_or(0)
}

/// The cases that have events. A store without a quarantine has none.
pub(crate) async fn cases(node: &Node) -> std::result::Result<Vec<Case>, esker_events_api::Error> {
    match node.store.quarantine() {
        Some(quarantine) => quarantine.cases().await,
        None => Ok(Vec::new()),
    }
}

#[cfg(test)]
pub(super) mod tests;
