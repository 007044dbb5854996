//! Tells the caller and the log how a synchronisation is doing.

use std::{
    io,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use crate::{Phase, Progress, Status};

/// The time between two lines in the log about a mirror that is not up to date.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_mins(1);

type ProgressCallback<'a> = Box<dyn FnMut(Progress<'_>) -> io::Result<()> + Send + 'a>;

#[derive(Default)]
pub(crate) struct Reporter<'a> {
    /// The mutex is never locked. It only makes the callback `Sync`, so that a reference can be held across an await.
    pub(crate) on_progress: Option<Mutex<ProgressCallback<'a>>>,
    /// The channel that gets each new status. Without one, the status is not logged either.
    pub(crate) watchers: Option<watch::Sender<Status>>,
    /// The last status in the log, and its time.
    reported: Option<(String, Instant)>,
    /// True if the status in `reported` was "up to date".
    was_up_to_date: bool,
}

impl Reporter<'_> {
    pub(crate) fn tell(&mut self, progress: Progress<'_>) -> io::Result<()> {
        match &mut self.on_progress {
            Some(callback) => callback.get_mut().unwrap_or_else(PoisonError::into_inner)(progress),
            None => Ok(()),
        }
    }

    /// Sends a status to the watchers unless it `is_outdated`, which runs under the channel's lock.
    pub(crate) fn publish(&mut self, status: &Status, is_outdated: impl FnOnce() -> bool) {
        let Some(watchers) = &self.watchers else { return };
        watchers.send_if_modified(|published| {
            let is_news = published != status && !is_outdated();
            if is_news {
                published.clone_from(status);
            }
            is_news
        });
        self.log(status);
    }

    /// Logs a mirror's status when it catches up, and at most once a minute while it stays behind.
    fn log(&mut self, status: &Status) {
        let has_problem =
            status.phase != Phase::CaughtUp || status.is_incomplete() || status.waiting_reason.is_some();
        // True if the last line is old enough. A mirror that has logged nothing yet stays quiet until it has caught up.
        let may_log_again = self
            .reported
            .as_ref()
            .map_or(status.phase == Phase::CaughtUp, |(_, at)| {
                at.elapsed() >= REPORT_INTERVAL
            });
        let became_up_to_date = status.is_up_to_date() && !self.was_up_to_date;

        // A problem is logged once the interval has passed. It is logged at once if the mirror was up to date and is
        // still caught up, for example when an upload has to wait.
        if became_up_to_date
            || has_problem && (may_log_again || self.was_up_to_date && status.phase == Phase::CaughtUp)
        {
            let line = status.to_string();
            if became_up_to_date {
                tracing::info!(status = line, "a mirror is up to date");
            } else if self.reported.as_ref().is_none_or(|(last, _)| *last != line) {
                tracing::warn!(status = line, "a mirror is behind");
            }
            self.reported = Some((line, Instant::now()));
            self.was_up_to_date = became_up_to_date;
        }
    }
}
