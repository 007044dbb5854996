//! The claim loop's polls. Each result sets the queue's readiness, and the timer for the next look at it.

use std::{mem::replace, time::Duration};

use esker_db_api::Instant;

use super::ClaimLoop;
use crate::{
    NextTime, QueuePoll, Result,
    worker::dispatcher::{Dispatcher, claim_planner::Readiness, unused_places::UNUSED_PLACE_TIMEOUT},
};

/// If the next job is further away than this, the worker checks whether the clock was set back.
const LONG_WAIT: Duration = Duration::from_mins(1);

impl ClaimLoop<'_> {
    /// Polls the queues that the planner is unsure about, and updates their readiness.
    pub(super) async fn poll_queues(&mut self) -> Result<()> {
        let queues = self.planner.to_poll();
        if !queues.is_empty() {
            let names = queues
                .iter()
                .map(|queue| self.dispatcher.queues[*queue].name.clone())
                .collect();

            let asked = Instant::now();
            let polls = self.dispatcher.engine.poll_queues(names).await?;
            self.standby.round_trip = asked.elapsed();

            for (queue, poll) in queues.iter().zip(&polls) {
                self.planner.queues[*queue] = self.note_poll(*queue, *poll);
            }
            for (queue, poll) in queues.into_iter().zip(polls) {
                if let QueuePoll::BehindTenant(_) = poll {
                    self.take_unused_places(queue).await?;
                }
            }
        }
        Ok(())
    }

    /// Makes a queue a candidate if it gets places that other queues have left unused.
    async fn take_unused_places(&mut self, queue: usize) -> Result<()> {
        let Dispatcher { engine, queues, .. } = self.dispatcher;
        let most = self.free_slots(queue);
        let places = &mut self.histories[queue].unused_places;
        if places.take(&**engine, &queues[queue].name, most).await? {
            self.reconsider(queue, Readiness::Woken);
        }
        Ok(())
    }

    /// Sets the timer of a polled queue, and returns its readiness.
    fn note_poll(&mut self, queue: usize, poll: QueuePoll) -> Readiness {
        let history = &mut self.histories[queue];
        let unserved_priority = history.empty_claim_min_priority.take();
        match poll {
            // The last claim accepted any priority and got nothing, so other transactions have locked the ready jobs.
            QueuePoll::Ready { .. } if unserved_priority == Some(i64::MIN) => {
                self.alarms.set_after(queue, history.contention.pause());
                Readiness::Idle
            }
            QueuePoll::Ready { priority, now } => {
                // Set the timer to the next second. A more urgent job may become due then, which causes no wake.
                self.alarms
                    .set_at(queue, Some(NextTime::new(now.saturating_add(1), now)));
                // If the last claim should have got this job and did not, the job is locked. The jobs behind it may
                // have any priority, so the queue gets the lowest rank.
                let is_locked = unserved_priority.is_some_and(|wanted| priority >= wanted);
                Readiness::Ready(if is_locked { i64::MIN } else { priority })
            }
            QueuePoll::Idle(time) | QueuePoll::BehindTenant(time) => {
                history.contention.reset();
                // A long wait may result from a clock that was set back. Check that once for each due time.
                let distant = time.filter(|time| time.wait > LONG_WAIT).map(|time| time.at);
                if distant.is_some() && replace(&mut history.clock_checked_for, distant) != distant {
                    self.dispatcher
                        .maintenance
                        .request_clock_check(self.dispatcher.queues[queue].name.clone());
                }

                match poll {
                    QueuePoll::BehindTenant(_) => self.alarms.set_within(queue, time, UNUSED_PLACE_TIMEOUT),
                    _ => self.alarms.set_at(queue, time),
                }
                self.standby.note_idle(queue, time, self.slots.running());
                Readiness::Idle
            }
        }
    }
}
