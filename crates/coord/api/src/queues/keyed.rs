//! The keys that name one job of a queue (CJ-40, CJ-41).
//!
//! An enqueue that finds its unique key or idempotency key taken, and stores no job, is a *repeat*.

/// The result of `Queue::enqueue_or_find`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Enqueued {
    /// The id of the new job, or of the earlier one that has the key.
    pub id: i64,
    /// True if no job was stored, because an earlier one has the unique key or the idempotency key.
    pub is_repeat: bool,
}

impl Enqueued {
    /// For engines.
    #[doc(hidden)]
    pub fn new(id: i64, is_repeat: bool) -> Self {
        Self { id, is_repeat }
    }
}

/// The kinds of keys that name one job of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// A unique key (CJ-12).
    Unique,
    /// An idempotency key (CJ-32).
    Idempotency,
}
