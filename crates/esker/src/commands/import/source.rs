//! Unpacks a source of events, layer by layer, until it is text or a database (STORE-K08).

use std::{
    cell::Cell,
    fs::{self, File},
    io::{self, Read, Seek},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use esker_terminal::{
    content::{self, Format},
    text,
};
use indicatif::ProgressBar;
use tempfile::NamedTempFile;

use super::{database, splitter};
use crate::{lines, output::printable};

/// The most compressions and archives within each other.
const LAYERS_MAX: u32 = 4;
/// A source may unpack to this many times its size, plus [`UNPACKED_FREE`]. Real events shrink to a tenth at best.
const RATIO_MAX: u64 = 1_000;
const UNPACKED_FREE: u64 = 64 << 20;

/// The receiver of the entries of sources. An error stops the reading.
pub(super) trait Sink {
    /// Names the source of the next entries.
    fn begin(&mut self, source: &str) -> io::Result<()>;

    /// Takes the text of what may be an event, or the reason why the entry at this line is none.
    fn add(&mut self, line: u64, entry: Result<&[u8], String>) -> io::Result<()>;

    /// Passes on the entries so far, because the input may pause.
    fn flush(&mut self) -> io::Result<()>;
}

/// An argument of `import`.
pub(super) struct Source {
    path: PathBuf,
    /// The format and the size of a regular file.
    file: Option<(Format, u64)>,
}

impl Source {
    /// Looks at a file, so that a wrong one is an error before any work begins. Call this before the store is opened, because
    /// closing the store's own file would drop SQLite's locks.
    pub(super) fn examine(path: PathBuf) -> anyhow::Result<Self> {
        let file = Self::examine_file(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path, file })
    }

    fn examine_file(path: &Path) -> anyhow::Result<Option<(Format, u64)>> {
        if lines::is_pipe(path) {
            return Ok(None);
        }
        let data = fs::metadata(path)?;
        if data.is_dir() && path.join("data.mdb").exists() {
            bail!("it is a folder with an LMDB database; for strfry's, run `strfry export | esker import -`");
        } else if data.is_dir() {
            bail!(
                "it is a folder; name the files in it, as in {}",
                path.join("*").display()
            );
        } else if !data.is_file() {
            return Ok(None);
        }
        let (format, _) = content::recognise(File::open(path)?)?;
        match format {
            Format::Sqlite => drop(database::open(path)?),
            Format::Zip => drop(open_zip(File::open(path)?)?),
            Format::Unsupported(what) => bail!("it is {what}"),
            _ => {}
        }
        Ok(Some((format, data.len())))
    }

    /// The bytes that the progress bar will count, if they are known.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.file
            .filter(|(format, _)| *format != Format::Sqlite)
            .map(|(_, bytes)| bytes)
    }

    /// Passes on all its entries.
    pub(super) fn read(&self, bar: &ProgressBar, sink: &mut impl Sink) -> anyhow::Result<()> {
        let is_pipe = lines::is_pipe(&self.path);
        let name = if is_pipe {
            "standard input".into()
        } else {
            self.path.to_string_lossy()
        };
        let unpacking = Unpacking {
            bar,
            before: bar.position(),
            unpacked: Cell::new(0),
        };
        let mut read = || {
            sink.begin(&name)?;
            match self.file {
                Some((Format::Sqlite, _)) => database::read(&self.path, sink),
                Some((Format::Zip, _)) => {
                    unpacking.zip(&name, Counted(File::open(&self.path)?, bar), 0, sink)
                }
                _ if is_pipe => unpacking.any(&name, &mut bar.wrap_read(io::stdin()), 0, sink),
                _ => unpacking.any(&name, &mut bar.wrap_read(File::open(&self.path)?), 0, sink),
            }
        };
        read().with_context(|| format!("cannot read {name}"))
    }
}

/// The unpacking of one source.
struct Unpacking<'b> {
    /// Counts the bytes that are read from the source.
    bar: &'b ProgressBar,
    before: u64,
    unpacked: Cell<u64>,
}

impl Unpacking<'_> {
    fn any(&self, name: &str, input: &mut dyn Read, layers: u32, sink: &mut impl Sink) -> anyhow::Result<()> {
        if layers > LAYERS_MAX {
            bail!("it is packed more than {LAYERS_MAX} times; unpack it first");
        }
        let (format, input) = content::recognise(Limited {
            input,
            unpacking: self,
        })?;
        match format {
            Format::Compressed(compression) => {
                self.any(name, &mut compression.decoder(input)?, layers + 1, sink)
            }
            Format::Tar => {
                let mut archive = tar::Archive::new(input);
                for member in archive.entries()? {
                    let mut member = member?;
                    if member.header().entry_type().is_file() {
                        let path = member.path()?.to_string_lossy().into_owned();
                        self.member(name, &path, &mut member, layers, sink)?;
                    }
                }
                Ok(())
            }
            // These two cannot be read from front to back.
            Format::Zip => self.zip(name, spool(input)?.reopen()?, layers, sink),
            Format::Sqlite => {
                let folder = tempfile::tempdir()?;
                let copy = folder.path().join("copy");
                spool(input)?.persist(&copy)?;
                database::read(&copy, sink)
            }
            Format::Unsupported(what) => bail!("it is {what}"),
            _ => splitter::split(text::decoded(input)?, sink),
        }
    }

    fn zip(
        &self,
        name: &str,
        file: impl Read + Seek,
        layers: u32,
        sink: &mut impl Sink,
    ) -> anyhow::Result<()> {
        let mut archive = open_zip(file)?;
        for number in 0..archive.len() {
            let mut member = archive
                .by_index(number)
                .context("unpack it with `unzip` or `7z x`")?;
            if !member.is_dir() {
                let path = String::from_utf8_lossy(member.name_raw()).into_owned();
                self.member(name, &path, &mut member, layers, sink)?;
            }
        }
        Ok(())
    }

    /// Reads a file of an archive, unless its name says that it has no events.
    fn member(
        &self,
        archive: &str,
        path: &str,
        input: &mut dyn Read,
        layers: u32,
        sink: &mut impl Sink,
    ) -> anyhow::Result<()> {
        let name = path.rsplit('/').next().unwrap_or(path);
        if name.starts_with("._") || name == ".DS_Store" {
            return Ok(());
        }
        if is_enclosure(name) {
            self.bar.suspend(|| {
                tracing::warn!(
                    "{archive}/{} is not read, as it is no file of events",
                    printable(path)
                );
            });
            return Ok(());
        }
        if name.ends_with("-wal") || name.ends_with("-shm") {
            bail!(
                "{} belongs to a database that was in use; unpack the archive, and import the database's file",
                printable(path)
            );
        }
        let name = format!("{archive}/{}", printable(path));
        sink.begin(&name)?;
        self.any(&name, input, layers + 1, sink)
            .with_context(|| printable(path))
    }
}

fn open_zip<R: Read + Seek>(file: R) -> anyhow::Result<zip::ZipArchive<R>> {
    zip::ZipArchive::new(file).context("the zip archive is incomplete or damaged")
}

/// Returns `true` for the notes and the media that backups have beside their events.
fn is_enclosure(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let (stem, extension) = name.rsplit_once('.').unwrap_or((&name, ""));
    matches!(stem, "readme" | "license")
        || matches!(
            extension,
            "png" | "jpg" | "jpeg" | "gif" | "webp" | "svg" | "mp3" | "mp4" | "webm" | "mov" | "pdf"
        )
}

/// Copies the input to a temporary file.
fn spool(mut input: impl Read) -> anyhow::Result<NamedTempFile> {
    let mut file = NamedTempFile::new().context("cannot create a temporary copy; set TMPDIR")?;
    io::copy(&mut input, &mut file).context("cannot make a temporary copy in TMPDIR")?;
    Ok(file)
}

/// A file whose reads advance a progress bar, wherever they are.
struct Counted<'b>(File, &'b ProgressBar);

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|read| self.1.inc(*read as u64))
    }
}

impl Seek for Counted<'_> {
    fn seek(&mut self, place: io::SeekFrom) -> io::Result<u64> {
        self.0.seek(place)
    }
}

/// Fails once a source has unpacked to too much.
struct Limited<'u, R> {
    input: R,
    unpacking: &'u Unpacking<'u>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Unpacking {
            bar,
            before,
            unpacked,
        } = self.unpacking;
        let read = self.input.read(buffer)?;
        unpacked.set(unpacked.get() + read as u64);
        if unpacked.get() > UNPACKED_FREE + RATIO_MAX.saturating_mul(bar.position().saturating_sub(*before)) {
            return Err(io::Error::other(format!(
                "it unpacks to more than {RATIO_MAX} times its size; if that is right, unpack it first"
            )));
        }
        Ok(read)
    }
}
