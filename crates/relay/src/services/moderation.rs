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
//! This file decides what to do, and when. `hiding.rs` moves events into a case, and `emptying.rs` out of it. `counts.rs`
//! counts the events that a ban or a purge would reach.
//!
//! # Invariants
//!
//! - Each step compares the store with the newest settings, so a node that takes over needs no saved
//!   position.
//! - An event that any ban hides never returns to the store, not even for a moment.
//! - Only a running relay deletes a case whose time is over, because a command's configuration may not be the
//!   relay's.

mod counts;
mod emptying;
mod hiding;

use std::{mem::take, sync::Arc, time::Duration};

use esker_events_api::{
    PageLimits,
    quarantine::{Case, Destination},
};
use esker_nostr::Filter;

pub(crate) use self::counts::{count, count_held};
use self::{counts::case_size, hiding::LateArrivals};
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

const REVIEW_INTERVAL_SECS: i64 = 600;

type Result<T> = std::result::Result<T, ServiceError>;

pub(crate) fn service() -> Service {
    Service::on_leader("moderation", moderate)
}

/// Applies all bans, and then handles new changes and *late arrivals*: banned events that are stored after their ban, as
/// by an import.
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
        moderation.handle_changes(&checked_settings, &late).await?;
    }
}

/// The work of the node that holds the leader lock. A command can be that node while no relay runs.
pub(crate) struct Moderation<'n> {
    node: &'n Node,
}

impl<'n> Moderation<'n> {
    pub(crate) fn new(node: &'n Node) -> Self {
        Self { node }
    }

    /// Handles new changes and late arrivals, and reviews the cases. Returns once the bans may reach more events than
    /// under `checked_settings`.
    async fn handle_changes(&self, checked_settings: &Settings, late: &LateArrivals) -> Result<()> {
        let node = self.node;
        let mut reviewed_at: Option<i64> = None;
        loop {
            let now = node.clock.now();
            // A review is also due if the clock was set back to before the last one.
            if reviewed_at.is_none_or(|at| !(at..at + REVIEW_INTERVAL_SECS).contains(&now)) {
                reviewed_at = Some(now);
                self.review_cases().await?;
            }
            let next_review_at = reviewed_at.unwrap_or(now).saturating_add(REVIEW_INTERVAL_SECS);

            let has_news = |settings: &Settings| {
                !settings.stored.pending.is_empty() || settings.may_hide_more_than(checked_settings)
            };
            tokio::select! {
                settings = node.wait_for(has_news) => {
                    if settings.may_hide_more_than(checked_settings) {
                        return Ok(());
                    }
                    self.carry_out_pending().await?;
                }
                () = late.news.notified() => {
                    let targets = take(&mut *late.targets.lock());
                    self.hide_or_defer(&targets).await?;
                }
                () = node.clock.sleep_until(next_review_at) => {}
                () = set_back(&node.clock, now) => {}
            }
        }
    }

    /// Carries out the pending changes in order, and records how many events each has affected.
    pub(crate) async fn carry_out_pending(&self) -> Result<()> {
        let node = self.node;
        // Read the newest records first, because the previous leader may have finished some of the changes.
        node.read_changes().await?;
        while let Some((change, effect)) = first_pending(&node.settings()) {
            let record = match self.carry_out(effect).await? {
                Some(events) => done_record_with_files(node, change, effect, events).await,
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
            Effect::Restore(case) => match self.empty_case_if_due(case, None).await {
                Err(_) if node.refresh_is_full().await => None,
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
                records.push(done_record_with_files(node, change, effect, events).await);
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
        let emptied = self.empty_case_if_due(case, None).await?.deleted;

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
            // A case with an unfinished restore or purge is left to that change, which counts its events.
            let is_being_emptied = is_being_emptied(&node.settings(), case.number);
            let state = node.settings().case_state(case.number);

            // If a wrong clock has dated the case in the future, a new `Done` record restarts its time for an undo.
            if matches!(state, CaseState::Since(since) if timeline.is_future(since)) {
                node.publish([done_record(node, case.number, case.events)])
                    .await?;
            } else if !is_being_emptied {
                self.empty_case_if_due(case.number, Some(&timeline)).await?;
            }
        }

        self.retry_deferred().await
    }
}

/// Returns the record that marks a change as carried out.
fn done_record(node: &Node, change: i64, events: u64) -> Record {
    Record::Done {
        change,
        events,
        files: 0,
        at: node.clock.now(),
    }
}

/// Like [`done_record`], with the number of uploaded files that the change has reached, for the history.
async fn done_record_with_files(node: &Node, change: i64, effect: Effect, events: u64) -> Record {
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
pub(super) async fn restart_undo_period(
    node: &Node,
    case: i64,
) -> std::result::Result<(), esker_coord_runtime::Error> {
    let stored = Arc::clone(&node.settings().stored);
    let is_old = stored
        .bans
        .get(&case)
        .is_some_and(|ban| ban.quarantined_at < node.clock.now() - REVIEW_INTERVAL_SECS);
    if is_old && !stored.pending.contains_key(&case) && !stored.deferred.contains_key(&case) {
        node.publish([done_record(node, case, 0)]).await?;
    }
    Ok(())
}

/// True if a pending or deferred change restores or purges this case.
fn is_being_emptied(settings: &Settings, case: i64) -> bool {
    let stored = &settings.stored;
    let mut effects = stored.pending.values().chain(stored.deferred.values());
    effects.any(|effect| matches!(effect, Effect::Restore(of) | Effect::Purge(of) if *of == case))
}

/// Returns the number and the effect of the oldest pending change.
fn first_pending(settings: &Settings) -> Option<(i64, Effect)> {
    let first = settings.stored.pending.first();
    first.map(|(change, effect)| (*change, *effect))
}

/// The filters for all events of these targets.
fn filters_for(targets: &[Target]) -> [Filter; 2] {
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
