//! Clears the health report's alarms about the newest backup once the store is repaired (RELAY-173).
//!
//! There are two alarms: the backup has damaged events, or it lacks uploaded files. Making a new backup would clear
//! them too, but could push out the older backup from which the operator is about to repair the store (`esker restore
//! --merge`).

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_events_api::EventStore;
use esker_relay::{Service, ServiceError};
use tokio::time::{Instant, sleep};

use super::{BackupFile, BackupService, POLL_INTERVAL};
use crate::backup::{
    Result, read_all_events,
    uploads::{Transfer, add_media, fill_media_folder, media_folder},
};

/// The shortest pause between two rounds of `watch`.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// The pause between two rounds is this many times as long as the check of the uploaded files took, so that the check
/// takes about 5% of the time.
const REST_FACTOR: u32 = 20;

pub(super) fn service(backups: Arc<BackupService>) -> Service {
    Service::on_every_node("backup alarms", move |node| {
        watch(Arc::clone(&backups), Arc::clone(node.store()))
    })
}

fn newest_own_backup(backups: &BackupService) -> Option<BackupFile> {
    backups
        .finished_backups()
        .ok()?
        .into_iter()
        .find(|backup| backup.is_own)
}

/// Checks regularly whether the store still has the faults of its newest backup.
async fn watch(backups: Arc<BackupService>, store: Arc<dyn EventStore>) -> Result<(), ServiceError> {
    // Only a change from damaged to sound clears the alarm. If a backup becomes damaged while the
    // store is sound, the backup's disk is at fault, which no repair of the store can change. At
    // the start, a damaged backup counts as evidence that the store was damaged.
    let mut was_damaged = newest_own_backup(&backups).is_some_and(|backup| backup.is_damaged());
    let mut scanned_for_backup = None;

    loop {
        let mut pause = MIN_PAUSE;
        if let Some(backup) = newest_own_backup(&backups) {
            // A store knows only of the damage that it has read, so read all events once for each damaged backup.
            if backup.is_damaged() && scanned_for_backup != Some(backup.number) {
                read_all_events(&*store).await?;
                scanned_for_backup = Some(backup.number);
            }

            if has_known_damage(&*store).await? {
                was_damaged = true;
            } else if was_damaged && backup.is_damaged() {
                backups.repaired_after_backup.store(backup.number, Relaxed);
                was_damaged = false;
            }

            let began = Instant::now();
            complete_files(&backups, &backup, &*store).await?;
            pause = (REST_FACTOR * began.elapsed()).clamp(MIN_PAUSE, POLL_INTERVAL);
        }
        sleep(pause).await;
    }
}

async fn has_known_damage(store: &dyn EventStore) -> Result<bool> {
    match store.quarantine() {
        Some(quarantine) => Ok(!quarantine.damaged().await?.is_empty()),
        None => Ok(false),
    }
}

/// Adds the missing uploaded files to a backup and clears that alarm, once the store's own folder
/// is complete.
async fn complete_files(backups: &BackupService, backup: &BackupFile, store: &dyn EventStore) -> Result<()> {
    // Without sources, this only counts the missing files.
    if backups.newest_lacks_files.load(Relaxed)
        && let Some(folder) = &backups.schedule.media_folder
        && fill_media_folder(store, &[], folder, None, Transfer::Copy)
            .await?
            .missing
            == 0
    {
        add_media(
            &backup.path,
            std::slice::from_ref(folder),
            &media_folder(&backup.path),
        )
        .await?;
        backups.newest_lacks_files.store(false, Relaxed);
    }
    Ok(())
}
