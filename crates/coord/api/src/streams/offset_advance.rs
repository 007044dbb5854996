//! The compare-and-set that moves a consumer's offset (CS-12).

use crate::{Effects, Error, LocalName, Name, Result};

/// The checked arguments of `advance_offset`.
pub struct OffsetAdvance {
    /// The stream.
    pub stream: Name,
    /// The consumer.
    pub consumer: LocalName,
    /// The offset that the consumer must have before the move. Errors report it as the expected one.
    from: i64,
    to: i64,
    /// The version that the consumer must have. `None` accepts any.
    version: Option<i64>,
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
            to,
            version: None,
        })
    }

    /// Also demands a version of the consumer (CS-28).
    #[must_use]
    pub fn of_version(self, version: Option<i64>) -> Self {
        Self { version, ..self }
    }

    /// Moves the consumer in a transaction.
    pub async fn apply(&self, effects: &mut Effects<'_>) -> Result<()> {
        let Self { stream, consumer, .. } = self;

        // Reading the offset also locks the consumer until the transaction ends.
        let engine = effects.engine();
        self.expect(
            self.from,
            engine.get_offset(stream.clone(), consumer.clone()).await?,
        )?;

        if let Some(expected) = self.version
            && let Some(found) = engine.consumer_version(stream.clone(), consumer.clone()).await?
            && found != expected
        {
            return Err(Error::VersionChanged {
                stream: stream.to_string(),
                consumer: consumer.to_string(),
                expected,
                found,
            });
        }

        // A plain `save_offset` does not wait for that lock, so the save checks the old offset again.
        let saved = engine
            .save_offset(stream.clone(), consumer.clone(), self.to, self.from..=self.from)
            .await?;
        self.expect(self.to, saved.check(stream, self.to)?)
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

impl Effects<'_> {
    /// Moves a consumer from the offset `from` to `to`, and fails with [`OffsetMoved`](Error::OffsetMoved) unless
    /// it is at `from` (CS-12). Of two transactions that have handled the same events, only one can therefore
    /// commit, and none undoes a seek.
    pub async fn advance_offset(&mut self, stream: &str, consumer: &str, from: i64, to: i64) -> Result<()> {
        OffsetAdvance::new(stream, consumer, from, to)?.apply(self).await
    }
}
