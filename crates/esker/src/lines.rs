//! Files of JSON lines. The extension chooses gzip or zstd; `-` is standard input or output.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufWriter, Read, Write},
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
pub(crate) fn is_pipe(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns `true` if writing to this path would destroy a file. A pipe or a device has nothing to lose.
pub(crate) fn is_existing_file(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_file())
}

/// Returns `true` if a file is a SQLite database, or the log or the index of one. Call this before the process opens a store:
/// closing a descriptor of the file would drop SQLite's locks.
pub(crate) fn is_database(path: &Path) -> io::Result<bool> {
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
pub(crate) fn open<R: Read + Send + 'static>(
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

/// The result of [`read_line`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// A line was appended, without its line end.
    Whole,
    /// A line was too long and was skipped.
    TooLong,
    /// The input has ended.
    End,
}

/// Appends the next line to `into` if it has at most `bound` bytes.
pub(crate) fn read_line(input: &mut impl BufRead, bound: usize, into: &mut Vec<u8>) -> io::Result<Line> {
    let start = into.len();
    let read = input.take(bound as u64 + 1).read_until(b'\n', into)?;
    if into.last() == Some(&b'\n') && read > 0 {
        into.pop();
        return Ok(Line::Whole);
    }
    match read {
        0 => Ok(Line::End),
        _ if read <= bound => Ok(Line::Whole),
        _ => {
            into.truncate(start);
            input.skip_until(b'\n')?;
            Ok(Line::TooLong)
        }
    }
}

/// A file, or standard output, for writing lines.
pub(crate) enum Output {
    /// Uncompressed.
    Plain(BufWriter<Box<dyn Write + Send>>),
    /// Compressed with gzip.
    Gzip(BufWriter<GzEncoder<Box<dyn Write + Send>>>),
    /// Compressed with zstd.
    Zstd(BufWriter<zstd::stream::write::Encoder<'static, Box<dyn Write + Send>>>),
}

const BUFFER: usize = 1 << 18;

impl Output {
    /// Creates the file, which only its owner can read. An existing file is an error, unless `overwrite` is set.
    pub(crate) fn create(path: &Path, overwrite: bool) -> io::Result<Self> {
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
    pub(crate) fn line(&mut self, line: &[u8]) -> io::Result<()> {
        let writer: &mut dyn Write = match self {
            Self::Plain(writer) => writer,
            Self::Gzip(writer) => writer,
            Self::Zstd(writer) => writer,
        };
        writer.write_all(line)?;
        writer.write_all(b"\n")
    }

    /// Writes all buffered lines and the end of the compressed stream.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(mut writer) => writer.flush(),
            Self::Gzip(writer) => writer.into_inner()?.finish()?.flush(),
            Self::Zstd(writer) => writer.into_inner()?.finish()?.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::{Line, read_line};

    #[test]
    fn a_line_that_is_too_long_is_skipped() {
        let mut input = BufReader::with_capacity(3, &b"one\n\nfour5\n12345\nlast"[..]);
        let mut next = || {
            let mut line = b">".to_vec();
            let found = read_line(&mut input, 5, &mut line).unwrap();
            (found, String::from_utf8(line).unwrap())
        };
        assert_eq!(next(), (Line::Whole, ">one".into()));
        assert_eq!(next(), (Line::Whole, ">".into()));
        assert_eq!(next(), (Line::Whole, ">four5".into()));
        assert_eq!(next(), (Line::Whole, ">12345".into()));
        assert_eq!(next(), (Line::Whole, ">last".into()));
        assert_eq!(next(), (Line::End, ">".into()));
        let mut input = &b"123456\nnext\n"[..];
        let mut line = Vec::new();
        assert_eq!(read_line(&mut input, 5, &mut line).unwrap(), Line::TooLong);
        assert_eq!(read_line(&mut input, 5, &mut line).unwrap(), Line::Whole);
        assert_eq!(line, b"next");
    }
}
