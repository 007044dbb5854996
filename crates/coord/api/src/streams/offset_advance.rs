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

impl Effects<'_> {
    /// Moves a consumer from the offset `from` to `to`, and fails with [`OffsetMoved`](Error::OffsetMoved) unless
    /// it is at `from` (CS-12). Of two transactions that have handled the same events, only one can therefore
    /// commit, and none undoes a seek.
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
