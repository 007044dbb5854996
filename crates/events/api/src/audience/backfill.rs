//! Assigns audiences to the events that a store had before it began to assign them.
//!
//! The scan follows the change log, and saves its offset in the store, so that it can continue after a restart.

use super::PendingMoves;
use crate::{Change, Error, EventStore, LogPosition, LogTail, PageLimits, Tailed};

/// The name under which a store keeps the offset that [`assign_stored`] has reached.
const PROGRESS_KEY: &str = "audiences";
/// The offset that stands for a finished [`assign_stored`].
const DONE: i64 = i64::MAX;

/// Makes a store assign audiences, and assigns them to the events that it already has.
///
/// It continues where an earlier call has stopped. Once the work is done, a call only reads the saved
/// progress. Returns `false` for a store that does not support audiences.
pub async fn assign_stored(store: &dyn EventStore) -> Result<bool, Error> {
    let Some(audiences) = store.audiences() else {
        return Ok(false);
    };

    let log = store.log();
    let state = log.state_of(PROGRESS_KEY.into()).await?;
    let mut done = state
        .and_then(|state| state.try_into().ok())
        .map_or(0, i64::from_be_bytes);
    if done == DONE && audiences.are_assigned().await? {
        return Ok(true);
    }

    // This call moves nothing, but makes the store assign audiences to new events. So the scan can stop at the present
    // end of the log.
    audiences.assign(PendingMoves::default()).await?;
    let end = log.end().await?;
    // An offset beyond the log's end is not valid for this log, so the scan starts again.
    done = if done > end.offset() { 0 } else { done };

    // Only accepted events matter, so the log may have forgotten old removals.
    let limits = PageLimits {
        events: 2_000,
        bytes: 4 << 20,
        ..PageLimits::default()
    };
    let start = LogPosition::new(end.epoch(), done).without_removals(end);
    let mut tail = LogTail::new(store, Some(start))
        .ignoring_removals()
        .with_limits(limits);

    let mut logged_tenth = None;
    // Progress is saved only after a move, so an earlier call that saved any has moved events.
    let mut has_moved = done > 0;
    while done < end.offset() {
        let Tailed::Changes(changes) = tail.read().await? else {
            return Err(Error::Engine("the store has lost commits meanwhile".into()));
        };
        let events = changes.iter().filter_map(|change| match change {
            Change::Accepted(accepted) => Some(&*accepted.event),
            Change::Removed(_) => None,
        });
        let lacking = PendingMoves::among(audiences, &events.collect::<Vec<_>>()).await?;
        done = tail.position().map_or(done, |position| position.offset());

        if !lacking.is_empty() {
            audiences.assign(lacking).await?;
            has_moved = true;
            log.save_state(PROGRESS_KEY.into(), Some(done.to_be_bytes().into()))
                .await?;
        }

        // Log the progress once for each tenth of the log.
        let tenth = done.saturating_mul(10) / end.offset();
        if tenth < 10 && logged_tenth.replace(tenth) != Some(tenth) {
            tracing::info!(percent = tenth * 10, "indexing the events of rooms");
        }
    }

    if has_moved {
        audiences.tidy().await?;
    }
    log.save_state(PROGRESS_KEY.into(), Some(DONE.to_be_bytes().into()))
        .await?;
    Ok(true)
}
