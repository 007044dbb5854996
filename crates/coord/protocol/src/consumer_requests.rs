//! The requests that move and pause a consumer.

use esker_coord_runtime::{LocalName, Name, OffsetAdvance, Store, advance_offset, engine};
use serde::Deserialize;

/// The request that marks a batch as handled, outside of the app's transactions. It moves the consumer to
/// `new_offset`, and fails unless the consumer is at `old_offset`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AdvanceOffset {
    stream: String,
    consumer: String,
    /// `None` stands for any offset below the new one.
    old_offset: Option<i64>,
    new_offset: i64,
    /// `None` stands for any version.
    version: Option<i64>,
}

impl AdvanceOffset {
    pub(super) async fn save(&self, store: &Store) -> esker_coord_runtime::Result<()> {
        let stream = store.stream(&self.stream)?;
        let old_offset = match self.old_offset {
            Some(offset) => offset,
            None => stream.get_offset(&self.consumer).await?,
        };
        let advance = OffsetAdvance::new(&self.stream, &self.consumer, old_offset, self.new_offset)?;
        advance_offset(&stream, &advance.of_version(self.version)).await
    }
}

/// The request that moves a consumer to any offset.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Seek {
    stream: String,
    consumer: String,
    offset: i64,
    /// Allows a consumer without a saved offset.
    #[serde(default)]
    new: bool,
}

impl Seek {
    /// Moves the consumer, and returns its previous offset. An unknown consumer needs `new`, because a consumer that
    /// was added by a typo would never read, and so would keep the stream from being trimmed.
    pub(super) async fn apply(&self, store: &Store) -> anyhow::Result<i64> {
        let stored = engine(store).consumer(Name::new(&self.stream)?, LocalName::new(&self.consumer)?);
        anyhow::ensure!(
            self.new || stored.await?.is_some(),
            "the stream {:?} has no consumer {:?}; to add one, set the option `new`",
            self.stream,
            self.consumer
        );

        let stream = store.stream(&self.stream)?;
        Ok(stream.seek(&self.consumer, self.offset).await?)
    }
}

/// The request that pauses or resumes a consumer.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PauseConsumer {
    stream: String,
    consumer: String,
    paused: bool,
}

impl PauseConsumer {
    pub(super) async fn apply(&self, store: &Store) -> anyhow::Result<()> {
        let stream = store.stream(&self.stream)?;
        let exists = if self.paused {
            stream.pause_consumer(&self.consumer).await?
        } else {
            stream.resume_consumer(&self.consumer).await?
        };
        anyhow::ensure!(
            exists,
            "the stream {:?} has no consumer {:?}",
            self.stream,
            self.consumer
        );
        Ok(())
    }
}
