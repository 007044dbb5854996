//! Opens a source of events, and passes it to the reader for its format (STORE-K08).

mod unpacker;

use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    path::{Path, PathBuf},
};

use esker_support::{
    content::{self, Format},
    lines,
};
use indicatif::ProgressBar;

pub(crate) use self::unpacker::LAYERS_MAX;
use self::unpacker::{Unpacker, open_zip};
use crate::{ImportError, SourceError, database};

/// The receiver of the entries of sources. An error stops the reading.
pub(super) trait EntrySink {
    /// Names the source of the next entries.
    fn begin(&mut self, source: &str) -> io::Result<()>;

    /// Takes the text of what may be an event, or the reason why the entry at this line is invalid.
    fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> io::Result<()>;

    /// Passes on the entries so far, because the input may pause.
    fn flush(&mut self) -> io::Result<()>;
}

/// A file with events, or `-` for standard input.
pub struct ImportSource {
    path: PathBuf,
    /// `None` for a stream that can be read only once.
    file: Option<RegularFile>,
}

#[derive(Clone, Copy)]
struct RegularFile {
    format: Format,
    bytes: u64,
}

impl ImportSource {
    /// Detects a file's format, so that an unusable file is an error before any work begins.
    ///
    /// Call this before the store is opened. If the path names the store's own file, closing it here would
    /// drop SQLite's locks.
    pub fn examine(path: PathBuf) -> Result<Self, ImportError> {
        let file = Self::examine_file(&path)
            .map_err(|error| ImportError::Source(path.display().to_string(), error))?;
        Ok(Self { path, file })
    }

    fn examine_file(path: &Path) -> Result<Option<RegularFile>, SourceError> {
        if lines::is_pipe(path) {
            return Ok(None);
        }

        let data = fs::metadata(path)?;
        if data.is_dir() && path.join("data.mdb").exists() {
            return Err(SourceError::Unsupported(
                "a folder with an LMDB database; for strfry's, run `strfry export | esker import -`",
            ));
        } else if data.is_dir() {
            return Err(SourceError::Folder(path.to_owned()));
        } else if !data.is_file() {
            return Ok(None);
        }

        let (format, _) = content::recognise(File::open(path)?)?;
        // Open a database or an archive once, only to find out whether it is usable.
        match format {
            Format::Sqlite => drop(database::open(path)?),
            Format::Zip => drop(open_zip(File::open(path)?)?),
            Format::Unsupported(what) => return Err(SourceError::Unsupported(what)),
            _ => {}
        }
        Ok(Some(RegularFile {
            format,
            bytes: data.len(),
        }))
    }

    /// The bytes that the progress bar will count, if they are known.
    pub fn bytes(&self) -> Option<u64> {
        self.file
            .filter(|file| file.format != Format::Sqlite)
            .map(|file| file.bytes)
    }

    /// Passes all entries of the source to the sink.
    pub(super) fn read(&self, bar: &ProgressBar, sink: &mut impl EntrySink) -> Result<(), ImportError> {
        let is_pipe = lines::is_pipe(&self.path);
        let name = if is_pipe {
            "standard input".into()
        } else {
            self.path.to_string_lossy()
        };

        let unpacker = Unpacker::new(bar);
        let mut read = || {
            sink.begin(&name)?;
            match self.file.map(|file| file.format) {
                Some(Format::Sqlite) => database::read(&self.path, sink),
                Some(Format::Zip) => {
                    let file = File::open(&self.path)?;
                    unpacker.read_zip(&name, ProgressFile { file, bar }, 0, sink)
                }
                _ if is_pipe => unpacker.read_any(&name, &mut bar.wrap_read(io::stdin()), 0, sink),
                _ => unpacker.read_any(&name, &mut bar.wrap_read(File::open(&self.path)?), 0, sink),
            }
        };
        read().map_err(|error| ImportError::Source(name.into_owned(), error))
    }
}

/// A file whose reads advance a progress bar by their length, even after a seek.
struct ProgressFile<'b> {
    file: File,
    bar: &'b ProgressBar,
}

impl Read for ProgressFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect(|read| self.bar.inc(*read as u64))
    }
}

impl Seek for ProgressFile<'_> {
    fn seek(&mut self, position: io::SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
