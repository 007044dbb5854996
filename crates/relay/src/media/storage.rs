//! The bytes of files, under names that the relay has made up. They never change once they are written.

mod bucket;
mod folder;

use std::{fmt, io, ops::Range};

use bytes::Bytes;
use esker_support::files::unless_missing;
use futures_util::stream::BoxStream;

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

/// Bytes on their way into the storage.
pub(super) enum Writer {
    Folder(folder::Writer),
    Bucket(bucket::Writer),
}

impl Storage {
    /// Begins to write exactly so many bytes.
    pub(super) async fn create(&self, name: &str, size: u64) -> io::Result<Writer> {
        Ok(match self {
            Self::Folder(folder) => Writer::Folder(folder.create(name).await?),
            Self::Bucket(bucket) => Writer::Bucket(bucket.create(name, size).await?),
        })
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

    /// Succeeds if there are none, too.
    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let removed = match self {
            Self::Folder(folder) => folder.remove(name).await,
            Self::Bucket(bucket) => bucket.remove(name).await,
        };
        unless_missing(removed).map(drop)
    }

    /// The bytes that uploads may still take, if that is known. It may block.
    pub(super) fn room(&self) -> Option<u64> {
        match self {
            Self::Folder(folder) => folder.room(),
            Self::Bucket(_) => None,
        }
    }
}

impl Writer {
    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        match self {
            Self::Folder(writer) => writer.write(chunk).await,
            Self::Bucket(writer) => writer.write(chunk).await,
        }
    }

    /// Returns when the bytes would outlast a power cut.
    pub(super) async fn finish(self) -> io::Result<()> {
        match self {
            Self::Folder(writer) => writer.finish().await,
            Self::Bucket(writer) => writer.finish().await,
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

pub(super) fn new_name() -> String {
    esker_nostr::hex::encode(&crate::identity::random::<16>())
}

/// True for a name that the relay could have made up. No other reaches a path, even from a damaged record.
pub(super) fn is_name(name: &str) -> bool {
    esker_nostr::hex::decode::<16>(name.as_bytes()).is_some()
}
