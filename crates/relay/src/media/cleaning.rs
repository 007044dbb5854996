//! Removes the metadata of pictures that are uploaded to `/media`, within a fixed amount of memory (RELAY-177).
//!
//! `/media` is the Blossom endpoint at which a server may process a file, whereas `/upload` stores it unchanged.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use esker_nostr::PublicKey;
use esker_pictures::{Error, is_supported, strip_metadata};
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, MutexGuard, OwnedMutexGuard},
    task::spawn_blocking,
};

use super::{
    FileRefusal, Media, RefusalReason, StorageAction,
    spooling::{SpoolWriter, SpooledFile},
    storage::{Sink, Spool},
    types::UNKNOWN,
};

/// The first bytes of a file that tell whether its format is supported.
const SIGNATURE_BYTES: usize = 12;

/// The declared types under which a supported picture can arrive.
const POSSIBLE_TYPES: [&str; 7] = [
    "",
    UNKNOWN,
    "image/apng",
    "image/jpeg",
    "image/jpg",
    "image/png",
    "image/webp",
];

/// A process has one picture and its cleaned copy in memory at a time. The others wait on disk. They are not refused, because
/// clients would then send the original to `/upload`.
static CLEANING: AsyncMutex<()> = AsyncMutex::const_new(());

/// Lets each author queue one picture at a time, so that an album does not hold up other authors.
#[derive(Default)]
pub(super) struct CleaningQueue(Mutex<HashMap<PublicKey, Weak<AsyncMutex<()>>>>);

impl CleaningQueue {
    /// Waits for the author's earlier pictures, and then for the process-wide lock. The caller holds both while it
    /// cleans.
    async fn acquire(&self, author: PublicKey) -> (MutexGuard<'static, ()>, OwnedMutexGuard<()>) {
        let author_guard = self.author_lock(author).lock_owned().await;
        (CLEANING.lock().await, author_guard)
    }

    /// Returns an author's lock, and forgets the locks that nobody holds or awaits.
    fn author_lock(&self, author: PublicKey) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&author).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(author, Arc::downgrade(&lock));
        lock
    }
}

impl Media {
    /// Writes a picture without its metadata to a spool with this name. Returns the new file and its type.
    pub(super) async fn clean(
        &self,
        author: PublicKey,
        original: Spool,
        name: &str,
    ) -> Result<(SpooledFile, &'static str), FileRefusal> {
        let failed = |error| self.failed(StorageAction::Write, &error);
        let _guards = self.cleaning.acquire(author).await;

        let picture = original.read_all().await.map_err(failed)?;
        let cleaning = spawn_blocking(move || {
            // This frees the original's disk space for the copy, and may block.
            drop(original);
            strip_metadata(&picture)
        });
        let cleaned = cleaning.await??;

        let spool = self.storage.spool(name).await.map_err(failed)?;
        let mut writer = SpoolWriter::new(Sink::Spool(spool));
        writer.write(&cleaned.bytes).await.map_err(failed)?;
        Ok((writer.finish().await.map_err(failed)?, cleaned.media_type))
    }
}

/// Fails if a client announces a format that cannot be cleaned. Primal's web app chooses between `/media` and `/upload` by
/// this answer alone.
pub(super) fn check_declared_type(declared: &str) -> Result<(), Error> {
    let essence = declared.split(';').next().unwrap_or_default().trim();
    let is_possible = POSSIBLE_TYPES
        .iter()
        .any(|known| known.eq_ignore_ascii_case(essence));
    is_possible.then_some(()).ok_or(Error::Unsupported)
}

/// Fails as soon as the first bytes show a format that cannot be cleaned.
pub(super) fn check_signature(head: &[u8]) -> Result<(), Error> {
    let is_possible = head.len() < SIGNATURE_BYTES || is_supported(head);
    is_possible.then_some(()).ok_or(Error::Unsupported)
}

impl From<Error> for FileRefusal {
    fn from(error: Error) -> Self {
        let reason = match error {
            Error::TooLarge => RefusalReason::FileSize,
            Error::Unsupported => RefusalReason::Format,
            Error::Malformed => RefusalReason::DamagedPicture,
        };
        Self::new(reason, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use esker_nostr::Keys;
    use futures_util::FutureExt as _;

    use super::CleaningQueue;

    #[tokio::test]
    async fn relay_177_one_picture_is_cleaned_at_a_time_and_authors_alternate() {
        let queue = CleaningQueue::default();
        let [ann, ben] = [1, 2].map(|seed| Keys::from_seed(seed).public());
        let first = queue.acquire(ann).await;
        let mut same_author = pin!(queue.acquire(ann));
        let mut other_author = pin!(queue.acquire(ben));
        assert!(same_author.as_mut().now_or_never().is_none());
        assert!(other_author.as_mut().now_or_never().is_none());
        drop(first);
        assert!(same_author.as_mut().now_or_never().is_none());
        assert!(other_author.now_or_never().is_some());
        assert!(same_author.now_or_never().is_some());
    }
}
