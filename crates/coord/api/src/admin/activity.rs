//! A queue's statistics by minute, for the dashboard's charts and `doctor` (CI-17).

use std::collections::BTreeMap;

/// The minutes for which a queue remembers its [`Activity`].
pub const ACTIVITY_MINUTES: i64 = 1440;

/// What the workers of a queue have done in some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Activity {
    /// Jobs that are done.
    pub done: i64,
    /// Attempts that have failed.
    pub failed: i64,
    /// The longest time for which a job was ready before its claim.
    pub longest_wait_s: i64,
}

impl Activity {
    /// Creates an activity with these figures.
    pub fn new(done: i64, failed: i64, longest_wait_s: i64) -> Self {
        Self {
            done,
            failed,
            longest_wait_s,
        }
    }

    /// Adds the activity of another period.
    pub fn add(&mut self, other: Self) {
        self.done += other.done;
        self.failed += other.failed;
        self.longest_wait_s = self.longest_wait_s.max(other.longest_wait_s);
    }
}

/// For each queue's name, the minutes in which it was active, oldest first. A minute is given as its
/// distance from the current one.
pub type ActivityByQueue = BTreeMap<String, Vec<(i64, Activity)>>;
