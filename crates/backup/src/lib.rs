//! Internal to Esker. Makes, verifies and restores the backups of a SQLite store, with its uploaded files.
#![doc(hidden)]

mod error;
pub mod restore;
pub mod schedule;
mod staging;
pub mod uploads;

use std::path::Path;

use esker_events_api::{EventStore, LogTail, Options, Quarantine as _};
use esker_events_sqlite::{Settings, SqliteStore};

pub use crate::error::{BackupError, Result};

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

/// Returns `true` if every event of a backup has its bytes.
pub async fn is_intact(file: &Path) -> Result<bool> {
    let store = open_events(file).await?;
    let mut tail = LogTail::new(&store as &dyn EventStore, None);
    while !tail.is_at_end() {
        tail.read().await?;
    }
    let is_intact = store.damaged().await?.is_empty();
    store.close().await;
    Ok(is_intact)
}
