//! Keeps the bytes of uploaded files in one folder, under random names.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use esker_support::files;
use futures_util::{StreamExt as _, stream};

use super::{CHUNK, Chunks, Spool, blocking, is_name};

/// The disk space that uploads leave free, so that they are refused long before the event store runs out of space.
const RESERVE: u64 = 512 << 20;

/// A folder for files, which is created with the first one.
#[derive(Clone)]
pub struct Folder {
    /// Its path.
    pub path: PathBuf,
    /// Tells the free space on the disk of a path.
    pub free_space: fn(&Path) -> Option<u64>,
}

impl Folder {
    /// Returns a file's path. A name that the relay cannot have generated fails with `NotFound`.
    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        is_name(name)
            .then(|| self.path.join(name))
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Creates a file under its final name, so that its bytes are written only once.
    pub(super) async fn create(&self, name: &str) -> io::Result<Spool> {
        let folder = self.clone();
        let path = self.path_of(name)?;
        blocking(move || {
            files::create_private_folder(&folder.path)?;
            let file = File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .open(path)?;
            Ok(Spool::new(file, folder))
        })
        .await
    }

    /// Creates a file that the operating system removes when it is closed, even by a crash.
    pub(super) async fn scratch(&self) -> io::Result<Spool> {
        let folder = self.clone();
        blocking(move || Ok(Spool::new(folder.temporary_file()?, folder))).await
    }

    pub(super) fn temporary_file(&self) -> io::Result<File> {
        files::create_private_folder(&self.path)?;
        tempfile::tempfile_in(&self.path)
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Chunks> {
        let path = self.path_of(name)?;
        let length = range.end - range.start;

        // The first chunk is read at once, so that a missing file fails before a response begins.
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
        let folder = self.path.clone();
        let path = self.path_of(name)?;
        blocking(move || fs::remove_file(path).and_then(|()| files::flush_folder(&folder))).await
    }

    /// Fails with `StorageFull` if the disk has no more free space than `RESERVE`.
    pub(super) fn check_free_space(&self) -> io::Result<()> {
        if self.usable_space() == Some(0) {
            let text = format!("the disk of {} is nearly full", self.path.display());
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }

    /// The free space above the reserve, if it is known.
    pub(in crate::media) fn usable_space(&self) -> Option<u64> {
        // The nearest folder that exists is on the disk where the rest will be.
        let path = std::path::absolute(&self.path).ok()?;
        Some(
            path.ancestors()
                .find_map(self.free_space)?
                .saturating_sub(RESERVE),
        )
    }
}

/// Reads up to `CHUNK` bytes, and returns them with the reader of the remaining bytes.
fn next_chunk(mut rest: io::Take<File>) -> io::Result<(Bytes, io::Take<File>)> {
    let mut chunk = vec![0; usize::try_from(rest.limit()).map_or(CHUNK, |left| left.min(CHUNK))];
    rest.read_exact(&mut chunk)?;
    Ok((chunk.into(), rest))
}
