//! The bytes of files, in a folder or a bucket, under random names. They never change once they are written.
//!
//! In a folder, an upload's [`Spool`] is written under the file's final name. For a bucket, it is a temporary file that
//! is sent when complete.

mod bucket;
mod folder;
mod spool;
#[cfg(test)]
mod tests;

use std::{fmt, io, ops::Range, sync::LazyLock};

use bytes::Bytes;
use esker_support::files::unless_missing;
use futures_util::stream::BoxStream;

use self::bucket::DirectUpload;
pub(super) use self::spool::Spool;
pub use self::{bucket::Bucket, folder::Folder};

/// The bytes that are read or written at once.
pub(super) const CHUNK: usize = 128 << 10;

pub(super) type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// The place of a relay's files.
pub enum Storage {
    /// A folder, which all nodes of the relay see.
    Folder(Folder),
    /// A bucket of S3.
    Bucket(Box<Bucket>),
}

/// Takes the bytes of an upload while they arrive.
pub(super) enum Sink {
    Spool(Spool),
    /// Sends the bytes straight to a bucket, when the local disk has no space for a spool.
    Direct(DirectUpload),
}

impl Sink {
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Spool(spool) => spool.size(),
            Self::Direct(upload) => upload.size(),
        }
    }

    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        match self {
            Self::Spool(spool) => spool.write(chunk).await,
            Self::Direct(upload) => upload.write(chunk).await,
        }
    }
}

impl Storage {
    /// Begins an upload of exactly `length` bytes that needs no local disk. Only a bucket can take one.
    pub(super) fn direct(&self, name: &str, length: u64) -> io::Result<Sink> {
        match self {
            Self::Folder(_) => Err(io::ErrorKind::StorageFull.into()),
            Self::Bucket(bucket) => DirectUpload::start(bucket, name, length).map(Sink::Direct),
        }
    }

    /// Creates the spool for an upload. In a folder, that already creates the final file. So the caller must first
    /// record `name` as unreferenced in the catalog, so that the file is removed after a crash.
    pub(super) async fn spool(&self, name: &str) -> io::Result<Spool> {
        let mut spool = match self {
            Self::Folder(folder) => folder.create(name).await?,
            Self::Bucket(bucket) => bucket.scratch().await?,
        };
        spool.name = Some(name.to_owned());
        Ok(spool)
    }

    /// Creates a spool that cannot be stored, and that disappears when it is dropped or the process ends.
    pub(super) async fn scratch(&self) -> io::Result<Spool> {
        match self {
            Self::Folder(folder) => folder.scratch().await,
            Self::Bucket(bucket) => bucket.scratch().await,
        }
    }

    /// Stores a spool under its name. Returns when the bytes would outlast a power cut.
    pub(super) async fn store(&self, mut spool: Spool) -> io::Result<()> {
        let name = spool.name.take().ok_or(io::ErrorKind::InvalidInput)?;
        match self {
            Self::Folder(_) => spool.sync().await,
            Self::Bucket(bucket) => bucket.store(&name, Some(&spool)).await,
        }
    }

    /// Stores and removes an empty file, to find out whether uploads work.
    pub(super) async fn probe(&self) -> io::Result<()> {
        // With one name, repeated probes do not fill a storage that refuses deletions.
        static NAME: LazyLock<String> = LazyLock::new(new_name);
        match self {
            Self::Folder(folder) => folder.create(&NAME).await?.sync().await?,
            Self::Bucket(bucket) => bucket.store(&NAME, None).await?,
        }
        self.remove(&NAME).await
    }

    /// Reads a part of the bytes. The stream fails if they end early.
    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Chunks> {
        match self {
            Self::Folder(folder) => folder.read(name, range).await,
            Self::Bucket(bucket) => bucket.read(name, range).await,
        }
    }

    /// The size of a file, or `None` if it does not exist.
    pub(super) async fn size(&self, name: &str) -> io::Result<Option<u64>> {
        let size = match self {
            Self::Folder(folder) => folder.size(name).await,
            Self::Bucket(bucket) => bucket.size(name).await,
        };
        unless_missing(size)
    }

    /// Removes a file's bytes. It also succeeds if they do not exist.
    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let removed = match self {
            Self::Folder(folder) => folder.remove(name).await,
            Self::Bucket(bucket) => bucket.remove(name).await,
        };
        unless_missing(removed).map(drop)
    }

    /// The bytes that uploads may still take on the disk of their spools, if that is known. It may block.
    pub(super) fn usable_space(&self) -> Option<u64> {
        match self {
            Self::Folder(folder) => folder.usable_space(),
            // A spool folder that is not writable counts as full.
            Self::Bucket(bucket) if bucket.spool_folder.temporary_file().is_err() => Some(0),
            Self::Bucket(bucket) => bucket.spool_folder.usable_space(),
        }
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => folder.path.display().fmt(f),
            Self::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Generates the name for the bytes of an upload.
pub(super) fn new_name() -> String {
    esker_nostr::hex::encode(&crate::identity::random::<16>())
}

/// Returns `true` for a name that the relay could have generated. No other name becomes part of a path, even from a damaged record.
pub(super) fn is_name(name: &str) -> bool {
    esker_nostr::hex::decode::<16>(name.as_bytes()).is_some()
}
