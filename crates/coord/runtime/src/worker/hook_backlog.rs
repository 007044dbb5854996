//! Bounds the failures that wait for error hooks (CJ-29, WORK-78).

use tokio::sync::watch;

/// No handler starts while the backlog has this size.
const MAX_BYTES: usize = 16 << 20;

/// What a failure costs besides its texts.
const ENTRY_BYTES: usize = 1024;

/// The bytes of the failures that error hooks have not finished.
#[derive(Clone, Default)]
pub struct HookBacklog(watch::Sender<usize>);

/// Counts towards a [`HookBacklog`] until it is dropped.
pub struct BacklogEntry {
    backlog: HookBacklog,
    bytes: usize,
}

impl HookBacklog {
    /// Adds a failure whose error and payload have this size.
    #[must_use]
    pub fn add(&self, text_bytes: usize) -> BacklogEntry {
        let bytes = ENTRY_BYTES + text_bytes;
        self.0.send_modify(|total| *total += bytes);
        BacklogEntry {
            backlog: self.clone(),
            bytes,
        }
    }

    /// Waits until a handler may start.
    pub async fn room(&self) {
        self.below(MAX_BYTES).await;
    }

    pub(super) async fn emptied(&self) {
        self.below(1).await;
    }

    async fn below(&self, limit: usize) {
        let mut total = self.0.subscribe();
        let _sender_lives = total.wait_for(|bytes| *bytes < limit).await.is_ok();
    }
}

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        self.backlog.0.send_modify(|total| *total -= self.bytes);
    }
}
