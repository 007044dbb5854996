//! Decides which queues get a dispatcher's free slots (CQ-19).
//!
//! The queues with the highest priority share the free slots, and the longest waiting one goes first. A regular claim
//! for the longest waiting queue keeps the less urgent queues from starving.

/// While urgent jobs keep other queues waiting, one in this many claims serves the queue that has waited longest.
const STARVATION_CLAIMS: u32 = 20;

/// What is known about a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The queue got a hint of a change, or its timer has fired, so it probably has a job.
    Woken,
    /// The queue probably has no job, and needs a poll to be sure. For example, its last claim got fewer jobs than it
    /// asked for.
    NeedsPoll,
    /// The queue has ready jobs, with at most this priority.
    Ready(i64),
    /// The queue has no ready job.
    Idle,
}

/// A queue's share of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueQuota {
    pub(super) queue: usize,
    /// The most jobs to claim.
    pub(super) count: usize,
    /// Jobs with a lower priority stay in the queue, because another queue has more urgent ones.
    pub(super) min_priority: i64,
}

impl QueueQuota {
    /// A quota for the first job of a queue, whatever its priority is.
    pub(super) fn first_job(queue: usize) -> Self {
        Self {
            queue,
            count: 1,
            min_priority: i64::MIN,
        }
    }
}

/// Tracks the readiness of a dispatcher's queues, and the order in which they are served.
pub(super) struct ClaimPlanner {
    /// The readiness of each queue, which the claim loop updates.
    pub(super) queues: Vec<Readiness>,
    longest_waiting_first: Vec<usize>,
    /// The claims in a row that have passed over the ready queue that had waited longest.
    overtakes: u32,
    /// A quota may have this many jobs even if that exceeds an equal share, because each further queue in a
    /// claim costs the database a search.
    batch_size: usize,
    /// The limit for `batch_size`: the engine gains nothing by taking more jobs than this from one queue.
    max_batch_size: usize,
}

impl ClaimPlanner {
    pub(super) fn new(queues: usize, max_batch_size: usize) -> Self {
        Self {
            queues: vec![Readiness::Woken; queues],
            longest_waiting_first: (0..queues).collect(),
            overtakes: 0,
            batch_size: 0,
            max_batch_size,
        }
    }

    /// The queues that may have jobs, longest waiting first, with their highest possible priorities.
    pub(super) fn candidates(&self) -> impl Iterator<Item = (usize, i64)> + Clone {
        self.longest_waiting_first
            .iter()
            .filter_map(|&queue| match self.queues[queue] {
                Readiness::Idle => None,
                Readiness::Ready(priority) => Some((queue, priority)),
                Readiness::Woken | Readiness::NeedsPoll => Some((queue, i64::MAX)),
            })
    }

    /// The queues to poll before the next claim. A woken queue that is the only candidate needs no poll, which saves a
    /// round trip.
    pub(super) fn to_poll(&self) -> Vec<usize> {
        let has_rivals = self.candidates().nth(1).is_some();
        let needs_poll = |queue: &usize| match self.queues[*queue] {
            Readiness::Woken => has_rivals,
            known => known == Readiness::NeedsPoll,
        };
        (0..self.queues.len()).filter(needs_poll).collect()
    }

    /// Returns `true` if the next claim is for one job of the queue that has waited longest.
    pub(super) fn is_queue_starving(&self) -> bool {
        self.overtakes + 1 >= STARVATION_CLAIMS
    }

    /// Divides the free slots. `free_slots` gives the number of jobs that a queue could claim by itself.
    pub(super) fn plan(&self, free_slots: impl Fn(usize) -> usize) -> Vec<QueueQuota> {
        let candidates = self.candidates();
        // Prevent starvation: claim only one job, from the queue that has waited longest.
        if self.is_queue_starving() {
            let longest_waiting = candidates.take(1).filter(|(queue, _)| free_slots(*queue) > 0);
            return longest_waiting
                .map(|(queue, _)| QueueQuota::first_job(queue))
                .collect();
        }

        let priorities = candidates.clone().map(|(_, priority)| priority);
        let highest = priorities.clone().max().unwrap_or(i64::MIN);
        let urgent = candidates.filter(|(_, priority)| *priority == highest);
        let rivals = urgent.clone().count();
        let next_highest = priorities.filter(|priority| *priority < highest).max();
        // The lowest priority that the urgent queues may claim without overtaking a job of another queue.
        let min_priority = match next_highest {
            // Another urgent queue may still have jobs with the highest priority.
            _ if rivals > 1 => highest,
            // No other queue has jobs.
            None => i64::MIN,
            // The queue's priority is unknown, and may stay so. It must still get jobs that are only as
            // urgent as those of the next queue.
            Some(next) if highest == i64::MAX => next,
            // Take only the jobs that outrank the next queue.
            Some(next) => next + 1,
        };

        let mut quotas = Vec::new();
        let mut planned = 0;
        for (queue, _) in urgent {
            let free = free_slots(queue).saturating_sub(planned);
            // Stop at the first queue without a free slot. A later queue may be allowed to claim jobs in advance
            // (prefetch), but those jobs would then take the slot that this queue waits for.
            if free == 0 {
                break;
            }

            // An equal share among the remaining urgent queues, raised to the batch size, within the free slots.
            let count = free
                .div_ceil(rivals - quotas.len())
                .max(self.batch_size.min(self.max_batch_size))
                .min(free);
            planned += count;
            quotas.push(QueueQuota {
                queue,
                count,
                min_priority,
            });
        }
        quotas
    }

    /// Adapts the batch size after a claim that has replaced finished jobs. A quota that was filled suggests a backlog,
    /// so the batch grows to twice that quota. Otherwise it falls to the number claimed, but at most by half.
    pub(super) fn adapt_batch_size(&mut self, wanted: usize, claimed: usize) {
        self.batch_size = if claimed == wanted {
            self.batch_size.max(2 * wanted)
        } else {
            claimed.max(self.batch_size / 2)
        };
    }

    /// Call this when no queue has a job, so that the next claim gives equal shares.
    pub(super) fn reset_batch_size(&mut self) {
        self.batch_size = 0;
    }

    /// Moves the queues from which a claim has got jobs to the back of the order. Call this before their readiness
    /// changes.
    pub(super) fn note_served(&mut self, queues: &[usize]) {
        let Some((longest_waiting, _)) = self.candidates().next().filter(|_| !queues.is_empty()) else {
            return;
        };

        self.overtakes = if queues.contains(&longest_waiting) {
            0
        } else {
            self.overtakes + 1
        };

        self.longest_waiting_first.retain(|queue| !queues.contains(queue));
        self.longest_waiting_first.extend(queues);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(priorities: &[i64]) -> ClaimPlanner {
        ClaimPlanner {
            queues: priorities.iter().copied().map(Readiness::Ready).collect(),
            ..ClaimPlanner::new(priorities.len(), usize::MAX)
        }
    }

    fn shares(quotas: &[QueueQuota]) -> Vec<(usize, usize, i64)> {
        quotas
            .iter()
            .map(|quota| (quota.queue, quota.count, quota.min_priority))
            .collect()
    }

    #[test]
    fn cq_19_idle_slots_are_divided_and_quotas_grow_with_backlogs() {
        let mut planner = ready(&[5, 0, 5, 5]);
        assert_eq!(shares(&planner.plan(|_| 7)), [(0, 3, 5), (2, 2, 5), (3, 2, 5)]);
        planner.adapt_batch_size(3, 3);
        assert_eq!(shares(&planner.plan(|_| 7)), [(0, 6, 5), (2, 1, 5)]);
        assert_eq!(shares(&planner.plan(|_| 1)), [(0, 1, 5)]);
        planner.adapt_batch_size(6, 4);
        assert_eq!(shares(&planner.plan(|_| 7)), [(0, 4, 5), (2, 3, 5)]);
        planner.reset_batch_size();
        assert_eq!(planner.plan(|_| 7).len(), 3);
        assert_eq!(shares(&ready(&[0, 9, 3]).plan(|_| 7)), [(1, 7, 4)]);
        assert_eq!(shares(&ready(&[0, i64::MAX, 3]).plan(|_| 7)), [(1, 7, 3)]);
    }

    #[test]
    fn cq_19_a_queue_that_prefetches_waits_for_the_quota_of_one_that_does_not() {
        let mut planner = ready(&[0, 0]);
        let free_slots = |queue| [0, 50][queue];
        assert_eq!(planner.plan(free_slots), []);
        planner.note_served(&[0]);
        assert_eq!(shares(&planner.plan(free_slots)), [(1, 25, 0)]);
    }

    #[test]
    fn cq_20_only_a_woken_queue_without_rivals_needs_no_poll() {
        use Readiness::{Idle, NeedsPoll, Ready, Woken};
        for (queues, expected) in [
            ([Idle, Woken], &[][..]),
            ([Idle, NeedsPoll], &[1]),
            ([Ready(0), Woken], &[1]),
            ([Woken, Woken], &[0, 1]),
        ] {
            assert_eq!(
                ClaimPlanner {
                    queues: queues.to_vec(),
                    ..ClaimPlanner::new(2, 1)
                }
                .to_poll(),
                expected
            );
        }
    }
}
