//! Limits the memory that a program's requests take in Esker (WORK-80).
//!
//! A request is *charged* its size until it is answered, and then its answer is charged until that is written. Esker
//! reads no further line while the charges are at their limit.
//!
//! A program's thread may be unable to read while it writes. So nothing that waits for the program keeps a charge,
//! except for small answers. Large answers have no charge, and instead wait for room in the `WriteBuffer`.

use tokio::sync::watch;

/// Esker stops reading at this sum of charges. One more line can exceed it.
pub(super) const MAX_BACKLOG_BYTES: usize = 32 << 20;

/// The sum of a program's charges, in bytes.
#[derive(Default)]
pub(super) struct Backlog(watch::Sender<usize>);

impl Backlog {
    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.0.send_modify(|sum| *sum += bytes);
        Charge {
            sum: self.0.clone(),
            bytes,
        }
    }

    /// Waits until the charges are below their limit.
    pub(super) async fn room(&self) {
        let has_room = |sum: &usize| *sum < MAX_BACKLOG_BYTES;
        if !has_room(&self.0.borrow()) {
            drop(self.0.subscribe().wait_for(has_room).await);
        }
    }
}

/// Counts towards a backlog until it is dropped.
pub(super) struct Charge {
    sum: watch::Sender<usize>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.sum.send_modify(|sum| *sum -= self.bytes);
    }
}
