//! Older forms of the API. Each forwards to the form that replaces it (REL-01).
#![expect(deprecated, reason = "these items are built from each other")]

use esker_coord_api::{EnqueueOptions, Payload, Result};
use esker_db_sqlite::Savepoint;

use crate::Effects;

#[doc(hidden)]
#[deprecated(note = "renamed to `Savepoint`")]
pub type Transaction<'c> = Savepoint<'c>;

impl<'c> Effects<'_, 'c> {
    /// The savepoint of the write.
    #[deprecated(note = "renamed to `savepoint`")]
    pub fn transaction(&mut self) -> &mut Savepoint<'c> {
        self.savepoint()
    }

    /// Enqueues a job with options and returns its id.
    #[deprecated(note = "pass a `NewJob` to `enqueue`")]
    pub fn enqueue_with(
        &mut self,
        queue: &str,
        payload: impl Into<Payload>,
        options: EnqueueOptions,
    ) -> Result<i64> {
        self.enqueue(queue, (payload.into(), options))
    }
}
