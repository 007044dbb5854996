//! The background work for uploaded files (RELAY-143, 146).
//!
//! - Each node renews the reservations of its running uploads, and watches the storage (`storage_watch.rs`).
//! - The leader removes the bytes that no file refers to, and the files of bans that can no longer be undone.
//!
//! Bytes are removed in three steps, so that a crash or a late upload does no harm. One commit cancels their reservation,
//! after which no upload can store them. Then they leave the storage, and a second commit removes their entry.

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_events::TurnError;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Media, StorageAction,
    catalog::{self, CatalogEdit, Reservation},
    heartbeat::{HEARTBEAT_INTERVAL, HeartbeatMonitor},
    upload::UPLOAD_SECONDS_MAX,
};
use crate::{
    node::Node,
    services::{Service, ServiceError, retention::Timeline},
    settings::{CaseState, Target},
};

/// The time between two checks of the unreferenced bytes, and between two retries of a storage that fails.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The time between two checks of the age of bans.
const BAN_POLL_INTERVAL: Duration = Duration::from_mins(10);

const REMOVALS_PER_COMMIT: usize = 100;

impl Media {
    /// Returns two background services: one for every node, and one for the leader.
    pub(crate) fn services(self: &Arc<Self>) -> [Service; 2] {
        let watching = Arc::clone(self);
        let removing = Arc::clone(self);
        [
            Service::on_every_node("files", move |node| Arc::clone(&watching).watch(node)),
            Service::on_leader("removal of files", move |node| {
                Arc::clone(&removing).remove_unwanted(node)
            }),
        ]
    }

    /// The work of every node: watches the storage, and renews the node's reservations.
    async fn watch(self: Arc<Self>, node: Arc<Node>) -> Result<(), ServiceError> {
        tokio::select! {
            ended = Box::pin(self.watch_storage(&node)) => ended,
            ended = Box::pin(self.watch_reservations(&node)) => ended,
        }
    }

    /// Releases the reservations of this node's dropped uploads, and renews those of its running ones.
    async fn watch_reservations(&self, node: &Node) -> Result<(), ServiceError> {
        loop {
            self.release_dropped(node).await?;
            self.send_heartbeat(node).await?;
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Releases the reservations of uploads that panicked or could not reach the store. The leader removes their bytes.
    pub(super) async fn release_dropped(&self, node: &Node) -> Result<(), TurnError> {
        let names = self.dropped_reservations.lock().clone();
        if !names.is_empty() {
            cancel_reservations(node, names.iter().cloned().collect()).await?;
            self.dropped_reservations
                .lock()
                .retain(|name| !names.contains(name));
        }
        Ok(())
    }

    /// The leader's loop. A change of the settings may have made a ban final, so it triggers a check of the bans.
    async fn remove_unwanted(self: Arc<Self>, node: Arc<Node>) -> Result<(), ServiceError> {
        let mut swaps = node.swaps();
        let mut finished_cases = HashSet::new();
        let mut bans_due = Instant::now();
        let mut monitor = HeartbeatMonitor::default();

        loop {
            if bans_due <= Instant::now() {
                carry_out_bans(&node, &mut finished_cases).await?;
                bans_due = Instant::now() + BAN_POLL_INTERVAL;
            }
            while self.remove_slice(&node, &mut monitor).await? {}
            if timeout(POLL_INTERVAL, swaps.changed()).await.is_ok() {
                // A short pause lets one check cover a burst of changes.
                sleep(POLL_INTERVAL / 10).await;
                bans_due = Instant::now();
            }
        }
    }

    /// Removes some of the unreferenced bytes that belong to no running upload. Returns `true` if there were any.
    async fn remove_slice(&self, node: &Node, monitor: &mut HeartbeatMonitor) -> Result<bool, ServiceError> {
        let unreferenced = catalog::unreferenced(node).await?;
        let now = node.clock.now();
        monitor.observe(&unreferenced);

        // An entry is due for removal if it has no reservation, or if its upload has run for too long. `abs` also
        // catches a clock that was set back.
        let is_over = |upload: &Option<Reservation>| {
            upload
                .as_ref()
                .is_none_or(|upload| (now - upload.began).abs() > UPLOAD_SECONDS_MAX)
        };
        let names: Vec<_> = unreferenced
            .into_iter()
            .filter(|(name, upload)| is_over(upload) || monitor.has_timed_out(name))
            .map(|(name, _)| name)
            .take(REMOVALS_PER_COMMIT)
            .collect();

        if names.is_empty() {
            return Ok(false);
        }
        self.remove(node, cancel_reservations(node, names).await?).await?;
        Ok(true)
    }

    /// Removes bytes from the storage, and then their entries.
    async fn remove(&self, node: &Node, names: Vec<String>) -> Result<(), ServiceError> {
        for name in &names {
            self.storage
                .remove(name)
                .await
                .inspect_err(|error| drop(self.failed(StorageAction::Remove, error)))?;
        }

        let mut edit = CatalogEdit::begin(node).await?;
        edit.unreferenced.retain(|name, _| !names.contains(name));
        Ok(edit.commit().await?)
    }

    /// Removes bytes that are known to be unreferenced. If that fails, the leader does it later.
    pub(super) async fn remove_soon(&self, node: &Node, name: &str) {
        let _left = self.remove(node, vec![name.to_owned()]).await;
    }

    /// Cancels an upload and removes its bytes. If a commit that seemed to fail has stored the file, the bytes are no
    /// longer unreferenced, and stay.
    pub(super) async fn abandon(&self, node: &Node, name: &str) -> Result<(), TurnError> {
        let unused = cancel_reservations(node, vec![name.to_owned()]).await?;
        // The client must not wait for a storage that is down, so the leader removes the bytes in that case.
        if !unused.is_empty() && !self.has_outage() {
            self.remove_soon(node, name).await;
        }
        Ok(())
    }
}

/// Cancels reservations, so that no upload can store their bytes any more. Returns the names that are still unreferenced.
async fn cancel_reservations(node: &Node, mut names: Vec<String>) -> Result<Vec<String>, TurnError> {
    let mut edit = CatalogEdit::begin(node).await?;
    names.retain(|name| edit.unreferenced.contains_key(name));
    for name in &names {
        edit.schedule_removal(name.clone());
    }
    edit.commit().await?;
    Ok(names)
}

/// Deletes the files of each ban that can no longer be undone. Until then, a ban only hides them.
async fn carry_out_bans(node: &Node, finished_cases: &mut HashSet<i64>) -> Result<(), ServiceError> {
    node.read_changes().await?;
    let timeline = Timeline::read(node).await?;
    let bans = node.snapshot();

    for (&case, ban) in &bans.stored.bans {
        // Take a new snapshot for each ban, because an operator may undo a ban while this loop runs.
        let settings = node.snapshot();
        let is_final = match settings.case_state(case) {
            CaseState::Purged => settings.stored.bans.contains_key(&case),
            CaseState::Since(since) => timeline.elapsed(since) >= settings.undo_seconds(),
            CaseState::Unknown | CaseState::Lifted => false,
        };
        if !is_final || finished_cases.contains(&case) {
            continue;
        }

        match ban.target {
            Target::Author(key) => catalog::disown_all(node, &key.to_string(), i64::MAX).await?,
            // A file is banned like an event, with its hash as the id.
            Target::Event(id) if catalog::count_hidden_by_ban(node, ban.target).await? > 0 => {
                let mut edit = CatalogEdit::begin(node).await?;
                edit.disown(&id.to_string(), |_| true).await?;
                edit.commit().await?;
            }
            Target::Event(_) => {}
        }
        finished_cases.insert(case);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, io, path::Path};

    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use esker_nostr::Keys;
    use tokio::time::advance;

    use super::*;
    use crate::{
        media::{
            ByLink, Folder, MediaOptions, Storage,
            reservation::ReservationGuard,
            storage::new_name,
            upload_request::{Endpoint, UploadRequest},
        },
        settings::{FixedSettings, Rules, Settings},
    };

    fn media_in(folder: &Path) -> Arc<Media> {
        let options = MediaOptions {
            file_bytes: 1,
            author_bytes: None,
            total_bytes: None,
            by_link: ByLink::None,
        };
        let storage = Folder {
            path: folder.to_owned(),
            free_space: |_| None,
        };
        Media::new(options, Storage::Folder(storage))
    }

    fn new_node() -> Arc<Node> {
        let store = Arc::new(MemoryStore::open(Options::default()));
        Node::in_memory(store, Settings::new(FixedSettings::default(), Rules::default()))
    }

    fn request() -> UploadRequest {
        UploadRequest {
            endpoint: Endpoint::Upload,
            owner: Keys::from_seed(1).public(),
            size: 1,
            has_length: true,
            hash: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn relay_176_the_upload_of_a_crashed_node_is_removed_after_thirty_seconds() {
        let folder = tempfile::tempdir().unwrap();
        let node = new_node();
        let alive = media_in(folder.path());
        let crashed = media_in(folder.path());
        let uploads = [
            ReservationGuard::acquire(&alive, &node, &request())
                .await
                .unwrap(),
            ReservationGuard::acquire(&crashed, &node, &request())
                .await
                .unwrap(),
        ];
        for upload in &uploads {
            fs::write(folder.path().join(&upload.name), "x").unwrap();
        }
        let mut monitor = HeartbeatMonitor::default();
        for (seconds, expected) in [(0, [true, true]), (29, [true, true]), (1, [true, false])] {
            advance(Duration::from_secs(seconds)).await;
            alive.send_heartbeat(&node).await.unwrap();
            alive.remove_slice(&node, &mut monitor).await.unwrap();
            let unreferenced = catalog::unreferenced(&node).await.unwrap();
            for (upload, is_left) in uploads.iter().zip(expected) {
                assert_eq!(unreferenced.contains_key(&upload.name), is_left);
                assert_eq!(folder.path().join(&upload.name).exists(), is_left);
            }
        }
    }

    #[tokio::test]
    async fn relay_177_a_picture_that_is_cleaned_after_its_author_has_vanished_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let node = new_node();
        let media = media_in(folder.path());
        let mut upload = ReservationGuard::acquire(&media, &node, &request())
            .await
            .unwrap();
        catalog::disown_all(&node, &request().owner.to_string(), i64::MAX)
            .await
            .unwrap();
        let mut monitor = HeartbeatMonitor::default();
        assert!(media.remove_slice(&node, &mut monitor).await.unwrap());

        fs::write(folder.path().join(&upload.name), "x").unwrap();
        assert!(upload.update(&request()).await.is_err());
        upload.release().await;
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn relay_187_a_probe_ends_the_alarm_about_an_upload_only_if_a_probe_has_failed_too() {
        let folder = tempfile::tempdir().unwrap();
        let media = media_in(folder.path());
        for (action, worked_before, stays) in [
            (StorageAction::Write, false, false),
            (StorageAction::Remove, true, false),
            (StorageAction::Write, true, true),
        ] {
            media.failed(action, &io::ErrorKind::ConnectionReset.into());
            assert!(media.probe(worked_before).await);
            assert_eq!(media.failure.lock().is_some(), stays, "{action:?}");
            assert!(!media.has_outage());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn relay_143_bytes_go_only_when_their_upload_is_over_and_has_not_stored_them() {
        let folder = tempfile::tempdir().unwrap();
        let media = media_in(folder.path());
        let node = new_node();

        // An upload seems to begin in the future after the clock was set back. One without a reservation has stored its file.
        let mut edit = CatalogEdit::begin(&node).await.unwrap();
        let names = [Some(3600), Some(3601), Some(-3600), Some(-3601), None].map(|age| {
            let name = new_name();
            fs::write(folder.path().join(&name), "").unwrap();
            if let Some(age) = age {
                let owner = String::new();
                let began = node.clock.now() - age;
                edit.unreferenced.insert(
                    name.clone(),
                    Some(Reservation {
                        owner,
                        size: 0,
                        began,
                        heartbeat: None,
                    }),
                );
            }
            name
        });
        edit.commit().await.unwrap();
        let left = || names.each_ref().map(|name| folder.path().join(name).exists());

        let mut monitor = HeartbeatMonitor::default();
        assert!(media.remove_slice(&node, &mut monitor).await.unwrap());
        // Nodes of 0.1.1 send no heartbeats.
        advance(Duration::from_mins(1)).await;
        assert!(!media.remove_slice(&node, &mut monitor).await.unwrap());
        assert_eq!(left(), [true, false, true, false, true]);
        for name in &names {
            media.abandon(&node, name).await.unwrap();
        }
        assert_eq!(left(), [false, false, false, false, true]);
    }
}
