//! Decides which queues get a dispatcher's free slots (CQ-19). Queues are named by their positions in the
//! dispatcher.

/// While urgent jobs keep other queues waiting, one claim in so many serves the queue that has waited longest.
const STARVATION_CLAIMS: u32 = 20;

/// What is known about a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The queue was woken, and probably has a job.
    Woken,
    /// The queue probably has no job: its last claim came up short, or only the safety interval has passed.
    Drained,
    /// The queue has ready jobs, with at most this priority.
    Ready(i64),
    /// The queue has no ready job.
    Idle,
}

/// A queue's share of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueQuota {
    pub(super) queue: usize,
    pub(super) count: usize,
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

pub(super) struct ClaimPlanner {
    pub(super) queues: Vec<Readiness>,
    /// All queues, beginning with the one that has waited longest.
    order: Vec<usize>,
    /// The claims in a row that have passed over the ready queue that had waited longest.
    overtakes: u32,
    /// A quota may have this many jobs even if that exceeds an equal share, because each further queue in a
    /// claim costs the database a search.
    batch: usize,
    max_batch: usize,
}

impl ClaimPlanner {
    pub(super) fn new(queues: usize, max_batch: usize) -> Self {
        Self {
            queues: vec![Readiness::Woken; queues],
            order: (0..queues).collect(),
            overtakes: 0,
            batch: 0,
            max_batch,
        }
    }

    /// The queues that may have jobs, longest waiting first, with their highest possible priorities.
    pub(super) fn candidates(&self) -> impl Iterator<Item = (usize, i64)> + Clone {
        self.order.iter().filter_map(|&queue| match self.queues[queue] {
            Readiness::Idle => None,
            Readiness::Ready(priority) => Some((queue, priority)),
            Readiness::Woken | Readiness::Drained => Some((queue, i64::MAX)),
        })
    }

    /// The queues to poll before the next claim. A woken queue without rivals is claimed from at once, which
    /// saves a round trip.
    pub(super) fn to_poll(&self) -> Vec<usize> {
        let has_rivals = self.candidates().nth(1).is_some();
        let needs_poll = |queue: &usize| match self.queues[*queue] {
            Readiness::Woken => has_rivals,
            known => known == Readiness::Drained,
        };
        (0..self.queues.len()).filter(needs_poll).collect()
    }

    /// Divides the free slots. `free_slots` gives the number of jobs that a queue could claim by itself.
    pub(super) fn plan(&self, free_slots: impl Fn(usize) -> usize) -> Vec<QueueQuota> {
        let candidates = self.candidates();
        if self.overtakes + 1 >= STARVATION_CLAIMS {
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
        let min_priority = match next_highest {
            _ if rivals > 1 => highest,
            None => i64::MIN,
            // The queue's priority is unknown, and may stay so. It must still get jobs that are only as
            // urgent as those of the next queue.
            Some(next) if highest == i64::MAX => next,
            Some(next) => next + 1,
        };

        let mut quotas = Vec::new();
        let mut planned = 0;
        for (queue, _) in urgent {
            let free = free_slots(queue).saturating_sub(planned);
            // A later queue may be able to prefetch, but its jobs would take the slot this one waits for.
            if free == 0 {
                break;
            }

            let count = free
                .div_ceil(rivals - quotas.len())
                .max(self.batch.min(self.max_batch))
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

    /// Lets quotas grow while jobs keep ending and the queues have backlogs. The arguments describe a claim
    /// that has replaced finished jobs.
    pub(super) fn resize(&mut self, wanted: usize, claimed: usize) {
        self.batch = if claimed == wanted {
            self.batch.max(2 * wanted)
        } else {
            claimed.max(self.batch / 2)
        };
    }

    /// Notes that no queue has a job, so that the next ones get equal shares.
    pub(super) fn rest(&mut self) {
        self.batch = 0;
    }

    /// Notes that a claim has got jobs from these queues. Call this before their readiness changes.
    pub(super) fn served(&mut self, queues: &[usize]) {
        let Some((longest_waiting, _)) = self.candidates().next().filter(|_| !queues.is_empty()) else {
            return;
        };

        self.overtakes = if queues.contains(&longest_waiting) {
            0
        } else {
            self.overtakes + 1
        };

        self.order.retain(|queue| !queues.contains(queue));
        self.order.extend(queues);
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
        planner.resize(3, 3);
        assert_eq!(shares(&planner.plan(|_| 7)), [(0, 6, 5), (2, 1, 5)]);
        assert_eq!(shares(&planner.plan(|_| 1)), [(0, 1, 5)]);
        planner.resize(6, 4);
        assert_eq!(shares(&planner.plan(|_| 7)), [(0, 4, 5), (2, 3, 5)]);
        planner.rest();
        assert_eq!(planner.plan(|_| 7).len(), 3);
        assert_eq!(shares(&ready(&[0, 9, 3]).plan(|_| 7)), [(1, 7, 4)]);
        assert_eq!(shares(&ready(&[0, i64::MAX, 3]).plan(|_| 7)), [(1, 7, 3)]);
    }

    #[test]
    fn cq_19_a_queue_that_prefetches_waits_for_the_quota_of_one_that_does_not() {
        let mut planner = ready(&[0, 0]);
        let free_slots = |queue| [0, 50][queue];
        assert_eq!(planner.plan(free_slots), []);
        planner.served(&[0]);
        assert_eq!(shares(&planner.plan(free_slots)), [(1, 25, 0)]);
    }

    #[test]
    fn cq_20_only_a_woken_queue_without_rivals_needs_no_poll() {
        use Readiness::{Drained, Idle, Ready, Woken};
        for (queues, expected) in [
            ([Idle, Woken], &[][..]),
            ([Idle, Drained], &[1]),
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
