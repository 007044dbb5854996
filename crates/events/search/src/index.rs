//! The tantivy index for full-text search: opening its folder, reading its newest state, and taking its write lock.
//!
//! The index is derived from the store's change log, so a damaged one is deleted and rebuilt. Several processes may
//! read one folder, and the one with the write lock updates it.

use std::{fs, io, path::Path, str::FromStr};

use esker_events_api::{Error, LogPosition};
use tantivy::{
    Index, IndexReader, ReloadPolicy, Searcher, TantivyError,
    directory::{MmapDirectory, error::LockError},
    index::SegmentId,
    indexer::IndexWriterOptions,
    tokenizer::TextAnalyzer,
};

use crate::{
    failed,
    merging::BoundedMerges,
    schema::{Fields, TOKENIZER_NAME, WordTokenizer},
    writer::Writer,
};

/// The version of the index's format, which includes how texts are split into words. An index with another
/// version is rebuilt.
const FORMAT: u32 = 2;

/// The beginnings of the names of an index's files, apart from its segments.
const FILES: [&str; 4] = ["meta.json", ".managed.json", ".tantivy-", ".tmp"];

/// The progress of indexing, which each commit stores as its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommitState {
    /// The changes of the log up to here are in the index.
    pub(crate) at: LogPosition,
    /// The index is being built again, and has never reached the end of the log.
    pub(crate) is_rebuilding: bool,
}

impl CommitState {
    pub(crate) fn to_text(self) -> String {
        let word = if self.is_rebuilding {
            "rebuilding"
        } else {
            "complete"
        };
        format!("{FORMAT} {word} {}", self.at)
    }
}

impl FromStr for CommitState {
    type Err = ();

    /// Fails for the payload of another [`FORMAT`].
    fn from_str(text: &str) -> Result<Self, ()> {
        let rest = text.strip_prefix(&format!("{FORMAT} ")).ok_or(())?;
        let (word, at) = rest.split_once(' ').ok_or(())?;
        Ok(Self {
            at: at.parse().map_err(drop)?,
            is_rebuilding: word == "rebuilding",
        })
    }
}

/// An index, in a folder or in memory.
#[derive(Clone)]
pub(crate) struct EventIndex {
    index: Index,
    reader: IndexReader,
    fields: Fields,
}

impl EventIndex {
    /// Opens the index in a folder, which is created if it is missing. One that cannot be read is removed.
    pub(crate) fn open(folder: &Path) -> Result<Self, Error> {
        if let Err(error) = esker_support::files::create_private_folder(folder) {
            return Err(failed(error));
        }
        Self::open_files(folder).or_else(|error| match error {
            TantivyError::LockFailure(..) | TantivyError::IoError(_) | TantivyError::SystemError(_) => {
                Err(failed(error))
            }
            unreadable => {
                tracing::warn!(
                    folder = %folder.display(),
                    error = %unreadable,
                    "rebuilding the search index because it cannot be read"
                );
                remove_files(folder).map_err(failed)?;
                Self::open_files(folder).map_err(failed)
            }
        })
    }

    /// Opens or creates the index in an existing folder. Unlike `open`, it never removes an unreadable one.
    pub(crate) fn open_files(folder: &Path) -> tantivy::Result<Self> {
        let (fields, schema) = Fields::new();
        let index = Index::open_or_create(MmapDirectory::open(folder)?, schema)?;
        Self::new(index, fields)
    }

    /// An empty index in memory.
    pub(crate) fn in_memory() -> Result<Self, Error> {
        let (fields, schema) = Fields::new();
        Self::new(Index::create_in_ram(schema), fields).map_err(failed)
    }

    fn new(index: Index, fields: Fields) -> tantivy::Result<Self> {
        index
            .tokenizers()
            .register(TOKENIZER_NAME, TextAnalyzer::from(WordTokenizer));
        let reader = index
            .reader_builder()
            .reload_policy(ReloadPolicy::Manual)
            .try_into()?;
        Ok(Self {
            index,
            reader,
            fields,
        })
    }

    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    /// The state of the newest commit, if there is one and its format is known.
    pub(crate) fn state(&self) -> Result<Option<CommitState>, Error> {
        let payload = self.index.load_metas().map_err(failed)?.payload;
        Ok(payload.and_then(|text| text.parse().ok()))
    }

    /// The newest commit, for searches, with its state. Another process may have made it.
    pub(crate) fn last_commit(&self) -> Result<(Searcher, Option<CommitState>), Error> {
        loop {
            let state = self.state()?;
            self.reader.reload().map_err(failed)?;
            // A commit in between would belong to another state.
            if self.state()? == state {
                return Ok((self.reader.searcher(), state));
            }
        }
    }

    /// Opens the index in a folder, with its writer unless another process holds the write lock. The holder of
    /// the lock removes a damaged index.
    pub(crate) fn open_to_write(folder: &Path, memory: usize) -> Result<(Self, Option<Writer>), Error> {
        let index = Self::open(folder)?;
        let Some(writer) = index.writer(memory)? else {
            return Ok((index, None));
        };
        // The write lock keeps other processes from changing the files during this check.
        if index.is_intact() {
            return Ok((index, Some(writer)));
        }

        tracing::warn!(folder = %folder.display(), "rebuilding the search index because it is damaged");
        remove_files(folder).map_err(failed)?;
        drop(writer);

        let index = Self::open(folder)?;
        let writer = index.writer(memory)?;
        Ok((index, writer))
    }

    /// True if all files are as they were written.
    pub(crate) fn is_intact(&self) -> bool {
        let damaged = self.index.validate_checksum();
        damaged.is_ok_and(|files| files.is_empty())
    }

    /// The segments of the newest commit.
    pub(crate) fn segments(&self) -> Result<Vec<SegmentId>, Error> {
        self.index.searchable_segment_ids().map_err(failed)
    }

    /// Takes the index's write lock. Returns `None` while another process holds it.
    ///
    /// `memory` is the writer's budget in bytes.
    pub(crate) fn writer(&self, memory: usize) -> Result<Option<Writer>, Error> {
        let options = IndexWriterOptions::builder()
            .memory_budget_per_thread(memory)
            .num_merge_threads(1);
        match self.index.writer_with_options(options.build()) {
            Ok(writer) => {
                writer.set_merge_policy(Box::new(BoundedMerges));
                Writer::new(writer, self.fields, self.state()?).map(Some)
            }
            Err(TantivyError::LockFailure(LockError::LockBusy, _)) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }
}

/// Removes the files of an index. Fails without removing any if the folder also has other files.
fn remove_files(folder: &Path) -> io::Result<()> {
    let entries: Vec<_> = fs::read_dir(folder)?.collect::<Result<_, _>>()?;

    // The name of a segment's file is its id of 32 hex digits, and an extension.
    let is_ours = |name: &str| {
        let segment = name.split_once('.').is_some_and(|(id, _)| id.len() == 32);
        segment || FILES.iter().any(|beginning| name.starts_with(beginning))
    };
    if let Some(other) = entries
        .iter()
        .find(|entry| !is_ours(&entry.file_name().to_string_lossy()))
    {
        let other = other.path();
        return Err(io::Error::other(format!(
            "{} does not belong to a search index",
            other.display()
        )));
    }
    entries.iter().try_for_each(|entry| fs::remove_file(entry.path()))
}
