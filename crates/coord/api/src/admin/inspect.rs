//! The contents of a store in numbers, for its operators (CI-01).

use serde::Serialize;

use crate::Name;

/// A snapshot of a store's contents. Each list is ordered by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Inspection {
    /// The queues that have or had jobs.
    pub queues: Vec<QueueInspection>,
    /// The streams that have or had events. A deleted one is listed only while it has events or consumers again.
    pub streams: Vec<StreamInspection>,
    /// The locks that are currently held.
    pub locks: Vec<LockInspection>,
    /// The schedules.
    pub schedules: Vec<ScheduleInspection>,
    /// The size on disk in bytes, if the store is on disk.
    pub size_bytes: Option<u64>,
}

/// Job counts for a queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct QueueInspection {
    /// The queue's name. An outbox, which delivers to an external system, appears under the name of its queue.
    pub name: String,
    /// Pending jobs that can start now. Expired jobs are included until a claim or a sweep finds them.
    pub ready: u64,
    /// Pending jobs that start later.
    pub scheduled: u64,
    /// Claimed jobs, including those whose claim has expired.
    pub running: u64,
    /// Dead jobs.
    pub dead: u64,
    /// How long the oldest ready job has been ready, in seconds.
    pub oldest_ready_s: Option<i64>,
}

/// A stream's events and consumers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct StreamInspection {
    /// The stream's name.
    pub name: String,
    /// The offset of the oldest event that is still stored.
    pub first: Option<i64>,
    /// The offset of the newest event that was ever published.
    pub last: i64,
    /// The consumers with a saved offset, ordered by name.
    pub consumers: Vec<ConsumerInspection>,
}

/// A consumer's progress.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ConsumerInspection {
    /// The consumer's name.
    pub name: String,
    /// Its saved offset.
    pub offset: i64,
    /// How far the saved offset is behind the newest one. Never negative.
    pub lag: i64,
}

/// A lock that is currently held.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct LockInspection {
    /// The lock's name.
    pub name: String,
    /// The owner's name.
    pub owner: String,
    /// The lock's fence.
    pub fence: i64,
    /// Seconds until the lock expires.
    pub expires_in_s: i64,
}

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ScheduleInspection {
    /// The schedule's name.
    pub name: String,
    /// The specification, as [`Spec`](crate::Spec) formats it.
    pub spec: String,
    /// The queue that receives the schedule's jobs.
    pub queue: String,
    /// The next time at which the schedule is due, in unix seconds.
    pub next: i64,
}

impl Inspection {
    /// Returns the lock held by the leading schedule runner, or `None` if there is no runner (CD-02).
    pub fn scheduler(&self) -> Option<&LockInspection> {
        let name = Name::scheduler();
        self.locks.iter().find(|lock| lock.name == name.as_str())
    }
}

impl StreamInspection {
    /// The number of events that were trimmed before a consumer of this stream had saved their offsets (CS-10).
    pub fn missed(&self, consumer: &ConsumerInspection) -> i64 {
        // `lag` counts the events after the consumer's offset, and `stored` the events that still exist, so the
        // difference was trimmed. After a restore or a fail-over, offsets skip ahead (CX-12). The lag leaves out the
        // skipped offsets, so they do not count as missed.
        let stored = self
            .first
            .map_or(0, |first| self.last.saturating_sub(first).saturating_add(1));
        consumer.lag.saturating_sub(stored).max(0)
    }
}

impl ConsumerInspection {
    /// Creates the entry for a consumer of a stream whose newest offset is `last`, and whose offsets have no gaps.
    pub fn new(name: String, offset: i64, last: i64) -> Self {
        Self {
            name,
            offset,
            lag: last.saturating_sub(offset).max(0),
        }
    }
}

/// The serial keys of a queue that dead jobs hold (CJ-64).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedKeys {
    /// The queue's name.
    pub queue: String,
    /// The number of keys.
    pub count: i64,
    /// The oldest of those jobs.
    pub job: i64,
    /// That job's key.
    pub key: String,
}
