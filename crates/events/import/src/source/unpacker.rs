//! Unpacks a source, one compression or archive after the other, until it is text or a database (STORE-K08).

use std::{
    cell::Cell,
    io::{self, Read, Seek},
};

use esker_nostr::text::printable;
use esker_support::{
    content::{self, Format},
    encoding,
};
use indicatif::ProgressBar;
use tempfile::NamedTempFile;

use super::EntrySink;
use crate::{SourceError, database, splitter};

/// The maximum nesting depth of compressed files and archives.
pub(crate) const LAYERS_MAX: u32 = 4;
/// A source may unpack to this many times its size, plus [`UNPACKED_FREE`]. Real events shrink to a tenth at best.
const RATIO_MAX: u64 = 1_000;
/// The bytes that any source may unpack to, however small it is.
const UNPACKED_FREE: u64 = 64 << 20;

/// Unpacks one source, and counts its bytes to detect a decompression bomb.
pub(super) struct Unpacker<'b> {
    /// Counts the bytes that are read from the source.
    bar: &'b ProgressBar,
    start_position: u64,
    /// The bytes that all layers have yielded so far.
    unpacked: Cell<u64>,
}

impl<'b> Unpacker<'b> {
    pub(super) fn new(bar: &'b ProgressBar) -> Self {
        Self {
            bar,
            start_position: bar.position(),
            unpacked: Cell::new(0),
        }
    }

    /// Detects the format of `input`, which is inside `layers` archives or compressions, and reads it.
    pub(super) fn read_any(
        &self,
        name: &str,
        input: &mut dyn Read,
        layers: u32,
        sink: &mut impl EntrySink,
    ) -> Result<(), SourceError> {
        if layers > LAYERS_MAX {
            return Err(SourceError::TooManyLayers);
        }

        let (format, input) = content::recognise(LimitedReader {
            input,
            unpacker: self,
        })?;
        match format {
            Format::Compressed(compression) => {
                self.read_any(name, &mut compression.decoder(input)?, layers + 1, sink)
            }
            Format::Tar => {
                let mut archive = tar::Archive::new(input);
                for member in archive.entries()? {
                    let mut member = member?;
                    if member.header().entry_type().is_file() {
                        let path = member.path()?.to_string_lossy().into_owned();
                        self.read_member(name, &path, &mut member, layers, sink)?;
                    }
                }
                Ok(())
            }
            // Zip archives and databases need random access, so they are copied to a temporary file.
            Format::Zip => self.read_zip(name, spool(input)?.reopen()?, layers, sink),
            Format::Sqlite => {
                let folder = tempfile::tempdir()?;
                let copy = folder.path().join("copy");
                spool(input)?.persist(&copy).map_err(io::Error::from)?;
                database::read(&copy, sink)
            }
            Format::Unsupported(what) => Err(SourceError::Unsupported(what)),
            _ => Ok(splitter::split(encoding::decoded(input), sink)?),
        }
    }

    pub(super) fn read_zip(
        &self,
        name: &str,
        file: impl Read + Seek,
        layers: u32,
        sink: &mut impl EntrySink,
    ) -> Result<(), SourceError> {
        let mut archive = open_zip(file)?;
        for number in 0..archive.len() {
            let mut member = archive.by_index(number).map_err(SourceError::UnsupportedZip)?;
            if !member.is_dir() {
                let path = String::from_utf8_lossy(member.name_raw()).into_owned();
                self.read_member(name, &path, &mut member, layers, sink)?;
            }
        }
        Ok(())
    }

    /// Reads a file of an archive, unless its name says that it has no events.
    fn read_member(
        &self,
        archive: &str,
        path: &str,
        input: &mut dyn Read,
        layers: u32,
        sink: &mut impl EntrySink,
    ) -> Result<(), SourceError> {
        let name = path.rsplit('/').next().unwrap_or(path);

        // macOS adds these files to archives.
        if name.starts_with("._") || name == ".DS_Store" {
            return Ok(());
        }
        if is_attachment(name) {
            self.bar.suspend(|| {
                tracing::warn!(
                    "{archive}/{} is not read, as it is no file of events",
                    printable(path)
                );
            });
            return Ok(());
        }
        if name.ends_with("-wal") || name.ends_with("-shm") {
            return Err(SourceError::DatabaseInUse(printable(path)));
        }

        let name = format!("{archive}/{}", printable(path));
        sink.begin(&name)?;
        self.read_any(&name, input, layers + 1, sink)
            .map_err(|error| SourceError::InArchive(printable(path), Box::new(error)))
    }
}

pub(super) fn open_zip<R: Read + Seek>(file: R) -> Result<zip::ZipArchive<R>, SourceError> {
    zip::ZipArchive::new(file).map_err(SourceError::DamagedZip)
}

/// Returns `true` for the notes and the media that backups have beside their events.
fn is_attachment(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let (stem, extension) = name.rsplit_once('.').unwrap_or((&name, ""));
    matches!(stem, "readme" | "license")
        || matches!(
            extension,
            "png" | "jpg" | "jpeg" | "gif" | "webp" | "svg" | "mp3" | "mp4" | "webm" | "mov" | "pdf"
        )
}

/// Copies the input to a temporary file.
fn spool(mut input: impl Read) -> Result<NamedTempFile, SourceError> {
    let mut file = NamedTempFile::new().map_err(SourceError::TemporaryCopy)?;
    io::copy(&mut input, &mut file).map_err(SourceError::TemporaryCopy)?;
    Ok(file)
}

/// A reader that fails once its source has unpacked to more than [`RATIO_MAX`] allows.
struct LimitedReader<'u, R> {
    input: R,
    unpacker: &'u Unpacker<'u>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Unpacker {
            bar,
            start_position,
            unpacked,
        } = self.unpacker;
        let read = self.input.read(buffer)?;
        unpacked.set(unpacked.get() + read as u64);

        if unpacked.get()
            > UNPACKED_FREE + RATIO_MAX.saturating_mul(bar.position().saturating_sub(*start_position))
        {
            return Err(io::Error::other(format!(
                "it unpacks to more than {RATIO_MAX} times its size; if that is right, unpack it first"
            )));
        }
        Ok(read)
    }
}
