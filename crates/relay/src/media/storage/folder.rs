//! Files in one folder.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use esker_support::files;
use futures_util::{StreamExt as _, stream};
use tokio::sync::Semaphore;

use super::{CHUNK, Chunks, is_name};

/// The free space that uploads leave, so that they stop long before events do.
const RESERVE: u64 = 512 << 20;

/// The bytes after which an upload is flushed. A commit of the store may have to wait for all that is not.
const FLUSHED_AFTER: usize = 512 << 10;

/// The uploads of a process take turns to flush, so that a commit waits for one of them at most.
static FLUSHING: Semaphore = Semaphore::const_new(1);

/// A folder for files, which is created with the first one.
pub struct Folder {
    /// Its path.
    pub path: PathBuf,
    /// Tells the free space on the disk of a path.
    pub free_space: fn(&Path) -> Option<u64>,
}

pub(in crate::media) struct Writer {
    file: Arc<File>,
    folder: PathBuf,
    unflushed: usize,
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl Folder {
    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        is_name(name)
            .then(|| self.path.join(name))
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) async fn create(&self, name: &str) -> io::Result<Writer> {
        let (folder, path) = (self.path.clone(), self.path_of(name)?);
        blocking(move || {
            files::create_private_folder(&folder)?;
            let file = Arc::new(File::create(path)?);
            Ok(Writer {
                file,
                folder,
                unflushed: 0,
            })
        })
        .await
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Chunks> {
        let (path, length) = (self.path_of(name)?, range.end - range.start);
        let (first, rest) = blocking(move || {
            let mut file = File::open(path)?;
            if range.start > 0 {
                file.seek(SeekFrom::Start(range.start))?;
            }
            next_chunk(file.take(length))
        })
        .await?;
        let rest = stream::try_unfold(rest, async |rest| match rest.limit() {
            0 => Ok(None),
            _ => blocking(|| next_chunk(rest)).await.map(Some),
        });
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }

    pub(super) async fn size(&self, name: &str) -> io::Result<u64> {
        let path = self.path_of(name)?;
        blocking(move || Ok(fs::metadata(path)?.len())).await
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let (folder, path) = (self.path.clone(), self.path_of(name)?);
        blocking(move || fs::remove_file(path).and_then(|()| files::flush_folder(&folder))).await
    }

    pub(in crate::media) fn room(&self) -> Option<u64> {
        // The nearest folder that exists is on the disk where the rest will be.
        let path = std::path::absolute(&self.path).ok()?;
        Some(
            path.ancestors()
                .find_map(self.free_space)?
                .saturating_sub(RESERVE),
        )
    }
}

fn next_chunk(mut rest: io::Take<File>) -> io::Result<(Bytes, io::Take<File>)> {
    let mut chunk = vec![0; usize::try_from(rest.limit()).map_or(CHUNK, |left| left.min(CHUNK))];
    rest.read_exact(&mut chunk)?;
    Ok((chunk.into(), rest))
}

impl Writer {
    pub(super) async fn write(&mut self, chunk: Bytes) -> io::Result<()> {
        self.unflushed += chunk.len();
        let file = Arc::clone(&self.file);
        let file = blocking(move || (&*file).write_all(&chunk).map(|()| file)).await?;
        if self.unflushed < FLUSHED_AFTER {
            return Ok(());
        }
        self.unflushed = 0;
        let _turn = FLUSHING.acquire().await;
        blocking(move || file.sync_data()).await
    }

    pub(super) async fn finish(self) -> io::Result<()> {
        let _turn = FLUSHING.acquire().await;
        blocking(move || {
            self.file
                .sync_all()
                .and_then(|()| files::flush_folder(&self.folder))
        })
        .await
    }
}
