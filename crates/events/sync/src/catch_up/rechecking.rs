//! Distinguishes the events that a relay withholds from those that it removed after listing them (RELAY-47).
//!
//! If the relay listed an event in a reconciliation, but did not send it on request, the status counts it as
//! unavailable. The task is then reconciled a second time. If the relay no longer lists the event, it has removed it,
//! and nothing is missing. The filter must be the same as before: the relay strfry, for example, lists private events
//! for a range of time, but not for their ids.
//!
//! A relay may cap its set, and keep only the newest events in it. An event that is absent from a capped set may
//! still exist, so the check is then inconclusive.

use std::{collections::HashSet, mem::take};

use esker_nostr::EventId;

use super::{Task, reconciliation::Stage};
use crate::{Failure, Synchronisation};

/// The most unsent events of a task that are remembered for the check.
pub(super) const MAX_UNSENT: usize = 50_000;
/// The most messages of the second reconciliation. If it needs more, the check is inconclusive.
const MAX_MESSAGES: usize = 100;

impl Synchronisation<'_> {
    /// Stops counting the unsent events that were replaced or deleted, perhaps by this sync's own uploads. If
    /// the check is inconclusive, all stay counted as unavailable.
    pub(super) async fn recheck_unsent(&mut self, task: &Task) -> Result<(), Failure> {
        let id = self.state.peer.new_id();
        let unsent = take(&mut self.state.catch_up.work.unsent);
        let removed = self.count_removed(&id, task, unsent.into_iter().collect()).await;
        self.state.peer.close_later("NEG-CLOSE", &id);

        // A refusal only makes the check inconclusive. Other failures are returned.
        if !matches!(removed, Err(Failure::Refused(_))) {
            let unavailable = &mut self.state.status.figures.unavailable;
            *unavailable = unavailable.saturating_sub(removed? as u64);
        }
        Ok(())
    }

    /// Reconciles the task again under the subscription `id`, and returns how many of `unsent` the relay no longer
    /// lists. Returns 0 if that cannot be known.
    async fn count_removed(
        &mut self,
        id: &str,
        task: &Task,
        mut unsent: HashSet<EventId>,
    ) -> Result<usize, Failure> {
        let oldest = self.open_at_oldest(id, &task.filter).await?;
        let Some(&oldest_id) = oldest.ids().first() else {
            return Ok(0);
        };
        let Some(oldest_time) = self.time_of_oldest(task, &oldest).await? else {
            return Ok(0);
        };

        // Wait until all downloads are stored, and take the stored events of the time that the relay's set covers.
        self.store_arrived().await?;
        let mut step = self.reconcile_step(task, None);
        let local = self
            .local_set(task, &task.filter.clone().since(oldest_time))
            .await?;

        // `step` holds the relay's latest message, or none at first. The `answer` to it has the next message for the
        // relay, and in `need` the ids that the relay lists and the store lacks. Those events were not removed.
        for _ in 0..MAX_MESSAGES {
            let answer = local.answer(&*self.store, step).await?;
            for listed in &answer.need {
                unsent.remove(listed);
            }
            match answer.message {
                _ if unsent.is_empty() => break,
                Some(message) => {
                    let message = self.exchange_messages(id, Stage::Open, &message).await?;
                    step = self.reconcile_step(task, Some(message));
                }
                // The reconciliation has ended. The events left in `unsent` were removed, unless the set was capped.
                None if self.has_older(id, task, oldest_id, oldest_time).await? => break,
                None => return Ok(unsent.len()),
            }
        }
        Ok(0)
    }

    /// Returns `true` if the relay's set was capped, because the relay has matches that are older than the set's oldest
    /// event. That event has the id `oldest_id`, and was created at `oldest_time`.
    async fn has_older(
        &mut self,
        id: &str,
        task: &Task,
        oldest_id: EventId,
        oldest_time: i64,
    ) -> Result<bool, Failure> {
        // Ask for sets without the newer events, which leaves space under the cap for older ones. A set that ends at
        // `oldest_time` reveals older events, even within that second. If that second alone fills the cap, only a set
        // that ends a second earlier reveals them.
        for until in [oldest_time, oldest_time - 1] {
            if until >= task.filter.since.unwrap_or(0) {
                self.state.peer.close_later("NEG-CLOSE", id);
                let older = self.open_at_oldest(id, &task.filter.clone().until(until)).await?;
                if older.ids().first().is_some_and(|other| *other != oldest_id) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
