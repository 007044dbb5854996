//! Clears the health report's alarms about the newest backup once the store is repaired (RELAY-173).
//!
//! There are two alarms: the backup has damaged events, or it lacks uploaded files. Making a new backup would clear
//! them too, but could push out the older backup from which the operator is about to repair the store (`esker restore
//! --merge`).
//!
//! The health report reads both alarms from the shared `BackupService`. Setting `repaired_after` to the number of the
//! damaged backup clears the first, and resetting `lacks_files` clears the second.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_events_api::EventStore;
use esker_relay::{Service, ServiceError};
use tokio::time::{Instant, sleep};

use super::{BackupFile, BackupService, DAMAGED, POLL_INTERVAL};
use crate::backup::{
    Result, read_all_events,
    uploads::{Transfer, add_media, media_folder, mirror},
};

/// The shortest pause between two rounds of `watch`.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// The pause between two rounds is this many times as long as the check of the uploaded files took, so that the check
/// takes about 5% of the time.
const REST_FACTOR: u32 = 20;

/// Returns the background task that runs `watch` in every relay process.
pub(super) fn service(backups: Arc<BackupService>) -> Service {
    Service::on_every_node("backup alarms", move |node| {
        watch(Arc::clone(&backups), Arc::clone(node.store()))
    })
}

/// Returns the newest finished backup of this store. The list has the newest first, and may include backups of other
/// stores.
fn newest(backups: &BackupService) -> Option<BackupFile> {
    backups.list().ok()?.into_iter().find(|backup| backup.is_own)
}

/// Checks regularly whether the store still has the faults of its newest backup.
async fn watch(backups: Arc<BackupService>, store: Arc<dyn EventStore>) -> Result<(), ServiceError> {
    // True while the store is assumed to be damaged. Only a change from damaged to sound clears the alarm. If a backup
    // becomes damaged while the store is sound, the backup's disk is at fault, which no repair of the store can change.
    // At the start, a damaged backup (file suffix `DAMAGED`) counts as evidence that the store was damaged.
    let mut was_damaged = newest(&backups).is_some_and(|backup| backup.suffix == DAMAGED);
    // The number of the damaged backup for which the store was last read in full.
    let mut scanned_for = None;

    loop {
        let mut pause = MIN_PAUSE;
        if let Some(backup) = newest(&backups) {
            // A store knows only of the damage that it has read, so read all events once for each damaged backup.
            if backup.suffix == DAMAGED && scanned_for != Some(backup.number) {
                read_all_events(&*store).await?;
                scanned_for = Some(backup.number);
            }

            if has_damage(&*store).await? {
                was_damaged = true;
            } else if was_damaged && backup.suffix == DAMAGED {
                backups.repaired_after.store(backup.number, Relaxed);
                was_damaged = false;
            }

            let began = Instant::now();
            complete_files(&backups, &backup, &*store).await?;
            pause = (REST_FACTOR * began.elapsed()).clamp(MIN_PAUSE, POLL_INTERVAL);
        }
        sleep(pause).await;
    }
}

/// Returns `true` if the store knows of damaged events. A store lists them through its optional `quarantine` interface.
async fn has_damage(store: &dyn EventStore) -> Result<bool> {
    match store.quarantine() {
        Some(quarantine) => Ok(!quarantine.damaged().await?.is_empty()),
        None => Ok(false),
    }
}

/// Adds the missing uploaded files to a backup and clears that alarm, once the store's own folder of uploads
/// (`schedule.media`) is complete.
async fn complete_files(backups: &BackupService, backup: &BackupFile, store: &dyn EventStore) -> Result<()> {
    // Without sources, `mirror` copies nothing, and only counts the files that are missing from the store's folder.
    if backups.lacks_files.load(Relaxed)
        && let Some(folder) = &backups.schedule.media
        && mirror(store, &[], folder, None, Transfer::Copy).await?.missing == 0
    {
        add_media(
            &backup.path,
            std::slice::from_ref(folder),
            &media_folder(&backup.path),
        )
        .await?;
        backups.lacks_files.store(false, Relaxed);
    }
    Ok(())
}
