//! Counts the replies in a row, so that hooks cannot reply to each other forever (RELAY-111).
//!
//! An event that no program has printed has *depth* 0, and a reply is one deeper than the event of its job. Until the
//! follower reaches a reply, the depth is kept in a blob. From then on, the jobs carry the depth as their negated
//! priority.

use esker_coord_runtime::{Attempt, NewJob};
use esker_events::{Turn, TurnError};
use esker_nostr::EventId;

/// The name of the blob, which is a series of entries, the oldest first.
pub(super) const BLOB: &str = "relay.hooks.depths";

/// The most replies that are remembered. Without a limit, a reply that is removed before the follower reads it would
/// stay forever.
const REMEMBERED: usize = 10_000;

/// The first eight bytes of a reply's id, and then its depth as a big-endian `u32`.
type Entry = [u8; 12];

/// Returns the depth of the event for which a job runs.
pub(super) fn depth_of(job: &Attempt) -> u32 {
    u32::try_from(job.priority.saturating_neg()).unwrap_or(0)
}

/// The depths of the replies that wait for the follower.
pub(super) struct Depths {
    entries: Vec<Entry>,
    /// True if `entries` differs from the stored blob.
    is_changed: bool,
}

impl Depths {
    pub(super) async fn read(turn: &mut Turn<'_>) -> Result<Self, TurnError> {
        Ok(Self {
            entries: turn.state(BLOB).await?.unwrap_or_default().as_chunks().0.to_vec(),
            is_changed: false,
        })
    }

    pub(super) fn add(&mut self, id: EventId, depth: u32) {
        let mut entry = Entry::default();
        entry[..8].copy_from_slice(&id.0[..8]);
        entry[8..].copy_from_slice(&depth.to_be_bytes());
        self.entries.push(entry);
        self.is_changed = true;
    }

    /// Gives the job for an event its depth.
    pub(super) fn mark(&self, job: NewJob, id: EventId) -> NewJob {
        let entry = self.entries.iter().find(|entry| entry[..8] == id.0[..8]);
        let depth = entry
            .and_then(|entry| entry.last_chunk())
            .map_or(0, |depth| u32::from_be_bytes(*depth));
        job.priority(-i64::from(depth))
    }

    /// Drops the depth of an event that the follower has passed.
    pub(super) fn forget(&mut self, id: EventId) {
        let before = self.entries.len();
        self.entries.retain(|entry| entry[..8] != id.0[..8]);
        self.is_changed |= self.entries.len() < before;
    }

    /// Writes the newest `REMEMBERED` entries if any has changed, or deletes the blob if none is left.
    pub(super) async fn save(self, turn: &mut Turn<'_>) -> Result<(), TurnError> {
        if self.is_changed {
            let newest = &self.entries[self.entries.len().saturating_sub(REMEMBERED)..];
            let blob = (!newest.is_empty()).then(|| newest.concat());
            turn.save_state(BLOB, blob).await?;
        }
        Ok(())
    }
}
