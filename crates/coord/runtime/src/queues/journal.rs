//! Follows a job through its queue's journal, and reports its progress (CJ-15).

use serde::Serialize;

use crate::{Error, JobChange, JobHandle, Name, Queue, Result, Stream, to_exact_json};

impl Queue {
    /// Turns the queue's journal on or off for jobs that are enqueued from now on (CJ-15).
    ///
    /// Every change to a journaled job is appended to a stream in the same commit. The stream grows until you
    /// [trim](Stream::trim_to) it, or give it a [retention](crate::SettingsChange::keep_journal). Call
    /// this at application startup; if the setting is unchanged, it costs one read.
    pub async fn keep_journal(&self, keep: bool) -> Result<()> {
        self.engine.keep_journal(self.name.clone(), keep).await
    }

    /// Returns the journal stream. Its event payloads decode to [`JobChange`].
    ///
    /// ```
    /// # use esker_coord_runtime::{JobChange, Queue, Result};
    /// # async fn follow(queue: Queue) -> Result<()> {
    /// let mut changes = queue.journal().subscribe("dashboard").await?;
    /// while let Some(event) = changes.recv().await {
    ///     let change: JobChange = event?.payload_as()?;
    ///     println!("job {} is {:?}", change.job, change.state);
    ///     changes.save_offset().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn journal(&self) -> Stream {
        Stream::new(self.engine.clone(), Name::journal(&self.name))
    }

    /// Returns a job's changes, oldest first. The result is empty if the journal was off when the job was enqueued,
    /// or if the changes were trimmed.
    pub async fn history(&self, job: i64) -> Result<Vec<JobChange>> {
        let mut changes = Vec::new();
        let mut after = 0;
        loop {
            let page = self.engine.job_changes(self.name.clone(), job, after).await?;
            let Some(last) = page.last() else {
                return Ok(changes);
            };

            after = last.offset;
            for event in &page {
                changes.push(event.payload_as()?);
            }
        }
    }
}

impl JobHandle {
    /// Appends a value, such as progress or the job's result, to the queue's journal. Returns `false` if the claim
    /// is no longer valid. Even without a journal, the value is kept as the job's progress, and its parent job gets it.
    pub async fn report<T: Serialize + ?Sized>(&self, value: &T) -> Result<bool> {
        let value = to_exact_json(value)
            .map_err(|error| Error::Codec(error.into()))?
            .to_string();
        self.engine.report(self.queue(), self.claim.clone(), value).await
    }
}
