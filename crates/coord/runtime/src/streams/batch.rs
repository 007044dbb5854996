//! The events that a consumer's handler gets in one call, and the save that ends its work (CS-12, CS-13).
//!
//! The save is a compare-and-set of the consumer's offset, because another replica or a seek may have moved it.

use std::fmt;

use crate::{Effects, LocalName, OffsetAdvance, Result, Stream, StreamEvent, Transaction};

/// The next events of a [consumer](crate::Worker::consumer), in order. The handler must save the batch.
pub struct EventBatch {
    pub(crate) stream: Stream,
    pub(crate) consumer: LocalName,
    /// The consumer's offset when the events were read.
    pub(crate) saved_offset: i64,
    pub(crate) version: i64,
    pub(crate) events: Vec<StreamEvent>,
    pub(crate) missed: u64,
    pub(crate) attempt: i64,
}

impl EventBatch {
    /// The events. There is at least one.
    pub fn events(&self) -> &[StreamEvent] {
        &self.events
    }

    /// The consumer's offset before this batch. At 0, the stream begins or was [rewound](Stream::rewind), so the
    /// handler should clear any data that it has derived from the stream.
    pub fn saved_offset(&self) -> i64 {
        self.saved_offset
    }

    /// The [version](crate::ConsumerOptions::version) of this worker's consumer.
    pub fn version(&self) -> i64 {
        self.version
    }

    /// Counts the handler's calls since the consumer has last moved, from 1.
    pub fn attempt(&self) -> i64 {
        self.attempt
    }

    /// Saves the batch in a transaction, so that the handler's writes there happen exactly once (CS-12).
    ///
    /// Fails with [`OffsetMoved`](crate::Error::OffsetMoved) if another replica or a seek has moved the consumer since
    /// the batch was read, and with [`VersionChanged`](crate::Error::VersionChanged) if another version has taken over.
    /// Roll the transaction back then, as `?` does.
    pub async fn save_in(&self, effects: &mut Effects<'_>) -> Result<()> {
        self.advance()?.apply(effects).await
    }

    /// Saves the batch after work outside of the database. That work may be repeated after a crash.
    pub async fn save(&self) -> Result<()> {
        advance_offset(&self.stream, &self.advance()?).await
    }

    fn advance(&self) -> Result<OffsetAdvance> {
        let (stream, consumer) = (self.stream.name(), self.consumer.as_str());
        let advance = OffsetAdvance::new(stream, consumer, self.saved_offset, self.last_offset())?;
        Ok(advance.of_version(Some(self.version)))
    }

    pub(crate) fn last_offset(&self) -> i64 {
        self.events.last().map_or(self.saved_offset, |event| event.offset)
    }
}

impl fmt::Debug for EventBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventBatch")
            .field("stream", &self.stream.name)
            .field("consumer", &self.consumer)
            .field("saved_offset", &self.saved_offset)
            .field("events", &self.events.len())
            .finish_non_exhaustive()
    }
}

/// Like [`Effects::advance_offset`], in a transaction of its own.
pub async fn advance_offset(stream: &Stream, advance: &OffsetAdvance) -> Result<()> {
    let mut transaction = Transaction::new(stream.engine.begin().await?);
    advance.apply(&mut transaction).await?;
    transaction.commit().await
}
