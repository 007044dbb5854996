//! `Debug` for the store's types. It shows names and ids, but no payloads.

use std::fmt::{Debug, Formatter, Result};

use crate::{Attempt, EventReceiver, JobHandle, Lock, Outbox, Queue, Schedule, Store, Stream, Tasks};

impl Debug for Store {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Store").field("engine", &self.kind()).finish()
    }
}

impl Debug for Stream {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Stream")
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

impl Debug for EventReceiver {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("EventReceiver")
            .field("offset", &self.offset())
            .finish_non_exhaustive()
    }
}

impl Debug for Queue {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Queue")
            .field("name", &self.name())
            .field("options", &self.options())
            .finish_non_exhaustive()
    }
}

impl<T> Debug for Tasks<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_tuple("Tasks").field(&self.queue).finish()
    }
}

impl Debug for JobHandle {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("JobHandle")
            .field("queue", &self.job().queue)
            .field("id", &self.job().id)
            .finish_non_exhaustive()
    }
}

impl Debug for Attempt {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Attempt")
            .field("queue", &self.queue)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl Debug for Outbox {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Outbox")
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

impl Debug for Lock {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Lock")
            .field("name", &self.name())
            .field("fence", &self.fence())
            .finish_non_exhaustive()
    }
}

impl Debug for Schedule {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Schedule")
            .field("name", &self.name())
            .field("next_at", &self.next_at())
            .finish_non_exhaustive()
    }
}
