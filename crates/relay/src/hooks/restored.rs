//! Keeps hooks from getting an event twice when it returns from the quarantine (RELAY-52).
//!
//! The change log shows restored events as new, so the follower must skip them.
//!
//! Events return in numbered slices. Before a slice is restored, it is announced in a blob, which has the offset of the
//! log's end at that time, and the prefixes of the events' ids. A slice's events therefore lie between its own offset
//! and that of the next slice. The follower loads a slice once it has reached the slice's offset, and deletes the slice
//! once it has reached the next one's.

use std::{collections::HashSet, ops::Range};

use esker_events::{Turn, TurnError};
use esker_nostr::EventId;

use super::follower;
use crate::{
    node::{Node, Transfer},
    services::ServiceError,
};

/// The blob with the announcements that were carried over from another store, when that store was copied into this one.
///
/// Offsets differ between stores, so all slices are joined into this one blob. Its offset marks where the announced
/// events end, whereas a slice's offset marks where they begin. This name is also the prefix of the slices' names.
pub(super) const CARRIED: &str = "relay.restored";

/// The blob with the range of the numbers of the slices that exist.
const SLICES: &str = "relay.restored.slices";

/// The first eight bytes of an event's id.
type Prefix = [u8; 8];

fn prefix(id: EventId) -> Prefix {
    id.0.as_chunks().0[0]
}

/// The name of a slice's blob.
fn name(slice: u64) -> String {
    format!("{CARRIED}.{slice}")
}

/// Decodes a blob that `join` has encoded. Returns `None` if the blob is missing or too short.
fn split(blob: Option<&Vec<u8>>) -> Option<(i64, &[Prefix])> {
    let (offset, prefixes) = blob?.as_chunks().0.split_first()?;
    Some((i64::from_be_bytes(*offset), prefixes))
}

/// Encodes a blob: the offset in eight big-endian bytes, and then the prefixes.
fn join(offset: i64, prefixes: impl Iterator<Item = Prefix>) -> Vec<u8> {
    offset
        .to_be_bytes()
        .into_iter()
        .chain(prefixes.flatten())
        .collect()
}

/// The numbers of the slices whose blobs exist.
async fn slices(node: &Node) -> Result<Range<u64>, esker_events_api::Error> {
    Ok(node.blob(SLICES).await?.unwrap_or_default())
}

/// Saves the range of slices, or deletes its blob if the range is empty.
async fn save_slices(turn: &mut Turn<'_>, slices: &Range<u64>) -> Result<(), TurnError> {
    let blob = serde_json::to_vec(slices).ok().filter(|_| !slices.is_empty());
    turn.save_state(SLICES, blob).await
}

/// Marks where the restored events end, with an empty slice. It must follow the last slice.
pub(super) async fn announce_end(node: &Node) -> Result<(), ServiceError> {
    announce(node, &[]).await
}

/// Announces a slice before its events are restored. Does nothing in a store that never had a hook.
pub(super) async fn announce(node: &Node, ids: &[EventId]) -> Result<(), ServiceError> {
    let log = node.store.log();
    // This blob has the hooks' positions in the log, so it is missing if there never was a hook.
    if log.state_of(follower::POSITIONS_BLOB.to_owned()).await?.is_none() {
        return Ok(());
    }

    let mut turn = node.begin_short().await?;
    let slices = slices(node).await?;
    if ids.is_empty() && slices.is_empty() {
        return Ok(());
    }

    let blob = join(log.end().await?.offset(), ids.iter().copied().map(prefix));
    turn.save_state(&name(slices.end), Some(blob)).await?;
    save_slices(&mut turn, &(slices.start..slices.end + 1)).await?;
    Ok(turn.commit().await?)
}

/// Saves all remaining announcements of the source store as the target's `CARRIED` blob. It runs after the events were
/// copied, so none of them lies beyond the end of the target's log.
pub(super) async fn copy(transfer: &Transfer) -> Result<(), ServiceError> {
    let mut prefixes = Vec::new();
    for name in slices(&transfer.source)
        .await?
        .map(name)
        .chain([CARRIED.to_owned()])
    {
        let blob = transfer.source.store.log().state_of(name).await?;
        prefixes.extend(split(blob.as_ref()).unwrap_or_default().1);
    }

    let log = transfer.target.store.log();
    let end = log.end().await?.offset();
    let blob = (!prefixes.is_empty()).then(|| join(end, prefixes.into_iter()));
    Ok(log.save_state(CARRIED.to_owned(), blob).await?)
}

/// The id prefixes of the announced events, which the follower must skip.
#[derive(Default)]
pub(super) struct Restored(HashSet<Prefix>);

impl Restored {
    /// Loads the announcements that the follower needs in order to advance to `offset` in this turn. Deletes those that
    /// it will not need afterwards.
    ///
    /// For example, with slices at the offsets 10, 20 and 30, an `offset` of 25 loads two slices and deletes the first.
    pub(super) async fn read(node: &Node, turn: &mut Turn<'_>, offset: i64) -> Result<Self, TurnError> {
        let mut restored = Self::default();
        if let Some((last, prefixes)) = split(turn.state(CARRIED).await?.as_ref()) {
            restored.0.extend(prefixes);
            if offset >= last {
                turn.save_state(CARRIED, None).await?;
            }
        }

        let slices = slices(node).await?;
        // The first slice that must be kept.
        let mut first = slices.start;
        for slice in slices.clone() {
            let blob = turn.state(&name(slice)).await?;
            let (from, prefixes) = split(blob.as_ref()).unwrap_or_default();
            if from > offset {
                break;
            }
            restored.0.extend(prefixes);
            // The follower has passed the events of all earlier slices. This slice may have events beyond `offset`, so
            // it is kept, unless it is the empty end marker.
            first = slice + u64::from(prefixes.is_empty());
        }

        if first > slices.start {
            for slice in slices.start..first {
                turn.save_state(&name(slice), None).await?;
            }
            save_slices(turn, &(first..slices.end)).await?;
        }
        Ok(restored)
    }

    pub(super) fn has(&self, id: EventId) -> bool {
        self.0.contains(&prefix(id))
    }
}
