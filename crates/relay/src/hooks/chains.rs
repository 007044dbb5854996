//! Counts the answers in a row, so that hooks cannot answer each other forever (RELAY-111).
//!
//! A *hook* turns each matching event into a job that runs a program. The events that the program prints are its
//! *answers*, and may match hooks in turn. An event that no program has printed has *depth* 0, and an answer is one
//! deeper than the event that it answers.
//!
//! The *follower* is the task that reads newly stored events and enqueues their jobs. Until it reaches an answer,
//! the depth is kept in a blob of the event store. From then on, the jobs carry the depth as their negated
//! priority. The blob is read and saved within one `Turn`, an exclusive write transaction.

use esker_coord_runtime::{Attempt, NewJob};
use esker_events::{Turn, TurnError};
use esker_nostr::EventId;

/// The name of the blob, which is a series of entries, the oldest first.
pub(super) const BLOB: &str = "relay.hooks.depths";

/// The most answers that are remembered. Without a limit, an answer that is removed before the follower reads it would stay forever.
const REMEMBERED: usize = 10_000;

/// The first eight bytes of an answer's id, and then its depth as a big-endian `u32`.
type Entry = [u8; 12];

/// Returns the depth of the event for which a job runs.
pub(super) fn depth_of(job: &Attempt) -> u32 {
    u32::try_from(job.priority.saturating_neg()).unwrap_or(0)
}

/// The depths of the answers that wait for the follower.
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

    /// Records the depth of a new answer.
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
