//! Makes, verifies and restores the backups of a SQLite store, with its uploaded files.
//!
//! - `schedule.rs`: the backups that a running relay makes, and their line in the health report. `setup.rs` reads `[backup]`.
//! - `restore.rs` prepares a backup in a temporary copy, and `staging.rs` swaps that copy with the store.
//! - `uploads.rs` copies the uploaded files along with their store.

mod error;
pub(crate) mod restore;
pub(crate) mod schedule;
pub(crate) mod setup;
mod staging;
pub(crate) mod uploads;

use std::path::Path;

use esker_events_api::{EventStore, LogTail, Options, Quarantine as _};
use esker_events_sqlite::{Settings, SqliteStore};

pub(crate) use self::error::{BackupError, Result};

/// Opens the events of a backup for reading.
async fn open_events(file: &Path) -> Result<SqliteStore> {
    let file = file.to_owned();
    let mut settings = Settings::small();
    settings.database.read_only = true;
    let options = Options {
        cached_bytes: 0,
        ..Options::default()
    };

    let opened = tokio::task::spawn_blocking(move || SqliteStore::open(&file, options, settings)).await;
    Ok(opened.map_err(std::io::Error::from)??)
}

/// Reads every event, because a store knows only of the damaged events that it has read since it was opened.
async fn read_all_events(store: &dyn EventStore) -> Result<()> {
    let mut tail = LogTail::new(store, None);
    while !tail.is_at_end() {
        tail.read().await?;
    }
    Ok(())
}

/// Returns `true` if no event of a backup is damaged.
pub(crate) async fn is_intact(file: &Path) -> Result<bool> {
    let store = open_events(file).await?;

    read_all_events(&store).await?;
    let is_intact = store.damaged().await?.is_empty();
    store.close().await;
    Ok(is_intact)
}
