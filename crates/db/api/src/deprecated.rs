//! Older forms of the API (REL-01).
//!
//! Each forwards to the form that replaces it. A `Channel` names a topic whose listeners can be woken, and `RESERVED`
//! is the prefix of Esker's own names.

use std::{
    fmt::Display,
    sync::{Arc, atomic::Ordering},
};

use crate::{Channel, Clock, Counter, RESERVED, WakeHub};

impl Clock {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `advance_on_reads`")]
    pub fn tick(&self) {
        self.advance_on_reads();
    }
}

impl Counter {
    #[doc(hidden)]
    #[deprecated(note = "use `get`")]
    pub fn load(&self, _: Ordering) -> u64 {
        self.get()
    }
}

impl WakeHub {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_listeners_on`")]
    pub fn is_heard(&self, channel: &Channel) -> bool {
        self.has_listeners_on(channel)
    }
}

// Coordination names its channels in a crate above this one, so these repeat the names. A test compares the two.
impl Channel {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `new`")]
    pub fn of_text(text: impl Into<Arc<str>>) -> Self {
        Self::new(text)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `channels::notify`")]
    pub fn notify(name: &impl Display) -> Self {
        Self::new(name.to_string())
    }

    #[doc(hidden)]
    #[deprecated(note = "use `channels::stream`")]
    pub fn stream(name: &impl Display) -> Self {
        Self::new(format!("{RESERVED}stream:{name}"))
    }

    #[doc(hidden)]
    #[deprecated(note = "use `channels::queue`")]
    pub fn queue(name: &impl Display) -> Self {
        Self::new(format!("{RESERVED}queue:{name}"))
    }

    #[doc(hidden)]
    #[deprecated(note = "use `channels::schedules`")]
    pub fn schedules() -> Self {
        Self::new(format!("{RESERVED}schedules"))
    }

    #[doc(hidden)]
    #[deprecated(note = "use `channels::released`")]
    #[expect(deprecated, reason = "it is built from another older form")]
    pub fn released(lock: &impl Display) -> Option<Self> {
        // Only the release of the scheduler's lock wakes a channel, so that another process takes over the schedules.
        (lock.to_string() == format!("{RESERVED}scheduler")).then(Self::schedules)
    }
}
