//! Distinguishes the events that a relay withholds from those that it removed after listing them (RELAY-47).
//!
//! Only a second reconciliation with the same filter can do that. strfry, for example, lists private events
//! for a range of time, but not for their ids.
//!
//! An *unsent* event is one that the relay listed in a reconciliation (NIP-77), but did not send on request. It
//! counts as unavailable. If the relay no longer lists it, it was removed, and nothing is missing. A `Task` is the
//! filter and range of time that the catch-up is working on.

use std::{collections::HashSet, mem::take};

use esker_nostr::EventId;

use super::Task;
use crate::{Failure, Synchronisation};

/// The most events of a task that are checked.
pub(super) const MAX_UNSENT: usize = 50_000;
/// The most messages of the second reconciliation.
const MAX_MESSAGES: usize = 100;

impl Synchronisation<'_> {
    /// Stops counting the unsent events that were replaced or deleted, perhaps by this run's own uploads. If
    /// the check is inconclusive, all stay counted as unavailable.
    pub(super) async fn recheck_unsent(&mut self, task: &Task) -> Result<(), Failure> {
        let id = self.peer.new_id();
        let unsent = take(&mut self.catch_up.work.unsent);
        let removed = self.count_removed(&id, task, unsent.into_iter().collect()).await;
        self.peer.close_later("NEG-CLOSE", &id);

        // A refusal only makes the check inconclusive. Other failures are returned.
        if !matches!(removed, Err(Failure::Refused(_))) {
            let unavailable = &mut self.status.figures.unavailable;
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
        let Some(&first) = oldest.ids().first() else {
            return Ok(0);
        };
        let Some(time) = self.time_of_oldest(task, &oldest).await? else {
            return Ok(0);
        };

        self.store_arrived().await?;
        let mut step = self.reconcile_step(task, None);
        let local = self.local_set(task, &task.filter.clone().since(time)).await?;
        for _ in 0..MAX_MESSAGES {
            let answer = local.answer(&*self.store, step).await?;
            for listed in &answer.need {
                unsent.remove(listed);
            }
            match answer.message {
                _ if unsent.is_empty() => break,
                Some(message) => {
                    let message = self.exchange_messages(id, None, &message).await?;
                    step = self.reconcile_step(task, Some(message));
                }
                // The reconciliation has ended. A capped set may have left the events out, so it proves nothing.
                None if self.has_older(id, task, first, time).await? => break,
                None => return Ok(unsent.len()),
            }
        }
        Ok(0)
    }

    /// Returns `true` if the relay has events before `first`, the oldest of its set, whose `created_at` is `time`.
    /// The set was then capped.
    async fn has_older(&mut self, id: &str, task: &Task, first: EventId, time: i64) -> Result<bool, Failure> {
        // A set that ends at `time` reveals a cap within that second. If that second alone fills the cap, only a
        // set that ends before it reaches older events.
        for until in [time, time - 1] {
            if until >= task.filter.since.unwrap_or(0) {
                self.peer.close_later("NEG-CLOSE", id);
                let older = self.open_at_oldest(id, &task.filter.clone().until(until)).await?;
                if older.ids().first().is_some_and(|other| *other != first) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
