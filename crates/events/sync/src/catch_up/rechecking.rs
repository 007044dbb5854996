//! Distinguishes the events that a relay withholds from those that it removed after listing them (RELAY-47).
//!
//! Only a second reconciliation with the same filter can do that. strfry, for example, lists private events
//! for a range of time, but not for their ids.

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

        if !matches!(removed, Err(Failure::Refused(_))) {
            let unavailable = &mut self.status.figures.unavailable;
            *unavailable = unavailable.saturating_sub(removed? as u64);
        }
        Ok(())
    }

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
                None if self.has_older(id, task, first, time).await? => break,
                None => return Ok(unsent.len()),
            }
        }
        Ok(0)
    }

    /// Returns `true` if the relay has events before the first of its set, which was therefore capped.
    async fn has_older(&mut self, id: &str, task: &Task, first: EventId, time: i64) -> Result<bool, Failure> {
        // The cap may fall within that second, or the second may fill it.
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
