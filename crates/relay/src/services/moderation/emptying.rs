//! Takes the events of a case out of the quarantine, a slice at a time: back into the store, or for good (RELAY-35).

use std::collections::BTreeMap;

use esker_events_api::{Quarantine, quarantine::Destination};
use esker_nostr::EventId;

use super::{Moderation, Result, SLICE, restart_undo_period, target_of};
use crate::{
    services::retention::Timeline,
    settings::{CaseState, Target},
};

/// What becomes of the events that leave a case.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Restore,
    Delete,
}

/// The numbers of events that have left a case.
#[derive(Default)]
pub(super) struct ReleaseCounts {
    pub(super) restored: u64,
    pub(super) deleted: u64,
}

impl Moderation<'_> {
    /// Restores the events of a case if its ban is lifted, and deletes them if the case is purged or its time
    /// is over. The settings are checked again before each slice.
    ///
    /// The `timeline` tells how long the relay has run. Without it, no case expires, which is how a command
    /// calls this.
    pub(super) async fn empty_case_if_due(
        &self,
        case: i64,
        timeline: Option<&Timeline>,
    ) -> Result<ReleaseCounts> {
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
                    restart_undo_period(self.node, other).await?;
                    quarantine.release(ids, Destination::Case(other)).await?;
                }
                None if is_lifted => released.restored += self.node.restore_quarantined(ids).await?,
                None => released.deleted += quarantine.release(ids, Destination::Nowhere).await?,
            }
        }

        if is_lifted && slice.is_empty() {
            self.node.finish_restoring_quarantined().await?;
        }
        Ok(!slice.is_empty())
    }
}
