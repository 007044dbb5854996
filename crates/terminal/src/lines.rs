//! Files of JSON lines. The extension chooses gzip or zstd; `-` is standard input or output.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufWriter, IsTerminal as _, Read, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use flate2::{read::MultiGzDecoder, write::GzEncoder};

/// The compression of a file, by its extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    fn of(path: &Path) -> Self {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("gz") => Self::Gzip,
            Some("zst" | "zstd") => Self::Zstd,
            _ => Self::None,
        }
    }
}

/// Returns `true` if a path stands for standard input or output.
pub fn is_pipe(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns `true` if writing to this path would destroy a file. A pipe or a device has nothing to lose.
pub fn is_existing_file(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_file())
}

/// Returns `true` if a file is a SQLite database, or the log or the index of one. Call this before the process opens a store:
/// closing a descriptor of the file would drop SQLite's locks.
pub fn is_database(path: &Path) -> io::Result<bool> {
    const DATABASE: &[u8] = b"SQLite format 3\0";
    const LOG: &[u8] = &[0x37, 0x7f, 0x06];
    if !is_existing_file(path) {
        return Ok(false);
    }
    let mut head = Vec::with_capacity(DATABASE.len());
    File::open(path)?
        .take(DATABASE.len() as u64)
        .read_to_end(&mut head)?;
    Ok(head == DATABASE || head.starts_with(LOG) || path.as_os_str().as_encoded_bytes().ends_with(b"-shm"))
}

/// Opens a file for reading. `wrap` gets the reader of the bytes before they are decompressed.
pub fn open<R: Read + Send + 'static>(
    path: &Path,
    wrap: impl FnOnce(Box<dyn Read + Send>) -> R,
) -> io::Result<Box<dyn Read + Send>> {
    if is_pipe(path) {
        return Ok(Box::new(wrap(Box::new(io::stdin()))));
    }
    let raw = wrap(Box::new(File::open(path)?));
    Ok(match Compression::of(path) {
        Compression::None => Box::new(raw),
        Compression::Gzip => Box::new(MultiGzDecoder::new(io::BufReader::with_capacity(1 << 16, raw))),
        Compression::Zstd => Box::new(zstd::stream::read::Decoder::new(raw)?),
    })
}

/// A file, or standard output, for writing lines.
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
}

const BUFFER: usize = 1 << 18;

impl Output {
    /// Creates the file, which only its owner can read. An existing file is an error, unless `overwrite` is set.
    pub fn create(path: &Path, overwrite: bool) -> io::Result<Self> {
        if is_pipe(path) && io::stdout().is_terminal() {
            return Ok(Self::Terminal);
        }
        if is_pipe(path) {
            return Ok(Self::Plain(BufWriter::with_capacity(
                BUFFER,
                Box::new(io::stdout()),
            )));
        }
        if !overwrite && is_existing_file(path) {
            return Err(io::Error::other("it already exists; choose another file"));
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file: Box<dyn Write + Send> = Box::new(options.open(path)?);
        Ok(match Compression::of(path) {
            Compression::None => Self::Plain(BufWriter::with_capacity(BUFFER, file)),
            Compression::Gzip => Self::Gzip(BufWriter::with_capacity(
                BUFFER,
                GzEncoder::new(file, flate2::Compression::default()),
            )),
            Compression::Zstd => Self::Zstd(BufWriter::with_capacity(
                BUFFER,
                zstd::stream::write::Encoder::new(file, 0)?,
            )),
        })
    }

    /// Writes one line.
    pub fn line(&mut self, line: &[u8]) -> io::Result<()> {
        let writer: &mut dyn Write = match self {
            Self::Plain(writer) => writer,
            Self::Terminal => return crate::output::event(line),
            Self::Gzip(writer) => writer,
            Self::Zstd(writer) => writer,
        };
        writer.write_all(line)?;
        writer.write_all(b"\n")
    }

    /// Writes all buffered lines and the end of the compressed stream.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(mut writer) => writer.flush(),
            Self::Terminal => Ok(()),
            Self::Gzip(writer) => writer.into_inner()?.finish()?.flush(),
            Self::Zstd(writer) => writer.into_inner()?.finish()?.flush(),
        }
    }
}
