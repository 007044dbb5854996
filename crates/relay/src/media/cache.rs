//! A cache of small files (RELAY-140). Fetching one from the storage is about a third of the cost of its download.
//!
//! It holds only bytes. Whether a file exists, and who may read it, is decided anew for each request.

use std::{io, ops::Range, sync::LazyLock, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quick_cache::{Weighter, sync::Cache};
use tokio::time::Instant;

use super::{
    catalog::File,
    storage::{CHUNK, Chunks, Storage},
};

/// The cache's size in bytes.
const CAPACITY: u64 = 4 << 20;

/// The number of files that the cache is expected to hold.
const FILES: usize = 128;

/// The bytes that an entry takes besides its content.
const OVERHEAD: u64 = 256;

/// Entries expire, so that a file's loss or repair in the storage shows.
const LIFETIME: Duration = Duration::from_secs(10);

/// The cached files, by their names in the storage. Names are random and never reused, so all relays of a process share
/// one cache.
static CACHE: LazyLock<Cache<String, Entry, ByteWeighter>> =
    LazyLock::new(|| Cache::with_weighter(FILES, CAPACITY, ByteWeighter));

#[derive(Clone)]
struct Entry {
    content: Bytes,
    read_at: Instant,
}

#[derive(Clone)]
struct ByteWeighter;

impl Weighter<String, Entry> for ByteWeighter {
    fn weight(&self, _: &String, entry: &Entry) -> u64 {
        entry.content.len() as u64 + OVERHEAD
    }
}

/// Reads a range of a file. It uses the cache only for a whole file of at most one chunk.
pub(super) async fn read(storage: &Storage, file: &File, range: Range<u64>) -> io::Result<Chunks> {
    if file.size > CHUNK as u64 || range != (0..file.size) {
        return storage.read(&file.name, range).await;
    }

    let entry = match CACHE.get(&file.name) {
        Some(entry) if entry.read_at.elapsed() < LIFETIME => entry,
        _ => {
            let chunks: Vec<Bytes> = storage.read(&file.name, range).await?.try_collect().await?;
            let entry = Entry {
                // A copy, since a chunk from a bucket may keep a larger buffer alive.
                content: chunks.concat().into(),
                read_at: Instant::now(),
            };
            CACHE.insert(file.name.clone(), entry.clone());
            entry
        }
    };
    Ok(stream::iter([Ok(entry.content)]).boxed())
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs};

    use tokio::time::advance;

    use super::*;
    use crate::media::{Folder, storage::new_name};

    #[tokio::test(start_paused = true)]
    async fn relay_140_small_files_are_cached_for_ten_seconds_in_4_mib() {
        let folder = tempfile::tempdir().unwrap();
        let storage = Storage::Folder(Folder {
            path: folder.path().to_owned(),
            free_space: |_| None,
        });
        let content = async |file: &File, range| {
            let chunks = read(&storage, file, range).await.ok()?;
            Some(chunks.try_collect::<Vec<_>>().await.unwrap().concat())
        };
        let read_and_lose = async |size: usize| {
            let file = File {
                name: new_name(),
                size: size as u64,
                media_type: String::new(),
                is_inline: false,
                is_encrypted: false,
                is_tracked: true,
                owners: BTreeMap::new(),
            };
            let path = folder.path().join(&file.name);
            fs::write(&path, vec![7; size]).unwrap();
            assert_eq!(content(&file, 0..2).await, Some(vec![7; 2]));
            assert_eq!(content(&file, 0..file.size).await, Some(vec![7; size]));
            fs::remove_file(path).unwrap();
            file
        };

        let small = read_and_lose(128 << 10).await;
        let large = read_and_lose((128 << 10) + 1).await;
        advance(Duration::from_millis(9999)).await;
        assert_eq!(content(&small, 0..small.size).await, Some(vec![7; 128 << 10]));
        assert_eq!(content(&large, 0..large.size).await, None);
        advance(Duration::from_millis(1)).await;
        assert_eq!(content(&small, 0..small.size).await, None);

        for _ in 0..100 {
            read_and_lose(128 << 10).await;
        }
        assert!((16..32).contains(&CACHE.len()), "{} files", CACHE.len());
    }
}
