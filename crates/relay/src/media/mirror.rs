//! Gives another folder the bytes of a store's files, for a backup, a restore or a copy (RELAY-147).

use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    path::{Path, PathBuf},
    sync::Arc,
};

use esker_events_api::EventStore;
use esker_nostr::hex;
use esker_support::files;
use sha2::{Digest as _, Sha256};
use tokio::task::spawn_blocking;

use super::{
    Folder,
    catalog::{FILES, File, Records},
    storage::{CHUNK, is_name},
};
use crate::{file_counts::FileCounts, services::ServiceError};

/// A folder, and the sources of the files that it lacks.
pub struct FileMirror {
    /// The destination. Copies leave as much of its space free as uploads do.
    pub folder: Folder,
    /// The folders that may have the files.
    pub sources: Vec<PathBuf>,
    /// Compares each file's hash, instead of only its size.
    pub verifies: bool,
    /// Only counts the files.
    pub is_dry_run: bool,
    /// Decides whether a source file may be hard-linked instead of copied. Files never change, so a link serves as well.
    pub may_link: Box<dyn Fn(&Path) -> bool + Send + Sync>,
}

impl FileMirror {
    /// Gives the folder each file of the store that it lacks.
    pub async fn fill(self, store: &dyn EventStore) -> Result<FileCounts, ServiceError> {
        let mut records = Records::new(store, FILES);
        let mut counts = FileCounts::default();
        let mirror = Arc::new(self);
        while let Some(page) = records.next().await? {
            let mirror = Arc::clone(&mirror);
            counts = spawn_blocking(move || mirror.fill_page(&page, counts)).await??;
        }
        Ok(counts)
    }

    /// Handles one page of records. Each has its key, which is the prefix `FILES` and the hash, and its JSON. Returns
    /// `before` with this page's counts added.
    fn fill_page(&self, page: &[(String, Vec<u8>)], before: FileCounts) -> io::Result<FileCounts> {
        let folder = &self.folder.path;
        let mut counts = before;
        for (name, record) in page {
            let hash = &name[FILES.len()..];
            // `is_name` accepts only names that the relay could have generated, so a damaged record forms no path.
            match serde_json::from_slice(record)
                .ok()
                .filter(|file: &File| is_name(&file.name))
            {
                Some(file) if self.is_intact(hash, &file, &folder.join(&file.name)) => counts.present += 1,
                Some(file) if self.add(hash, &file)? => {
                    counts.present += 1;
                    counts.added += 1;
                }
                _ => counts.missing += 1,
            }
        }

        if counts.added > before.added && !self.is_dry_run {
            files::flush_folder(folder)?;
        }
        Ok(counts)
    }

    fn is_intact(&self, hash: &str, file: &File, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|found| found.len() == file.size)
            && (!self.verifies || hash_of(path).is_ok_and(|found| found == hash))
    }

    /// Links or copies a file into the folder. Returns `false` if no source has a readable copy.
    fn add(&self, hash: &str, file: &File) -> io::Result<bool> {
        let copies: Vec<_> = self
            .sources
            .iter()
            .map(|source| source.join(&file.name))
            .filter(|copy| self.is_intact(hash, file, copy) && fs::File::open(copy).is_ok())
            .collect();
        let Some(first) = copies.first() else {
            return Ok(false);
        };
        if self.is_dry_run {
            return Ok(true);
        }

        // The file gets its name only once it is complete.
        files::create_private_folder(&self.folder.path)?;
        let path = self.folder.path.join(&file.name);
        let unfinished = path.with_extension("unfinished");
        let _missing = fs::remove_file(&unfinished);
        let is_linked = copies
            .iter()
            .any(|copy| (self.may_link)(copy) && fs::hard_link(copy, &unfinished).is_ok());
        if !is_linked && let Err(error) = self.copy(first, &unfinished, file.size) {
            let _missing = fs::remove_file(&unfinished);
            // If the source is gone, its owner has just deleted the file, which then counts as missing.
            return if first.exists() { Err(error) } else { Ok(false) };
        }
        fs::rename(unfinished, path).map(|()| true)
    }

    /// Copies a file and flushes it. Fails if that would use the disk space that is reserved for the event store.
    fn copy(&self, from: &Path, to: &Path, size: u64) -> io::Result<()> {
        if self
            .folder
            .usable_space()
            .is_some_and(|free_space| free_space < size)
        {
            return Err(io::Error::other(
                "they would leave less than 512 MiB free; make room, and run this again",
            ));
        }
        fs::copy(from, to)?;
        fs::File::options().write(true).open(to)?.sync_all()
    }
}

fn hash_of(path: &Path) -> io::Result<String> {
    let mut file = BufReader::with_capacity(CHUNK, fs::File::open(path)?);
    let mut hash = Sha256::new();
    while !file.fill_buf()?.is_empty() {
        hash.update(file.buffer());
        file.consume(file.buffer().len());
    }
    Ok(hex::encode(&hash.finalize()))
}
