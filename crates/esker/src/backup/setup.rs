//! `[backup]`: configures the backups that a running relay makes (RELAY-106).

use std::time::Duration;

use crate::backup::schedule::{BackupSchedule, CHECK};
use esker_db_sqlite::Database;
use esker_relay::{Builder, internal::Level};

use crate::{config::Config, store::backup_folder};

/// Adds the background task that makes backups, if they are enabled. Otherwise it may add a fixed finding to the
/// relay's health report, which says why there are none. `database` is `None` if the store is not a SQLite file.
pub(crate) fn add(builder: Builder, config: &Config, database: Option<&Database>) -> Builder {
    let finding = match database {
        Some(database) if config.backup.enabled => {
            let schedule = BackupSchedule {
                folder: match &config.backup.folder {
                    Some(folder) => config.locate(&config.origins.backup_folder, folder.into()),
                    None => backup_folder(database.path()),
                },
                interval: Duration::from_secs(config.backup.interval_secs),
                keep: config.backup.keep,
                media_folder: config.media_folder(),
            };
            return schedule.add_to(builder, database.clone());
        }
        Some(_) => Level::Skipped
            .of(CHECK, "the relay makes none itself")
            .remedy("set `backup.enabled = true`"),
        None if config.backup.enabled => {
            const ONLY_SQLITE: &str = "`backup.enabled` has no effect, because the store is not on SQLite";
            tracing::warn!("{ONLY_SQLITE}");
            Level::Warning
                .of(CHECK, ONLY_SQLITE)
                .remedy("back up PostgreSQL with its own tools, and remove `[backup]`")
        }
        None => return builder,
    };

    builder.probe(move || finding.clone())
}
