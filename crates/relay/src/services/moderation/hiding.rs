//! Takes banned events out of the store, a slice at a time (RELAY-35).
//!
//! They move into their ban's case, or are deleted if that ban can no longer be undone.

use std::{collections::BTreeMap, sync::Arc};

use esker_events_api::{Change, Filters, Observing, Pager, Query};
use esker_nostr::{Canonical, EventFields, EventId, Filter};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Moderation, Result, SLICE, filters_for, restart_undo_period};
use crate::{
    node::Node,
    services::retention::Timeline,
    settings::{CaseState, Effect, Target},
};

const BANS_PER_QUERY: usize = 300;

/// Banned events that were stored anyway: by a node that did not know of the ban yet, or by an import.
#[derive(Default)]
pub(super) struct LateArrivals {
    /// The events that `moderate` has yet to hide.
    pub(super) targets: Mutex<Vec<Target>>,
    /// Wakes `moderate` when `targets` has grown.
    pub(super) news: Notify,
}

impl LateArrivals {
    /// Collects each newly stored event that a ban hides, until the returned observer is dropped.
    pub(super) fn watch(self: &Arc<Self>, node: &Arc<Node>) -> Observing {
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

/// The result of moving events.
#[derive(Default)]
pub(super) struct MoveResult {
    pub(super) events: u64,
    pub(super) case_without_space: Option<i64>,
}

impl Moderation<'_> {
    /// Takes the events of all bans out of the store.
    pub(super) async fn hide_all(&self) -> Result<()> {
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
    pub(super) async fn hide_or_defer(&self, targets: &[Target]) -> Result<()> {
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
    pub(super) async fn hide(&self, targets: &[Target]) -> Result<MoveResult> {
        let node = self.node;
        let mut moved = MoveResult::default();
        let mut pager = Pager::unbudgeted(Query::new(filters_for(targets)).with_limits(SLICE));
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
            restart_undo_period(node, case).await?;
        }
        match quarantine.hold(case, ids).await {
            Err(esker_events_api::Error::DiskFull) => Ok(None),
            held => Ok(Some(held?)),
        }
    }
}
