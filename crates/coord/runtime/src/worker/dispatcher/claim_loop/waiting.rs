//! The claim loop's wait between two rounds. An [`Alarm`] or a message from the slots ends it.
//!
//! So that not all workers react to each wake, `Standby` may *defer* it. A busy worker *yields* for a few milliseconds
//! to idle ones. A worker that *stands by* drops the wake if another *announces* that it serves the queue.

use std::task::{Context, Poll};

use super::{ClaimLoop, NextRound};
use crate::{
    Result,
    worker::dispatcher::{alarms::Alarm, claim_planner::Readiness, standby::Deferral},
};

impl ClaimLoop<'_> {
    /// Processes ended jobs and alarms. Returns `Pending` until there may be something to claim.
    pub(super) fn poll_next_round(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        // Any message from the slots ends the wait, because a slot may have become free.
        if self.slots.receive(cx) {
            self.next_round = NextRound::AtOnce;
        }

        let woken = self.receive_alarms(cx)?;

        // An announcement of another worker cancels deferred wakes. The announcements are read before the new wakes are
        // noted, so that they cancel only earlier wakes.
        let running = self.slots.running();
        self.standby.receive(cx);
        for queue in woken {
            let looks_at_once = self.standby.note_wake(queue, running);
            if looks_at_once {
                self.reconsider(queue, Readiness::Woken);
            }
        }

        self.end_due_deferrals(cx, running);

        match self.next_round {
            NextRound::AtOnce => Poll::Ready(Ok(())),
            NextRound::AfterAlarmOrSlot => Poll::Pending,
        }
    }

    /// Acts on the timers that have fired. Returns the queues that got a wake, which `standby` may still defer.
    fn receive_alarms(&mut self, cx: &mut Context<'_>) -> Result<Vec<usize>> {
        let mut woken = Vec::new();
        while let Poll::Ready(alarm) = self.alarms.poll_next(cx) {
            match alarm? {
                Alarm::Wake(queue) => woken.push(queue),
                Alarm::Timer(queue) => self.reconsider(queue, Readiness::Woken),
                Alarm::Safety => {
                    self.next_round = NextRound::AtOnce;
                    for (readiness, history) in self.planner.queues.iter_mut().zip(&mut self.histories) {
                        if *readiness == Readiness::Idle {
                            *readiness = Readiness::NeedsPoll;
                            history.lacks_wake = true;
                        }
                    }
                }
            }
        }
        Ok(woken)
    }

    /// Acts on the deferred wakes whose wait is over. `running` is the number of running jobs.
    fn end_due_deferrals(&mut self, cx: &mut Context<'_>, running: usize) {
        // A busy worker stops yielding if it is about to claim anyway, because the deferred queue may have a more
        // urgent job (CQ-19). It also stops if a job has finished, because that acknowledgement can share the claim's
        // commit.
        let has_other_work = self.planner.candidates().next().is_some();
        let stops_yielding = has_other_work || self.slots.finished().next().is_some();
        for queue in self
            .standby
            .take_due(cx, Deferral::Yield, running, stops_yielding)
        {
            self.reconsider(queue, Readiness::Woken);
        }

        // After standing by, another worker has probably taken the job, so `NeedsPoll` polls before it claims.
        let has_other_work = self.planner.candidates().next().is_some();
        for queue in self
            .standby
            .take_due(cx, Deferral::Standby, running, has_other_work)
        {
            self.reconsider(queue, Readiness::NeedsPoll);
        }
    }

    /// Makes the next round look at a queue.
    pub(super) fn reconsider(&mut self, queue: usize, readiness: Readiness) {
        self.next_round = NextRound::AtOnce;
        self.planner.queues[queue] = readiness;
        self.histories[queue].lacks_wake = false;
        self.histories[queue].empty_claim_min_priority = None;
    }
}
