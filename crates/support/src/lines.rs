//! Files of JSON lines. The extension of a new file chooses its compression; `-` is standard input or output.

use std::{
    fs::{self, File},
    io::{self, BufWriter, IsTerminal as _, Read, Write},
    path::Path,
};

use bzip2::write::BzEncoder;
use flate2::write::GzEncoder;
use liblzma::write::XzEncoder;

use crate::{
    content::{self, Compression, Format},
    encoding::decoded,
    whole::WholeFile,
};

const UNSUPPORTED_EXTENSIONS: &[&str] = &[
    "7z", "br", "csv", "db", "lz", "lz4", "lzma", "parquet", "rar", "sql", "sqlite", "sqlite3", "tar",
    "tbz2", "tgz", "tsv", "txz", "xls", "xlsx", "xml", "yaml", "yml", "z", "zip",
];

/// The compression that a file's name asks for, and the extension before it in lower case.
///
/// It fails for a format that Esker does not write.
pub fn format_of_name(path: &Path) -> io::Result<(Option<Compression>, String)> {
    let name = path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    let mut extensions = name
        .split('.')
        .skip(1)
        .collect::<Vec<_>>()
        .into_iter()
        .rev()
        .peekable();

    let compression = match extensions.peek().copied() {
        Some("gz" | "gzip") => Some(Compression::Gzip),
        Some("zst" | "zstd") => Some(Compression::Zstd),
        Some("xz") => Some(Compression::Xz),
        Some("bz2" | "bzip2") => Some(Compression::Bzip2),
        _ => None,
    };

    // After a compression's extension, the format's is the second from the end.
    let extension = extensions
        .nth(usize::from(compression.is_some()))
        .unwrap_or_default();
    if UNSUPPORTED_EXTENSIONS.contains(&extension) {
        return Err(io::Error::other(format!(
            "Esker does not write .{extension} files; end the name with .jsonl, and add .gz, .zst, .xz or .bz2 to compress it"
        )));
    }
    Ok((compression, extension.to_owned()))
}

/// Returns `true` if a path stands for standard input or output.
pub fn is_pipe(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns `true` if writing to this path would destroy a file. A pipe or a device has nothing to lose.
pub fn is_existing_file(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_file())
}

/// Returns `true` if a file is a SQLite database, its write-ahead log, or its shared-memory file. Call this
/// before the process opens a store: closing a descriptor of the file would drop SQLite's locks.
pub fn is_database(path: &Path) -> io::Result<bool> {
    const DATABASE_MAGIC: &[u8] = b"SQLite format 3\0";
    const WAL_MAGIC_PREFIX: &[u8] = &[0x37, 0x7f, 0x06];
    if !is_existing_file(path) {
        return Ok(false);
    }

    let mut head = Vec::with_capacity(DATABASE_MAGIC.len());
    File::open(path)?
        .take(DATABASE_MAGIC.len() as u64)
        .read_to_end(&mut head)?;
    Ok(head == DATABASE_MAGIC
        || head.starts_with(WAL_MAGIC_PREFIX)
        || path.as_os_str().as_encoded_bytes().ends_with(b"-shm"))
}

/// Opens a file to read its text. `wrap` gets the reader of the bytes before they are decompressed.
pub fn open<R: Read + Send + 'static>(
    path: &Path,
    wrap: impl FnOnce(Box<dyn Read + Send>) -> R,
) -> io::Result<Box<dyn Read + Send>> {
    let raw = wrap(if is_pipe(path) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    });
    Ok(match content::recognise(raw)? {
        (Format::Compressed(compression), input) => Box::new(decoded(compression.decoder(input)?)),
        (_, input) => Box::new(decoded(input)),
    })
}

/// A file, or standard output, for writing lines. A file appears only when it is finished.
#[non_exhaustive]
pub enum Output {
    /// Uncompressed.
    Plain(BufWriter<Box<dyn Write + Send>>),
    /// Standard output on a terminal, where characters that would control it are escaped.
    Terminal,
    /// Compressed with gzip.
    Gzip(BufWriter<GzEncoder<Box<dyn Write + Send>>>),
    /// Compressed with zstd.
    Zstd(BufWriter<zstd::stream::write::Encoder<'static, Box<dyn Write + Send>>>),
    /// Compressed with xz.
    Xz(BufWriter<XzEncoder<Box<dyn Write + Send>>>),
    /// Compressed with bzip2.
    Bzip2(BufWriter<BzEncoder<Box<dyn Write + Send>>>),
    /// One of the other variants, writing to a file that gets its name when it is finished.
    Unfinished(Box<Output>, WholeFile),
}

const BUFFER_BYTES: usize = 1 << 18;

fn buffered<W: Write>(writer: W) -> BufWriter<W> {
    BufWriter::with_capacity(BUFFER_BYTES, writer)
}

impl Output {
    /// Creates the file, which only its owner can read. An existing file is an error, unless `overwrite` is set.
    pub fn create(path: &Path, overwrite: bool) -> io::Result<Self> {
        if is_pipe(path) {
            return if io::stdout().is_terminal() {
                Ok(Self::Terminal)
            } else {
                Self::new(Box::new(io::stdout()), None)
            };
        }

        if !overwrite && is_existing_file(path) {
            return Err(io::Error::other("it already exists; choose another file"));
        }

        let (compression, _) = format_of_name(path)?;
        let (whole, file) = WholeFile::create(path, overwrite)?;
        Ok(Self::Unfinished(
            Box::new(Self::new(Box::new(file), compression)?),
            whole,
        ))
    }

    /// Returns `true` if dropping this output discards all its lines. A pipe or a device gets them as they are written.
    pub fn is_atomic(&self) -> bool {
        matches!(self, Self::Unfinished(_, file) if file.is_atomic())
    }

    fn new(file: Box<dyn Write + Send>, compression: Option<Compression>) -> io::Result<Self> {
        Ok(match compression {
            None => Self::Plain(buffered(file)),
            // Level 1 is enough. The higher levels take ten times the memory, and the events' signatures do not
            // compress.
            Some(Compression::Xz) => Self::Xz(buffered(XzEncoder::new(file, 1))),
            Some(Compression::Bzip2) => {
                Self::Bzip2(buffered(BzEncoder::new(file, bzip2::Compression::default())))
            }
            Some(Compression::Gzip) => {
                Self::Gzip(buffered(GzEncoder::new(file, flate2::Compression::default())))
            }
            // Level 0 selects the default.
            Some(Compression::Zstd) => Self::Zstd(buffered(zstd::stream::write::Encoder::new(file, 0)?)),
        })
    }

    /// Writes one line.
    pub fn line(&mut self, line: &[u8]) -> io::Result<()> {
        let writer: &mut dyn Write = match self {
            Self::Plain(writer) => writer,
            Self::Terminal => return crate::output::event(line),
            Self::Gzip(writer) => writer,
            Self::Zstd(writer) => writer,
            Self::Xz(writer) => writer,
            Self::Bzip2(writer) => writer,
            Self::Unfinished(output, _) => return output.line(line),
        };
        writer.write_all(line)?;
        writer.write_all(b"\n")
    }

    /// Writes all buffered lines and the end of the compressed stream, and gives a file its name.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(mut writer) => writer.flush(),
            Self::Terminal => Ok(()),
            Self::Gzip(writer) => writer.into_inner()?.finish()?.flush(),
            Self::Zstd(writer) => writer.into_inner()?.finish()?.flush(),
            Self::Xz(writer) => writer.into_inner()?.finish()?.flush(),
            Self::Bzip2(writer) => writer.into_inner()?.finish()?.flush(),
            Self::Unfinished(output, file) => output.finish().and_then(|()| file.finish()),
        }
    }
}
