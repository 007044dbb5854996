//! The handle of filters that are registered with the dispatcher.

use std::sync::Arc;

use crate::queue::Queue;

/// A registration, which ends when it is dropped. Events that were committed before may still arrive shortly
/// afterwards. A sink that must not get them has to ignore them, as after [`crate::Subscription::cancel`].
#[must_use = "dropping it ends the registration"]
pub struct Registration {
    /// The small number by which the dispatcher knows the registration. `None` once another one has replaced it.
    slot: Option<u32>,
    queue: Arc<Queue>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.queue.unregister(slot);
        }
    }
}

impl Registration {
    pub(crate) fn new(slot: u32, queue: Arc<Queue>) -> Self {
        Self {
            slot: Some(slot),
            queue,
        }
    }

    /// Gives up the slot, so that dropping this handle unregisters nothing. The replacing registration ends it
    /// instead.
    pub(crate) fn take_slot(&mut self) -> Option<u32> {
        self.slot.take()
    }
}
