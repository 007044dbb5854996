//! Reads and changes the settings of queues, and pauses schedules (CQ-11, CD-04).

use crate::{
    Controls, Name, Queue, QueueSettings, Result, ScheduleQuery, SettingsChange, SettingsEdit, Store,
    all_schedules,
};

impl Queue {
    /// Changes the queue's settings for all processes, and returns them (CQ-11). They bind every claim that starts
    /// after this returns. An app can call it at each start: a pause stays, unless the change names it.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use esker_coord_runtime::{Queue, Result, SettingsChange};
    /// # async fn run(mails: Queue) -> Result<()> {
    /// mails.configure(SettingsChange::new().concurrency(20).rate_per(100, Duration::from_mins(1))).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn configure(&self, change: SettingsChange) -> Result<QueueSettings> {
        change.check()?;
        self.engine
            .edit_settings(self.name.clone(), SettingsEdit::Configure(change))
            .await
    }

    /// Stops giving out jobs, on all hosts. Enqueues and claimed jobs go on.
    pub async fn pause(&self) -> Result<()> {
        self.configure(SettingsChange::new().paused(true)).await.map(drop)
    }

    /// Ends a [pause](Self::pause).
    pub async fn resume(&self) -> Result<()> {
        self.configure(SettingsChange::new().paused(false))
            .await
            .map(drop)
    }

    /// Returns the queue's settings.
    pub async fn settings(&self) -> Result<QueueSettings> {
        Ok(self.engine.controls().await?.of_queue(self.name()))
    }
}

impl Store {
    /// Stops a schedule from firing, and returns whether it exists (CD-04). It stays paused when it is added again.
    pub async fn pause_schedule(&self, name: &str) -> Result<bool> {
        self.engine.pause_schedule(Name::new(name)?, true).await
    }

    /// Lets a paused schedule fire again from its next due time on, and returns whether it exists. Missed due times get
    /// no job.
    pub async fn resume_schedule(&self, name: &str) -> Result<bool> {
        self.engine.pause_schedule(Name::new(name)?, false).await
    }

    /// Returns the settings of all queues, and the paused schedules.
    pub async fn controls(&self) -> Result<Controls> {
        let mut controls = self.engine.controls().await?;
        let paused = all_schedules(self, ScheduleQuery::default().paused(true)).await?;
        controls.paused_schedules = paused.into_iter().map(|schedule| schedule.name).collect();
        Ok(controls)
    }
}
