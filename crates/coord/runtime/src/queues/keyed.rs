//! Finds the job that has a key, with or without an enqueue (CJ-40, CJ-41).

use crate::{CheckedJob, Enqueued, KeyKind, Name, NewJob, Queue, Result};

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
