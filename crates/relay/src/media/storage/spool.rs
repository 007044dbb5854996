//! The local file that takes an upload while it arrives (RELAY-188).

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    sync::Arc,
};

use bytes::Bytes;
use esker_support::files;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{CHUNK, Chunks, Folder, blocking};

/// The bytes after which an upload is flushed to disk. Flushing often keeps the event store fast, because its commits
/// may have to wait for all unflushed bytes on the same disk.
const FLUSHED_AFTER: usize = 512 << 10;

/// The uploads of a process flush one at a time, so that a commit waits for one of them at most.
static FLUSHING: Semaphore = Semaphore::const_new(1);

/// The bytes of an upload on a local disk, from where they can be read any number of times.
pub(in crate::media) struct Spool {
    /// The lock guards the file's position, because a failed request to a storage bucket may still read the file while
    /// its retry begins.
    file: Arc<Mutex<File>>,
    folder: Folder,
    /// The name under which the upload will be stored, which the caller sets. `None` for a temporary file.
    pub(super) name: Option<String>,
    size: u64,
    unflushed: usize,
}

impl Spool {
    /// Takes an empty file in `folder`.
    pub(super) fn new(file: File, folder: Folder) -> Self {
        Self {
            file: Arc::new(Mutex::new(file)),
            folder,
            name: None,
            size: 0,
            unflushed: 0,
        }
    }

    pub(in crate::media) fn size(&self) -> u64 {
        self.size
    }

    /// Appends a chunk. Fails with `StorageFull` if the disk has only the space left that is reserved for the event
    /// store. That is checked at each flush.
    pub(in crate::media) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        let length = chunk.len();
        let file = Arc::clone(&self.file);
        blocking(move || {
            let mut file = file.lock();
            file.seek(SeekFrom::End(0))?;
            file.write_all(&chunk)
        })
        .await?;

        self.size += length as u64;
        self.unflushed += length;
        if self.unflushed < FLUSHED_AFTER {
            return Ok(());
        }

        self.unflushed = 0;
        let file = Arc::clone(&self.file);
        let folder = self.folder.clone();
        let _permit = FLUSHING.acquire().await;
        blocking(move || {
            file.lock().sync_data()?;
            folder.check_free_space()
        })
        .await
    }

    /// Reads all bytes into memory.
    pub(in crate::media) async fn read_all(&self) -> io::Result<Bytes> {
        read_at(Arc::clone(&self.file), 0, self.size).await
    }

    /// Streams all bytes from the beginning.
    pub(super) fn chunks(&self) -> Chunks {
        let file = Arc::clone(&self.file);
        let size = self.size;
        stream::iter((0..size).step_by(CHUNK))
            .then(move |offset| read_at(Arc::clone(&file), offset, (size - offset).min(CHUNK as u64)))
            .boxed()
    }

    /// Makes the file and its entry in the folder durable.
    pub(super) async fn sync(self) -> io::Result<()> {
        let _permit = FLUSHING.acquire().await;
        blocking(move || {
            self.file.lock().sync_all()?;
            files::flush_folder(&self.folder.path)
        })
        .await
    }
}

async fn read_at(file: Arc<Mutex<File>>, offset: u64, length: u64) -> io::Result<Bytes> {
    blocking(move || {
        let mut content = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        let mut file = file.lock();
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut content)?;
        Ok(content.into())
    })
    .await
}
