//! The line about backups in the health report.

use std::{sync::atomic::Ordering::Relaxed, time::SystemTime};

use esker_relay::internal::{Finding, Level};
use esker_support::format::duration;

use super::{BackupService, CHECK, RETRY_INTERVAL, foreign::ForeignBackup};

impl BackupService {
    pub(super) fn health_finding(&self) -> Finding {
        let newest = self
            .finished_backups()
            .unwrap_or_default()
            .into_iter()
            .find(|backup| backup.is_own);
        let foreign = self.foreign.lock().as_ref().and_then(ForeignBackup::finding);
        let age = newest
            .as_ref()
            .map(|newest| newest.modified_at.elapsed().unwrap_or_default());
        let found = format!(
            "the last one is {} old",
            duration(age.unwrap_or_default().as_secs().cast_signed())
        );

        // The first match wins, so the most serious condition is reported. Damage stops being a problem once
        // `repairs.rs` has seen the store repaired.
        let finding = match (self.last_failure.lock().as_ref(), &newest) {
            (Some(last_failure), _) => Level::Problem
                .of(CHECK, format!("none was made: {}", last_failure.replace('\n', " ")))
                .remedy("see that `backup.folder` has free space and belongs to the relay's user, or run `esker check` for damage; the relay tries again within an hour"),
            (None, Some(newest)) if newest.is_damaged() && newest.number != self.repaired_after_backup.load(Relaxed) => {
                Level::Problem.of(CHECK, "the last one has damaged events, so the older ones are kept").remedy("run `esker check`")
            }
            (None, Some(_)) if self.newest_lacks_files.load(Relaxed) => Level::Warning
                .of(CHECK, "the last one lacks some uploaded files")
                .remedy("run `esker check`; this warning ends when the store lacks no file"),
            (None, Some(_)) if age > Some(self.schedule.interval + RETRY_INTERVAL) => Level::Warning.of(CHECK, found).remedy("the relay's log names the cause"),
            (None, Some(newest)) if newest.is_damaged() => Level::Ok.of(CHECK, format!("{found}, and has damage that was repaired since; the older ones are kept")),
            (None, Some(_)) => Level::Ok.of(CHECK, found),
            (None, None) => Level::Ok.of(CHECK, "the first one is being made"),
        };

        // The warning about another store's backup replaces any finding but a problem.
        let finding = foreign
            .filter(|_| finding.status != Level::Problem)
            .unwrap_or(finding);

        let modified_at =
            newest.and_then(|newest| newest.modified_at.duration_since(SystemTime::UNIX_EPOCH).ok());
        finding.gauge(
            "esker_backup_timestamp_seconds",
            "The time of the last backup, or 0.",
            modified_at.unwrap_or_default().as_secs(),
        )
    }
}
