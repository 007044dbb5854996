//! Records the times at which the relay has run (RELAY-97).
//!
//! The days for which the quarantine holds events count only while the relay runs. Otherwise a wrong clock could end
//! them at once, and the events would be deleted permanently.
//!
//! The leader saves the present time in the store regularly. A gap of more than [`SLACK`] seconds since the saved time
//! is a *jump*: the relay was off, or the clock has jumped ahead. The two look the same, and neither counts as running
//! time.

use std::time::Duration;

use esker_events_api::{Clock, Error};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::node::Node;

/// The seconds by which a running relay may be late with its periodic work. A longer gap in the timeline is a jump.
/// Likewise, an event whose removal is overdue for longer hints at a wrong setting or clock, and is quarantined.
pub(super) const SLACK: i64 = 3 * 3600;

/// The seconds between two saves of the timeline.
const TICK: i64 = 600;

/// The seconds by which the clocks of two nodes may differ.
const MAX_CLOCK_SKEW: i64 = 60;

/// The most periods without a running relay that are remembered.
const MAX_SKIPS: usize = 500;

/// The times at which the relay has run, in Unix seconds. Each period is a pair of its start and its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// The latest time at which the relay has run.
    pub(crate) now: i64,
    /// The periods in which the relay has not run, the oldest first. Each jump adds one.
    skips: Vec<(i64, i64)>,
    /// The end of the latest jump ahead.
    jumped_at: Option<i64>,
    /// For each restore of a backup, the period from the last time that the backup had saved to the restore. The
    /// store may lack the changes of those periods. Unlike a jump, such a period is recorded however short it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    restore_gaps: Vec<(i64, i64)>,
}

impl Timeline {
    pub(crate) const BLOB: &str = "relay.timeline";

    /// Returns the timeline up to the present, and whether the stored one is out of date.
    async fn load(node: &Node) -> Result<(Self, bool), Error> {
        let stored: Option<Self> = node.blob(Self::BLOB).await?;
        let now = node.clock.now();

        // Without a stored timeline, no earlier time counts as running.
        let mut timeline = stored.clone().unwrap_or_else(|| Self {
            now,
            skips: vec![(0, now)],
            ..Self::default()
        });
        timeline.move_to(now);

        // The stored timeline needs no save if it is less than a tick old, or is ahead only as far as another node's
        // clock may be.
        let is_recent = |stored: Self| (stored.now - MAX_CLOCK_SKEW..stored.now + TICK).contains(&now);
        Ok((timeline, !stored.is_some_and(is_recent)))
    }

    /// Returns the timeline up to the present, without saving it.
    pub(crate) async fn read(node: &Node) -> Result<Self, Error> {
        Ok(Self::load(node).await?.0)
    }

    /// Like [`read`](Self::read), and also saves that the relay runs now. Only the leader calls this.
    pub(crate) async fn advance(node: &Node) -> Result<Self, Error> {
        let (timeline, is_outdated) = Self::load(node).await?;
        if is_outdated && let Err(error) = node.save_blob(Self::BLOB, &timeline).await {
            tracing::debug!(%error, "cannot note the time");
        }
        Ok(timeline)
    }

    /// Notes that the store was restored just now.
    pub(crate) async fn note_restore(node: &Node) -> Result<(), Error> {
        let Some(mut timeline) = node.blob::<Self>(Self::BLOB).await? else {
            return Ok(());
        };
        timeline.restore_gaps.push((timeline.now, node.clock.now()));
        node.save_blob(Self::BLOB, &timeline).await
    }

    /// True if the store must have seen what happened at `time`, such as an upload: the relay was running at about that
    /// time, and no restore has lost its changes. Call it on the stored timeline, which is not extended to the present.
    #[cfg(feature = "media")]
    pub(crate) fn has_witnessed(&self, time: i64) -> bool {
        // The timeline is saved only once per `TICK`, so the test allows two ticks on either side. The relay
        // has run in that window if the timeline ends there, or if running time has passed between the window's
        // ends.
        let before = time.saturating_sub(2 * TICK);
        let after = time.saturating_add(2 * TICK);
        let has_run = (before..=after).contains(&self.now) || self.elapsed(before) > self.elapsed(after);
        has_run
            && !self
                .restore_gaps
                .iter()
                .any(|(from, to)| (*from..=*to).contains(&time))
    }

    /// Extends the timeline to `now`, or cuts it off there if the clock was set back.
    fn move_to(&mut self, now: i64) {
        if now.saturating_sub(self.now) > SLACK {
            self.skips.push((self.now, now));
            self.jumped_at = Some(now);
        }

        // If the clock was set back, cut the skips off at `now`, and drop those that begin later.
        self.skips.retain_mut(|(from, to)| {
            *to = now.min(*to);
            from < to
        });

        // Joining the two oldest periods counts less time as running, which deletes nothing early.
        if self.skips.len() > MAX_SKIPS {
            let (from, _) = self.skips.remove(0);
            self.skips[0].0 = from;
        }

        self.jumped_at = self.jumped_at.map(|at| at.min(now));
        self.now = now;
    }

    /// The seconds for which the relay has run since a time: the time that has passed, less the parts of the skips
    /// that lie after `since`.
    pub(crate) fn elapsed(&self, since: i64) -> i64 {
        let skipped: i64 = self
            .skips
            .iter()
            .map(|(from, to)| (to - since.max(*from)).max(0))
            .sum();
        (self.now.saturating_sub(since) - skipped).max(0)
    }

    /// True if the clock has jumped ahead within the last `seconds` of running, so that it may still be
    /// wrong.
    pub(super) fn has_jumped_within(&self, seconds: i64) -> bool {
        self.jumped_at.is_some_and(|at| self.elapsed(at) < seconds)
    }

    /// True for a time that lies ahead, because the clock was set back.
    pub(crate) fn is_future(&self, time: i64) -> bool {
        time > self.now.saturating_add(MAX_CLOCK_SKEW)
    }
}

/// Waits until the clock has been set back to a time before `from`, by more than the clocks of nodes may differ.
pub(crate) async fn set_back(clock: &Clock, from: i64) {
    while clock.now() >= from.saturating_sub(MAX_CLOCK_SKEW) {
        sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_SKIPS, SLACK, Timeline};

    #[test]
    fn relay_97_only_time_in_which_the_relay_has_run_counts() {
        let mut timeline = Timeline::default();
        timeline.move_to(SLACK);
        assert_eq!(
            (timeline.elapsed(0), timeline.has_jumped_within(i64::MAX)),
            (SLACK, false)
        );
        timeline.move_to(2 * SLACK + 1);
        timeline.move_to(2 * SLACK + 11);
        assert_eq!(
            [0, SLACK + 5, 2 * SLACK + 5].map(|since| timeline.elapsed(since)),
            [SLACK + 10, 10, 6]
        );
        assert_eq!(
            [10, 11].map(|seconds| timeline.has_jumped_within(seconds)),
            [false, true]
        );
        // The jump is taken back.
        timeline.move_to(SLACK + 20);
        timeline.move_to(SLACK + 50);
        assert_eq!(
            [0, 2 * SLACK].map(|since| timeline.elapsed(since)),
            [SLACK + 30, 0]
        );
    }

    #[test]
    fn relay_97_old_skips_merge_so_that_no_event_is_deleted_early() {
        let mut timeline = Timeline::default();
        for _ in 0..MAX_SKIPS + 2 {
            timeline.move_to(timeline.now + SLACK + 1);
            timeline.move_to(timeline.now + 1);
        }
        assert_eq!((timeline.skips.len(), timeline.elapsed(0)), (MAX_SKIPS, 500));
    }
}
