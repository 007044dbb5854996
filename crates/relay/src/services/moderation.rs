//! Carries out bans: moves their events into the quarantine, and from there restores or deletes them
//! (RELAY-35).
//!
//! The *quarantine* holds events outside the store for `undo_days`, so that a mistake can be undone. A *case* is the
//! quarantined events of one ban or sudden removal. A ban's *target* is the banned author or event.
//!
//! The relay's settings are built from a shared log of *records*, to which `Node::publish` appends. An operator's
//! *change* of the settings has a number, and may have an `Effect` on a case: `Hide`, `Restore` or `Purge`. A case has
//! the number of the change that opened it. For example, change 7 bans an author and has the effect `Hide(7)`. Change 9
//! lifts that ban and has the effect `Restore(7)`.
//!
//! A change with an effect is *pending* until the leader has carried it out and published a `Done` record. If the store
//! has no space to move the events, the change is *deferred* and tried again later. The events of a deferred ban are
//! *hidden in place*: they stay in the store, and readers filter them out.
//!
//! `Settings::hold` tells the state of a case:
//!
//! - `Hold::Since(time)`: the case is kept, and its time for an undo began then. A `Done` record restarts that time.
//! - `Hold::Lifted`: the ban has ended, so the events return to the store.
//! - `Hold::Purged`: an operator has asked to *purge* the case, which deletes its events forever.
//! - `Hold::Unknown`: a record is unreadable, so the case is left alone.
//!
//! # Invariants
//!
//! - Each step compares the store with the newest settings, so a node that takes over needs no saved
//!   position.
//! - An event that any ban hides never returns to the store, not even for a moment.
//! - Only a running relay deletes a case whose time is over, because a command's configuration may not be the
//!   relay's.
//!
//! # Terms
//!
//! - A *node* is one of the processes that share a store. The *leader* is the one node that does this work.
//! - A *command* is a run of the command-line tool, which can do this work while no relay runs.
//! - A *sudden removal* is a removal by the retention settings or by expiry that the normal ageing of events does not
//!   explain. Its events are quarantined too.
//! - The `Timeline` records when the relay has run. Only that time counts towards `undo_days`.

use std::{collections::BTreeMap, mem::take, sync::Arc, time::Duration};

use esker_events_api::{
    Change, Filters, Observing, PageLimits, Pager, Quarantine, Query,
    quarantine::{Case, Destination},
};
use esker_nostr::{Canonical, EventFields, EventId, Filter};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    Service, ServiceError,
    retention::{Timeline, set_back},
};
use crate::{
    node::Node,
    settings::{Effect, Hold, Record, Settings, Target},
};

/// The limits of the events that one commit moves. Other writes wait for at most one such slice.
const SLICE: PageLimits = PageLimits {
    events: 125,
    bytes: 1 << 20,
    time: Duration::from_millis(10),
};

/// The number of bans whose events one query searches for.
const AT_ONCE: usize = 300;

/// The seconds between two reviews of the cases.
const PAUSE: i64 = 600;

type Result<T> = std::result::Result<T, ServiceError>;

/// Returns the background service that calls `run` on the leader.
pub(crate) fn service() -> Service {
    Service::on_leader("moderation", run)
}

/// Applies all bans, and then handles new changes and late arrivals. It reviews the cases every `PAUSE`
/// seconds.
async fn run(node: Arc<Node>) -> Result<()> {
    let late = Arc::new(LateArrivals::default());
    let _observing = late.watch(&node);
    let moderation = Moderation(&node);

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
            if reviewed_at.is_none_or(|at| !(at..at + PAUSE).contains(&now)) {
                reviewed_at = Some(now);
                moderation.look_at_cases().await?;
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
                () = node.clock.sleep_until(reviewed_at.unwrap_or(now).saturating_add(PAUSE)) => {}
                () = set_back(&node.clock, now) => {}
            }
        }
    }
}

/// Banned events that were stored anyway: by a node that did not know of the ban yet, or by an import.
#[derive(Default)]
struct LateArrivals {
    /// The events that `run` has yet to hide.
    targets: Mutex<Vec<Target>>,
    /// Wakes `run` when `targets` has grown.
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
                    && settings.hides(&*accepted.event).is_some()
                {
                    late.targets.lock().push(Target::Event(accepted.event.id()));
                    late.news.notify_one();
                }
            }
        })
    }
}

/// The work of the node or command that holds the leader lock.
pub(crate) struct Moderation<'n>(pub(crate) &'n Node);

/// The result of moving events.
#[derive(Default)]
struct MoveResult {
    events: u64,
    /// The case for which the store had no space.
    stuck: Option<i64>,
}

impl Moderation<'_> {
    /// Carries out the pending changes in order, and records how many events each has affected.
    pub(crate) async fn carry_out_pending(&self) -> Result<()> {
        let node = self.0;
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
        let node = self.0;
        Ok(match effect {
            Effect::Hide(case) => {
                let moved = self.hide(target_of(node, case).as_slice()).await?;
                // Another leader may have begun the work, so the case may have more events than this call has
                // moved.
                let events = held(node, case).await?.max(moved.events);
                moved.stuck.is_none().then_some(events)
            }
            // The events of a deferred ban have never left the store, but count as restored too.
            Effect::Restore(case) => match self.empty(case, None).await {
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
                count_held(self.0, &[case]).await?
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
        let node = self.0;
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
        let target = target_of(self.0, case);
        let emptied = self.empty(case, None).await?.deleted;

        // The store may still have events of the target, because it had no space to move them, or because an import has
        // added some. The case is purged, so `hide` deletes its events instead of moving them.
        let unmoved = self.hide(target.as_slice()).await?.events;

        // A banned event may be in the case of its author's ban.
        let elsewhere = match (target, self.0.store.quarantine()) {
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
    pub(super) async fn look_at_cases(&self) -> Result<()> {
        let node = self.0;
        let timeline = Timeline::advance(node).await?;
        let cases = cases(node).await?;
        // Read the settings after the cases. Otherwise a new case could lack its ban, and would count as lifted.
        node.read_changes().await?;

        for case in cases {
            let stored = Arc::clone(&node.settings().stored);
            // A case with an unfinished restore or purge is left to that change, which counts its events.
            let is_open = |effect: &Effect| matches!(effect, Effect::Restore(of) | Effect::Purge(of) if *of == case.number);

            // If a wrong clock has dated the case in the future, a new `Done` record restarts its time for an undo.
            if matches!(node.settings().hold(case.number), Hold::Since(since) if timeline.is_future(since)) {
                node.publish([done(node, case.number, case.events)]).await?;
            } else if !stored
                .pending
                .values()
                .chain(stored.deferred.values())
                .any(is_open)
            {
                self.empty(case.number, Some(&timeline)).await?;
            }
        }

        self.retry_deferred().await
    }

    /// Takes the events of all bans out of the store.
    async fn hide_all(&self) -> Result<()> {
        let targets: Vec<_> = self
            .0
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
        for targets in targets.chunks(AT_ONCE) {
            let stuck = self.hide(targets).await?.stuck;
            if let Some(case) = stuck.filter(|case| !self.0.settings().stored.deferred.contains_key(case)) {
                self.0
                    .publish([self.deferral(case, Effect::Hide(case)).await?])
                    .await?;
            }
        }
        Ok(())
    }

    /// Takes the events of these targets out of the store, as far as the settings hide them. It stops at the
    /// first case for which the store has no space.
    async fn hide(&self, targets: &[Target]) -> Result<MoveResult> {
        let node = self.0;
        let mut moved = MoveResult::default();
        let mut pager = Pager::unbudgeted(Query::new(filters(targets)).with_limits(SLICE));
        while let Some(page) = pager.page(&*node.store).await? {
            let settings = node.snapshot();
            let mut by_case = BTreeMap::<i64, Vec<EventId>>::new();
            for event in page.events.iter().map(|json| Canonical::new(json)) {
                // `hides` returns the case of the ban that applies to the event.
                if let Some(case) = settings.hides(&event) {
                    by_case.entry(case).or_default().push(event.id());
                }
            }

            for (case, ids) in by_case {
                let Some(events) = self.take_out(case, ids).await? else {
                    moved.stuck = Some(case);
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
        let node = self.0;
        let settings = node.snapshot();
        let is_deferred = settings.stored.deferred.contains_key(&case);
        // A ban is final once it is purged. A deferred ban also becomes final when its time for an undo is
        // over, because its events have been hidden in place for that long. `is_serving` is false in a command.
        let is_final = match settings.hold(case) {
            Hold::Since(since) if is_deferred && settings.fixed.is_serving => {
                Timeline::read(node).await?.elapsed(since) >= settings.undo_seconds()
            }
            hold => hold == Hold::Purged,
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
    async fn empty(&self, case: i64, timeline: Option<&Timeline>) -> Result<ReleaseCounts> {
        let node = self.0;
        let mut released = ReleaseCounts::default();
        let Some(quarantine) = node.store.quarantine() else {
            return Ok(released);
        };

        loop {
            let settings = node.snapshot();
            // `true` restores the events, and `false` deletes them. A case that must be kept returns early.
            let is_lifted = match settings.hold(case) {
                Hold::Lifted => true,
                Hold::Purged => false,
                Hold::Since(since)
                    if timeline
                        .is_some_and(|timeline| timeline.elapsed(since) >= settings.undo_seconds()) =>
                {
                    false
                }
                Hold::Since(_) | Hold::Unknown => return Ok(released),
            };

            if !is_lifted && let Some(Target::Author(author)) = target_of(node, case) {
                node.delete_old_versions(author).await?;
            }
            if !self
                .release_slice(quarantine, case, is_lifted, &mut released)
                .await?
            {
                return Ok(released);
            }
        }
    }

    /// Restores the first events of a case if `is_lifted`, and otherwise deletes them. Returns whether there
    /// were any.
    async fn release_slice(
        &self,
        quarantine: &dyn Quarantine,
        case: i64,
        is_lifted: bool,
        released: &mut ReleaseCounts,
    ) -> Result<bool> {
        // Released events leave the case, so each slice is read from the start, which is the cursor 0.
        let slice = quarantine.read(case, 0, SLICE).await?;

        let settings = self.0.snapshot();
        // The events by the case of another ban that hides them. Those under `None` leave the quarantine.
        let mut by_ban = BTreeMap::<Option<i64>, Vec<EventId>>::new();
        for held in &slice {
            // An event that another ban hides must not appear even for a moment, so it moves into that ban's
            // case.
            let other = held
                .event()
                .filter(|_| is_lifted)
                .and_then(|event| settings.hides(&event));
            by_ban.entry(other).or_default().push(held.id);
        }

        for (other, ids) in by_ban {
            match other {
                Some(other) => {
                    renew(self.0, other).await?;
                    quarantine.release(ids, Destination::Case(other)).await?;
                }
                None if is_lifted => released.restored += self.0.restore(ids).await?,
                None => released.deleted += quarantine.release(ids, Destination::Nowhere).await?,
            }
        }

        // `Node::restore` tells the relay's other features that the events which it stores are not new. A last call
        // with an empty list tells them that the restore is over.
        if is_lifted && slice.is_empty() {
            self.0.restore(Vec::new()).await?;
        }
        Ok(!slice.is_empty())
    }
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

/// Returns the banned author or event of a case.
fn target_of(node: &Node, case: i64) -> Option<Target> {
    node.settings().stored.bans.get(&case).map(|ban| ban.target)
}

/// Restarts the time in which a ban can be undone. Call it before adding events to the ban's case, so that they too
/// stay in the quarantine for `undo_days`.
///
/// It does nothing if that time has begun within the last `PAUSE` seconds, or if the ban is pending or deferred
/// and so gets a `Done` record anyway.
pub(super) async fn renew(node: &Node, case: i64) -> std::result::Result<(), esker_coord_runtime::Error> {
    let stored = Arc::clone(&node.settings().stored);
    let is_old = stored
        .bans
        .get(&case)
        .is_some_and(|ban| ban.held_at < node.clock.now() - PAUSE);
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

/// Counts the stored events that a ban of these targets would hide. Returns `None` if they have more than
/// `most` events.
pub(crate) async fn count(
    node: &Node,
    targets: &[Target],
    most: Option<u64>,
) -> std::result::Result<Option<u64>, esker_events_api::Error> {
    // One event beyond `most` is enough to show that there are too many.
    let limit = most.map(|most| most + 1);
    let all = filters(targets).map(|filter| Filter { limit, ..filter });
    let requests = all
        .clone()
        .map(|filter| filter.kinds([esker_nostr::kind::DELETION, esker_nostr::kind::VANISH]));

    let all = node.store.count(all.into()).await?;
    if most.is_some_and(|most| all > most) {
        return Ok(None);
    }
    // No ban hides a deletion request or a request to vanish.
    Ok(Some(all.saturating_sub(node.store.count(requests.into()).await?)))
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

/// The number of hidden events that purging these cases would delete.
pub(crate) async fn count_held(
    node: &Node,
    numbers: &[i64],
) -> std::result::Result<u64, esker_events_api::Error> {
    let mut events = 0;
    for &case in numbers {
        let is_unmoved = {
            let stored = &node.settings().stored;
            stored.pending.contains_key(&case) || stored.deferred.contains_key(&case)
        };
        events += match target_of(node, case) {
            // `find` searches both the store and the quarantine.
            Some(Target::Event(id)) => node.find(id).await?.map_or(0, |_| 1),
            // Some of the author's events may still be in the store.
            Some(author) if is_unmoved => {
                held(node, case).await? + count(node, &[author], None).await?.unwrap_or_default()
            }
            _ => held(node, case).await?,
        };
    }
    Ok(events)
}

/// Returns the number of events in a case.
async fn held(node: &Node, case: i64) -> std::result::Result<u64, esker_events_api::Error> {
    match node.store.quarantine() {
        Some(quarantine) => quarantine.size(case).await,
        None => Ok(0),
    }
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
