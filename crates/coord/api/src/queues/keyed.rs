//! Finding the job that has a key, with or without an enqueue (CJ-40, CJ-41).
//!
//! Both kinds of keys deduplicate jobs. Only one job of a queue holds a *unique key* at a time. An *idempotency key* is
//! remembered even after its job is done. An enqueue that finds its key taken, and stores no job, is a *repeat*.

use crate::{CheckedJob, Name, NewJob, Queue, Result};

/// The result of [`Queue::enqueue_or_find`].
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

impl Queue {
    /// Like [`enqueue`](Self::enqueue), and also says whether the enqueue was a repeat (CJ-40). Of several
    /// concurrent callers with one key, exactly one learns that its job is new.
    ///
    /// A job that [replaces](crate::Repeat::Replace) another is new, and one that
    /// [postpones](crate::Repeat::Postpone) another is a repeat.
    pub async fn enqueue_or_find(&self, job: impl Into<NewJob>) -> Result<Enqueued> {
        let mut jobs = CheckedJob::batch([job], self.options())?;
        let name = self.name.clone();

        if jobs[0].keys.unique_key.is_none() && jobs[0].extras.idempotency_key.is_none() {
            let ids = self.engine.enqueue(name, jobs).await?;
            return Ok(Enqueued::new(ids[0], false));
        }
        self.engine.enqueue_or_find(name, jobs.remove(0)).await
    }

    /// Returns the id of the job that holds a [unique key](NewJob::unique) (CJ-41). A job gives its key up
    /// when it is claimed or, with [`Repeat::SkipUntilDone`](crate::Repeat::SkipUntilDone), when it ends.
    pub async fn find_by_unique_key(&self, key: &str) -> Result<Option<i64>> {
        self.find_by_key(KeyKind::Unique, key).await
    }

    /// Returns the id of the job for which the queue remembers an
    /// [idempotency key](NewJob::idempotency_key) (CJ-41). That job may be done and deleted.
    pub async fn find_by_idempotency_key(&self, key: &str) -> Result<Option<i64>> {
        self.find_by_key(KeyKind::Idempotency, key).await
    }

    async fn find_by_key(&self, kind: KeyKind, key: &str) -> Result<Option<i64>> {
        Name::check_key(key)?;
        self.engine
            .find_by_key(self.name.clone(), kind, key.to_owned())
            .await
    }
}
