//! Counts the bytes that wait in memory, so that their producer can pause at a limit.

use tokio::sync::watch;

/// The sum of the entries that exist. One more entry can take it beyond `MAX_BYTES`.
#[derive(Clone, Default)]
pub struct ByteBacklog<const MAX_BYTES: usize>(watch::Sender<usize>);

/// Counts towards a [`ByteBacklog`] until it is dropped.
pub struct BacklogEntry {
    total: watch::Sender<usize>,
    bytes: usize,
}

impl<const MAX_BYTES: usize> ByteBacklog<MAX_BYTES> {
    /// Adds an entry of this size, without waiting for room.
    #[must_use]
    pub fn add(&self, bytes: usize) -> BacklogEntry {
        self.0.send_modify(|total| *total += bytes);
        BacklogEntry {
            total: self.0.clone(),
            bytes,
        }
    }

    /// Waits until the backlog is below its limit.
    pub async fn room(&self) {
        self.below(MAX_BYTES).await;
    }

    pub(super) async fn below(&self, limit: usize) {
        let is_below = |total: &usize| *total < limit;
        if !is_below(&self.0.borrow()) {
            drop(self.0.subscribe().wait_for(is_below).await);
        }
    }
}

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        self.total.send_modify(|total| *total -= self.bytes);
    }
}
