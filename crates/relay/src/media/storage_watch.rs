//! Watches the storage of uploaded files from each node, to begin and to end its [`StorageFailure`]s (RELAY-173, 187).

use std::{io, time::Duration};

use tokio::time::{Instant, sleep};

use super::{FAILURE_SHOWN, Media, StorageAction, StorageFailure, catalog, maintenance::POLL_INTERVAL};
use crate::{node::Node, services::ServiceError};

/// The time between two checks of the usage, and between two log entries about a storage that fails.
const MONITOR_INTERVAL: Duration = Duration::from_secs(30);

impl Media {
    /// Keeps the health report up to date, so that it names wrong keys, rights or folders before a client meets them.
    pub(super) async fn watch_storage(&self, node: &Node) -> Result<(), ServiceError> {
        let mut last_probe_worked = false;
        loop {
            let usage = catalog::usage(node).await?;
            self.usage.lock().clone_from(&usage);

            // Probe the storage until it accepts a write. Then read one recent upload as a sample.
            last_probe_worked = last_probe_worked || self.probe(false).await;
            if let Some(hash) = usage.latest.first().filter(|_| last_probe_worked)
                && let Err(error) = self.try_reading(node, hash).await
            {
                self.failed_to_read(hash, &io::Error::other(error));
            }

            // Until the next full check, retry only what has failed.
            let due = Instant::now() + MONITOR_INTERVAL;
            while Instant::now() < due {
                sleep(POLL_INTERVAL).await;
                if !last_probe_worked || self.has_outage() {
                    last_probe_worked = self.probe(last_probe_worked).await;
                }
                self.retry_unreadable(node).await;
            }
        }
    }

    pub(super) fn has_outage(&self) -> bool {
        self.failure
            .lock()
            .as_ref()
            .is_some_and(StorageFailure::is_outage)
    }

    /// Tries to write to the storage, notes or ends a failure, and returns whether it worked.
    pub(super) async fn probe(&self, worked_before: bool) -> bool {
        let Err(error) = self.storage.probe().await else {
            let mut latest = self.failure.lock();
            if let Some(failure) = latest.as_mut() {
                // If an upload has failed between two successful probes, the storage may be refusing only files with
                // content.
                failure.needs_upload |= worked_before && failure.action == StorageAction::Write;
            }
            latest.take_if(|failure| failure.is_outage());
            return true;
        };

        // Noting a failure also logs it, so a recent one is not noted again.
        let failed_at = self.failure.lock().as_ref().map(|failure| failure.at);
        if failed_at.is_none_or(|at| at.elapsed() >= MONITOR_INTERVAL) {
            self.failed(StorageAction::Write, &error);
        }
        false
    }

    /// Ends a failure to read once each file that has failed is readable or deleted (RELAY-173).
    async fn retry_unreadable(&self, node: &Node) {
        let failed_at = self.failure.lock().as_ref().map(|failure| failure.at);
        if failed_at.is_none_or(|at| at.elapsed() >= FAILURE_SHOWN) {
            return;
        }

        let hashes = self.unreadable.lock().clone();
        for hash in hashes {
            if self.try_reading(node, &hash).await.is_err() {
                return;
            }
            self.unreadable.lock().remove(&hash);
        }

        // A failure that was noted during these reads has another time, and stays.
        self.failure
            .lock()
            .take_if(|failure| failure.action == StorageAction::Read && Some(failure.at) == failed_at);
    }

    /// Fails if a file's record or last byte cannot be read, unless the file was deleted meanwhile.
    async fn try_reading(&self, node: &Node, hash: &str) -> Result<(), ServiceError> {
        if let Some(file) = catalog::file(node, hash).await?
            && let Some(error) = self
                .storage
                .read(&file.name, file.size.saturating_sub(1)..file.size)
                .await
                .err()
            && catalog::is_current(node, hash, &file).await?
        {
            return Err(error.into());
        }
        Ok(())
    }
}
