//! The events that a consumer's handler gets in one call, and the save that ends its work (CS-12, CS-13).
//!
//! A *consumer* is a named reader of a stream. Its stored *offset* is the position of the last event that it has
//! handled. To *save* a batch is to move that offset past the batch, with a compare-and-set. Several workers, its
//! *replicas*, may have the same consumer, and an operator may move it with a *seek*.

use std::fmt;

use crate::{Effects, Error, LocalName, Name, Result, Stream, StreamEvent, Transaction};

/// The next events of a [consumer](crate::Worker::consumer), in order. The handler must save the batch.
pub struct EventBatch {
    pub(crate) stream: Stream,
    pub(crate) consumer: LocalName,
    /// The consumer's offset when the events were read.
    pub(crate) saved_offset: i64,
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

    /// The number of events right before this batch that were trimmed before the consumer had saved them (CS-10).
    pub fn missed(&self) -> u64 {
        self.missed
    }

    /// Counts the handler's calls since the consumer has last moved, from 1.
    pub fn attempt(&self) -> i64 {
        self.attempt
    }

    /// Saves the batch in a transaction, so that the handler's writes there happen exactly once (CS-12).
    ///
    /// Fails with [`OffsetMoved`](Error::OffsetMoved) if another replica or a seek has moved the consumer since
    /// the batch was read. Roll the transaction back then, as `?` does.
    pub async fn save_in(&self, effects: &mut Effects<'_>) -> Result<()> {
        let stream = self.stream.name();
        let consumer = self.consumer.as_str();
        effects
            .advance_offset(stream, consumer, self.saved_offset, self.last_offset())
            .await
    }

    /// Saves the batch after work outside of the database. That work may be repeated after a crash.
    pub async fn save(&self) -> Result<()> {
        advance_offset(
            &self.stream,
            self.consumer.as_str(),
            self.saved_offset,
            self.last_offset(),
        )
        .await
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

impl Effects<'_> {
    /// Moves a consumer from the offset `from` to `to`, and fails with [`OffsetMoved`](Error::OffsetMoved) unless
    /// it is at `from` (CS-12). Of two transactions that have handled the same events, only one can therefore
    /// commit, and none undoes a [seek](Stream::seek).
    pub async fn advance_offset(&mut self, stream: &str, consumer: &str, from: i64, to: i64) -> Result<()> {
        let advance = OffsetAdvance::new(stream, consumer, from, to)?;
        let OffsetAdvance { stream, consumer, .. } = &advance;

        // Reading the offset also locks the consumer until the transaction ends.
        let engine = self.engine();
        advance.expect(from, engine.get_offset(stream.clone(), consumer.clone()).await?)?;

        // A plain `save_offset` does not wait for that lock, so the save checks the old offset again.
        let saved = engine
            .save_offset(stream.clone(), consumer.clone(), to, from..=from)
            .await?;
        // `check` returns the consumer's offset after the save, and fails if `to` is beyond the end of the stream.
        advance.expect(to, saved.check(stream, to)?)
    }
}

/// Like [`Effects::advance_offset`], in a transaction of its own.
pub async fn advance_offset(stream: &Stream, consumer: &str, from: i64, to: i64) -> Result<()> {
    let mut transaction = Transaction::new(stream.engine.begin().await?);
    transaction
        .advance_offset(stream.name(), consumer, from, to)
        .await?;
    transaction.commit().await
}

/// The checked arguments of `advance_offset`.
pub struct OffsetAdvance {
    /// The stream.
    pub stream: Name,
    /// The consumer.
    pub consumer: LocalName,
    /// The offset that the consumer must have before the move. Errors report it as the expected one.
    from: i64,
}

impl OffsetAdvance {
    /// Refuses invalid names, and a move that does not go forward.
    pub fn new(stream: &str, consumer: &str, from: i64, to: i64) -> Result<Self> {
        if to <= from {
            let reason = format!("it must be above the old offset {from}, not {to}");
            return Err(Error::option("the new offset", reason));
        }

        Ok(Self {
            stream: Name::new(stream)?,
            consumer: LocalName::new(consumer)?,
            from,
        })
    }

    /// Fails with `OffsetMoved` unless `found` is `expected`. That is the old offset before the save, and the new one
    /// after it.
    pub fn expect(&self, expected: i64, found: i64) -> Result<()> {
        if found == expected {
            return Ok(());
        }
        Err(Error::OffsetMoved {
            stream: self.stream.to_string(),
            consumer: self.consumer.to_string(),
            expected: self.from,
            found,
        })
    }
}
