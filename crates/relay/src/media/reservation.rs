//! Limits and quotas, and the reservations through which running uploads count against them (RELAY-142, 176).
//!
//! An upload reserves its size before it writes anything. If its size is unknown, it updates the reservation as it grows.
//! The limits are checked in the write turn that stores the reservation, so concurrent uploads cannot exceed a quota together.
//!
//! Reservations are stored among the [`Unreferenced`] bytes. The leader cancels one that is too old, or whose heartbeat
//! has stopped because its node crashed.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::{
    FileRefusal, Media, RefusalReason, Storage,
    catalog::{self, CatalogEdit, OwnedFile, Reservation, Unreferenced, Usage},
    storage::new_name,
    upload_request::{Endpoint, UploadRequest},
};
use crate::{http::html::bytes, node::Node};

const UPLOADS_PER_AUTHOR: usize = 32;

/// The most files of one author.
const FILES_MAX: usize = 10_000;

/// The bytes by which an upload of unknown length may outgrow its reservation. Each update costs a commit.
const UNRESERVED_BYTES_MAX: u64 = 4 << 20;

/// The reservation of a running upload. If the guard is dropped, the node releases the reservation in the background.
pub(super) struct ReservationGuard<'a> {
    media: &'a Media,
    node: &'a Node,
    /// The name of the upload's bytes in the storage.
    pub(super) name: String,
    /// The size up to which the upload may grow before the limits are checked again.
    checked_size: u64,
    /// True if the local disk had space for the upload when it began.
    pub(super) fits_on_disk: bool,
    /// False once the reservation has been released, or has become a file.
    is_armed: bool,
}

impl<'a> ReservationGuard<'a> {
    /// Checks the limits, and reserves the size of the upload.
    pub(super) async fn acquire(
        media: &'a Arc<Media>,
        node: &'a Node,
        request: &UploadRequest,
    ) -> Result<Self, FileRefusal> {
        let free_space = media.check_unlocked(node, request).await?;

        // The guard exists before the commit, which can take effect although it returns an error.
        let mut guard = Self {
            media,
            node,
            name: new_name(),
            checked_size: 0,
            fits_on_disk: true,
            is_armed: true,
        };
        media.running_reservations.lock().insert(guard.name.clone());

        let edit = CatalogEdit::begin(node).await?;
        guard.fits_on_disk = fits(incoming_bytes(request, &edit.unreferenced), free_space);
        guard.commit(edit, request, node.clock.now(), free_space).await?;
        Ok(guard)
    }

    /// Returns `true` if the upload may reach this size without an [`update`](Self::update).
    pub(super) fn covers(&self, size: u64) -> bool {
        size <= self.checked_size
    }

    /// Checks the limits for an upload whose size or hash has changed, and reserves its new size.
    pub(super) async fn update(&mut self, request: &UploadRequest) -> Result<(), FileRefusal> {
        let mut edit = CatalogEdit::begin(self.node).await?;
        // The upload's own entry is taken out, so that the limits do not count it twice.
        let Some(previous) = edit.unreferenced.remove(&self.name).flatten() else {
            // The reservation was cancelled. The bytes may have been created after the leader had removed their entry,
            // so they are listed for removal again.
            edit.schedule_removal(self.name.clone());
            edit.commit().await?;
            return Err(FileRefusal::EXPIRED);
        };
        // `None` skips the check of the free space, which the spool checks as it grows.
        self.commit(edit, request, previous.began, None).await
    }

    /// Checks the limits, and stores the reservation.
    async fn commit(
        &mut self,
        mut edit: CatalogEdit<'_>,
        request: &UploadRequest,
        began: i64,
        free_space: Option<u64>,
    ) -> Result<(), FileRefusal> {
        let owner = request.owner.to_string();
        let files = edit.owned(&owner).await?.clone();
        let headroom =
            self.media
                .check_limits(request, &files, &edit.usage, &edit.unreferenced, free_space)?;

        let reservation = Reservation {
            owner,
            size: request.size,
            began,
            heartbeat: Some(fastrand::u32(..)),
        };
        edit.unreferenced.insert(self.name.clone(), Some(reservation));
        edit.commit().await?;

        self.checked_size = request.size + headroom.min(UNRESERVED_BYTES_MAX);
        Ok(())
    }

    /// Ends the guard after a commit has turned the reservation into a file.
    pub(super) fn disarm(mut self) {
        self.is_armed = false;
    }

    /// Releases the reservation now, so that the client's next upload finds the quota free.
    pub(super) async fn release(self) {
        if self.media.abandon(self.node, &self.name).await.is_ok() {
            self.disarm();
        }
    }
}

impl Drop for ReservationGuard<'_> {
    fn drop(&mut self) {
        // `maintenance.rs` sends heartbeats for the running reservations, and releases the dropped ones.
        self.media.running_reservations.lock().remove(&self.name);
        if self.is_armed {
            self.media.dropped_reservations.lock().insert(self.name.clone());
        }
    }
}

impl Media {
    /// Checks the limits without a write turn, so that no writer has to wait. Returns the free space in the storage.
    pub(super) async fn check_unlocked(
        self: &Arc<Self>,
        node: &Node,
        request: &UploadRequest,
    ) -> Result<Option<u64>, FileRefusal> {
        let media = Arc::clone(self);
        let free_space = spawn_blocking(move || media.storage.usable_space())
            .await
            .unwrap_or_default();
        let usage = catalog::usage(node).await?;
        let unreferenced = catalog::unreferenced(node).await?;
        let files = catalog::owned(node, &request.owner.to_string()).await?;
        self.check_limits(request, &files, &usage, &unreferenced, free_space)?;
        Ok(free_space)
    }

    /// Checks all limits, and returns the bytes by which the upload can still grow. `files` are those of its owner, and
    /// `unreferenced` has only the other uploads.
    fn check_limits(
        &self,
        request: &UploadRequest,
        files: &[OwnedFile],
        usage: &Usage,
        unreferenced: &Unreferenced,
        free_space: Option<u64>,
    ) -> Result<u64, FileRefusal> {
        // `/media` removes a picture's metadata in memory, so it has a limit of its own.
        let file_limit = match request.endpoint {
            Endpoint::Upload => self.options.file_bytes,
            Endpoint::Media => self.options.file_bytes.min(esker_pictures::MAX_BYTES as u64),
        };
        let file_headroom = file_limit.checked_sub(request.size).ok_or_else(|| {
            let text = format!("the file is too large: the limit is {}", bytes(file_limit));
            FileRefusal::new(RefusalReason::FileSize, text)
        })?;

        let owner = request.owner.to_string();
        let owners_uploads = || {
            unreferenced
                .values()
                .flatten()
                .filter(|upload| upload.owner == owner)
        };
        if owners_uploads().count() >= UPLOADS_PER_AUTHOR {
            return Err(FileRefusal::new(
                RefusalReason::Rate,
                "you have too many uploads at once; try again later",
            ));
        }

        let coming = incoming_bytes(request, unreferenced);
        // A bucket can take an upload of known length directly.
        let can_skip_disk = matches!(self.storage, Storage::Bucket(_))
            && request.endpoint == Endpoint::Upload
            && request.has_length;
        if !fits(coming, free_space) && !can_skip_disk {
            return Err(FileRefusal::NO_SPACE);
        }

        // A file that its owner uploads again needs no further quota.
        let known = files
            .iter()
            .find(|file| Some(&file.hash) == request.hash.as_ref());
        if let Some(remaining) = known.and_then(|file| file.size.checked_sub(request.size)) {
            return Ok(remaining.min(file_headroom));
        }

        // The author's quota covers their stored files, this upload, and their other uploads.
        let stored_with_request = files
            .iter()
            .map(|file| file.size)
            .fold(request.size, u64::saturating_add);
        let author_usage = owners_uploads()
            .map(|upload| upload.size)
            .fold(stored_with_request, u64::saturating_add);
        let quota = self.options.author_bytes.unwrap_or(u64::MAX);
        let remedy = if stored_with_request <= quota && files.len() < FILES_MAX {
            "unfinished uploads count too, so try again later"
        } else {
            "delete some first"
        };

        let author_headroom = quota.checked_sub(author_usage).ok_or_else(|| {
            let text = format!("your files would take more than {}; {remedy}", bytes(quota));
            FileRefusal::of_quota(request.owner, text)
        })?;
        if files.len() + owners_uploads().count() >= FILES_MAX {
            let text = format!("you have {FILES_MAX} files, which is the limit; {remedy}");
            return Err(FileRefusal::of_quota(request.owner, text));
        }

        let total_limit = self.options.total_bytes.unwrap_or(u64::MAX);
        let total_headroom = total_limit
            .checked_sub(usage.bytes.saturating_add(coming))
            .ok_or(FileRefusal::NO_SPACE)?;
        Ok(file_headroom.min(author_headroom).min(total_headroom))
    }
}

/// The size of an upload together with all running uploads.
fn incoming_bytes(request: &UploadRequest, unreferenced: &Unreferenced) -> u64 {
    unreferenced
        .values()
        .flatten()
        .map(|upload| upload.size)
        .fold(request.size, u64::saturating_add)
}

/// Returns `true` if the free space is enough or unknown. Nothing fits on a full disk, not even a size of 0.
fn fits(size: u64, free_space: Option<u64>) -> bool {
    free_space.is_none_or(|free_space| free_space > 0 && size <= free_space)
}

#[cfg(test)]
mod tests {
    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use esker_nostr::Keys;

    use super::*;
    use crate::{
        media::{ByLink, Folder, MediaOptions},
        settings::{FixedSettings, Rules, Settings},
    };

    /// A relay with a quota of 10 bytes. These tests write nothing to its folder.
    fn relay(free_space: fn(&std::path::Path) -> Option<u64>) -> (Arc<Media>, Arc<Node>) {
        let options = MediaOptions {
            file_bytes: 100,
            author_bytes: Some(10),
            total_bytes: None,
            by_link: ByLink::None,
        };
        let storage = Storage::Folder(Folder {
            path: "unused".into(),
            free_space,
        });
        let store = Arc::new(MemoryStore::open(Options::default()));
        let node = Node::in_memory(store, Settings::new(FixedSettings::default(), Rules::default()));
        (Media::new(options, storage), node)
    }

    fn request(size: u64) -> UploadRequest {
        UploadRequest {
            endpoint: Endpoint::Upload,
            owner: Keys::from_seed(1).public(),
            size,
            has_length: size > 0,
            hash: None,
        }
    }

    #[tokio::test]
    async fn relay_176_a_task_that_panics_leaves_no_reservation() {
        let (media, node) = relay(|_| None);
        let _running = ReservationGuard::acquire(&media, &node, &request(3))
            .await
            .unwrap();
        let task = tokio::spawn({
            let media = Arc::clone(&media);
            let node = Arc::clone(&node);
            async move {
                let _guard = ReservationGuard::acquire(&media, &node, &request(7))
                    .await
                    .unwrap();
                panic!("a bug in an upload");
            }
        });
        assert!(task.await.is_err());
        assert!(media.check_unlocked(&node, &request(1)).await.is_err());
        media.release_dropped(&node).await.unwrap();
        assert!(media.check_unlocked(&node, &request(7)).await.is_ok());
        assert!(media.check_unlocked(&node, &request(8)).await.is_err());
    }

    #[tokio::test]
    async fn relay_176_a_quota_that_unfinished_uploads_fill_advises_waiting() {
        let (media, node) = relay(|_| None);
        let _running = ReservationGuard::acquire(&media, &node, &request(3))
            .await
            .unwrap();
        for (size, remedy) in [(10, "try again later"), (11, "delete some first")] {
            let refusal = media.check_unlocked(&node, &request(size)).await.unwrap_err();
            assert!(format!("{refusal:?}").contains(remedy), "{refusal:?}");
        }
    }

    #[tokio::test]
    async fn relay_176_an_update_does_not_revive_a_cancelled_upload() {
        let (media, node) = relay(|_| None);
        let mut guard = ReservationGuard::acquire(&media, &node, &request(0))
            .await
            .unwrap();
        assert_eq!(guard.update(&request(1)).await, Ok(()));
        catalog::disown_all(&node, &request(0).owner.to_string(), i64::MAX)
            .await
            .unwrap();
        assert_eq!(guard.update(&request(2)).await, Err(FileRefusal::EXPIRED));
    }

    #[tokio::test]
    async fn relay_176_an_upload_of_unknown_length_does_not_begin_on_a_full_disk() {
        let (media, node) = relay(|_| Some(512 << 20));
        assert_eq!(
            media.check_unlocked(&node, &request(0)).await,
            Err(FileRefusal::NO_SPACE)
        );
        let (media, node) = relay(|_| Some((512 << 20) + 1));
        assert_eq!(media.check_unlocked(&node, &request(0)).await, Ok(Some(1)));
    }
}
