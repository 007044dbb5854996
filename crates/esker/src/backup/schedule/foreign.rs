//! Chooses the backup that the health report names among those of other stores (RELAY-165).
//!
//! A relay that has lost its store starts with an empty one, which has a new id, and backs that up
//! too. An operator who restores the newest backup would then get the empty store. So the health
//! report points to the largest backup whose store id differs from the present one.

use std::path::{Path, PathBuf};

use esker_events_api::EventStore;
use esker_relay::internal::{Finding, Level};
use esker_support::format::counted;

use super::{BackupFile, CHECK};
use crate::backup::{Result, open_events};

/// The newest intact backup of another store. Among several other stores, it is that with the most events.
pub(super) struct ForeignBackup {
    path: PathBuf,
    /// The number of its events. `None` if it does not open, as with the backup of an older version.
    events: Option<u64>,
    present_store_events: u64,
}

async fn count_events(backup: &Path) -> Result<u64> {
    let store = open_events(backup).await?;
    let stats = store.stats().await;
    store.close().await;
    Ok(stats?.events)
}

impl ForeignBackup {
    /// Chooses among the backups of other stores, and ignores those without events. `backups` has the newest first.
    pub(super) async fn choose(mut backups: Vec<BackupFile>, store: &dyn EventStore) -> Option<Self> {
        // The sort is stable, so this keeps each store's newest intact backup, or else its newest damaged one.
        backups.retain(|backup| !backup.is_own);
        backups.sort_by_key(|backup| (backup.store_id.clone(), backup.is_damaged()));
        backups.dedup_by_key(|backup| backup.store_id.clone());

        let mut candidates = Vec::new();
        for backup in backups {
            let events = count_events(&backup.path).await.ok();
            candidates.push((backup.path, events));
        }

        // A backup that does not open may have any number of events, so it comes first.
        let (path, events) = candidates
            .into_iter()
            .filter(|(_, events)| *events != Some(0))
            .max_by_key(|(_, events)| events.unwrap_or(u64::MAX))?;
        let present_store_events = store.stats().await.map_or(0, |stats| stats.events);
        Some(Self {
            path,
            events,
            present_store_events,
        })
    }

    /// The warning for the health report, or `None` once the backup is removed.
    pub(super) fn finding(&self) -> Option<Finding> {
        let path = self.path.display();
        let size = self.events.map_or_else(
            || "an unknown number of events".to_owned(),
            |events| counted(events, "event"),
        );
        let found = format!(
            "{path} is the backup of another store, with {size}; this store has {}",
            counted(self.present_store_events, "event")
        );

        let remedy = if self
            .events
            .is_none_or(|events| events > self.present_store_events)
        {
            format!(
                "if that store was lost, stop the relay and run `esker restore {path}`; otherwise remove its backups"
            )
        } else {
            format!(
                "if you need its events, run `esker restore --merge {path}`; then remove that store's backups"
            )
        };

        self.path
            .exists()
            .then(|| Level::Warning.of(CHECK, found).remedy(remedy))
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use esker_events_api::{EventStore as _, Options};
    use esker_events_sqlite::{Settings, SqliteStore};

    use super::{BackupFile, ForeignBackup};

    #[tokio::test]
    async fn relay_165_an_empty_backup_is_ignored_and_an_unreadable_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let open =
            |name: &str| SqliteStore::open(&path(name), Options::default(), Settings::small()).unwrap();
        open("empty.db").close().await;
        std::fs::write(path("unreadable.db"), "not a database").unwrap();
        let store = open("esker.db");
        for (name, is_named) in [("empty.db", false), ("unreadable.db", true)] {
            let backup = BackupFile {
                number: 1,
                store_id: "00000001".to_owned(),
                is_own: false,
                suffix: ".db".to_owned(),
                path: path(name),
                modified_at: SystemTime::UNIX_EPOCH,
            };
            let chosen = ForeignBackup::choose(vec![backup], &store).await;
            assert_eq!(chosen.is_some(), is_named, "{name}");
        }
    }
}
