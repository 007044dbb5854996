//! Bounds the failures that wait for error hooks (CJ-29, WORK-78).

use super::byte_backlog::{BacklogEntry, ByteBacklog};

/// No handler starts while the backlog has this size.
const MAX_BYTES: usize = 16 << 20;

/// What a failure costs besides its texts.
const ENTRY_BYTES: usize = 1024;

/// The bytes of the failures that error hooks have not finished.
#[derive(Clone, Default)]
pub struct HookBacklog(ByteBacklog<MAX_BYTES>);

impl HookBacklog {
    /// Adds a failure whose error and payload have this size.
    #[must_use]
    pub fn add(&self, text_bytes: usize) -> BacklogEntry {
        self.0.add(ENTRY_BYTES + text_bytes)
    }

    /// Waits until a handler may start.
    pub async fn room(&self) {
        self.0.room().await;
    }

    pub(super) async fn emptied(&self) {
        self.0.below(1).await;
    }
}
