//! Recognises a file by its first bytes, whatever its name, and decompresses it.

use std::io::{self, BufRead as _, BufReader, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use liblzma::{
    read::XzDecoder,
    stream::{CONCATENATED, Stream},
};

/// The number of bytes that tell the formats apart. A tar archive's signature ends there.
const SIGNATURE_BYTES: usize = 262;
const BUFFER: usize = 1 << 16;
/// `xz -9` needs half of this, and zstd has the same limit.
const XZ_MEMORY_MAX: u64 = 128 << 20;

/// The format of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// No other format.
    Text,
    /// A compressed stream.
    Compressed(Compression),
    /// A zip archive.
    Zip,
    /// A tar archive.
    Tar,
    /// A SQLite database.
    Sqlite,
    /// A format that Esker does not read, with its name and the remedy.
    Unsupported(&'static str),
}

/// A compression of one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// gzip.
    Gzip,
    /// Zstandard.
    Zstd,
    /// xz.
    Xz,
    /// bzip2.
    Bzip2,
}

impl Format {
    /// Recognises a format by the signature in a file's first bytes.
    fn of(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Self::Compressed(Compression::Gzip),
            // The second pattern is Zstandard's skippable frame, with which the output of `pzstd` begins.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Self::Compressed(Compression::Zstd)
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Compressed(Compression::Xz),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Self::Compressed(Compression::Bzip2),
            [b'P', b'K', 3 | 5 | 7, 4 | 6 | 8, ..] => Self::Zip,
            [b'7', b'z', 0xbc, 0xaf, ..] => Self::Unsupported("a 7z archive; unpack it with `7z x`"),
            [b'R', b'a', b'r', b'!', 0x1a, ..] => {
                Self::Unsupported("a RAR archive; unpack it with `unrar x`")
            }
            [0x04, 0x22, 0x4d, 0x18, ..] => {
                Self::Unsupported("compressed with LZ4; pipe it through `lz4 -dc`")
            }
            [b'P', b'G', b'D', b'M', b'P', ..] => {
                Self::Unsupported("a PostgreSQL dump; restore it, and export the events from there")
            }
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                Self::Unsupported("UTF-32 text; convert it with `iconv -f UTF-32 -t UTF-8`")
            }
            _ if head.starts_with(b"SQLite format 3\0") => Self::Sqlite,
            _ if head.get(16..20) == Some(&[0xde, 0xc0, 0xef, 0xbe]) => {
                Self::Unsupported("an LMDB database; for strfry's, run `strfry export | esker import -`")
            }
            // A tar header is padded with zero bytes, which text that happens to have `ustar` at this offset
            // lacks.
            _ if head.get(257..SIGNATURE_BYTES) == Some(b"ustar") && head.contains(&0) => Self::Tar,
            _ => Self::Text,
        }
    }
}

/// Returns the format of some input, and a reader of all of it. It waits for no more than one line of a slow pipe.
pub fn recognise<R: Read>(input: R) -> io::Result<(Format, impl Read + use<R>)> {
    let mut input = BufReader::with_capacity(BUFFER, input);
    let mut head = Vec::new();
    while head.len() < SIGNATURE_BYTES && !head.contains(&b'\n') {
        let available = input.fill_buf()?;
        let length = available.len().min(SIGNATURE_BYTES - head.len());
        if length == 0 {
            break;
        }
        head.extend_from_slice(&available[..length]);
        input.consume(length);
    }
    Ok((Format::of(&head), Cursor::new(head).chain(input)))
}

impl Compression {
    /// Decompresses the input, which may be several streams that were joined.
    pub fn decoder<R: Read>(self, input: R) -> io::Result<impl Read + use<R>> {
        Ok(match self {
            Self::Gzip => Decoder::Gzip(Box::new(MultiGzDecoder::new(input))),
            Self::Zstd => Decoder::Zstd(zstd::Decoder::new(input)?),
            Self::Xz => Decoder::Xz(XzDecoder::new_stream(
                input,
                Stream::new_stream_decoder(XZ_MEMORY_MAX, CONCATENATED)?,
            )),
            Self::Bzip2 => Decoder::Bzip2(MultiBzDecoder::new(input)),
        })
    }
}

enum Decoder<R: Read> {
    Gzip(Box<MultiGzDecoder<R>>),
    Zstd(zstd::Decoder<'static, BufReader<R>>),
    Xz(XzDecoder<R>),
    Bzip2(MultiBzDecoder<R>),
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (name, read) = match self {
            Self::Gzip(decoder) => ("gzip", decoder.read(buffer)),
            Self::Zstd(decoder) => ("zstd", decoder.read(buffer)),
            Self::Xz(decoder) => ("xz", decoder.read(buffer)),
            Self::Bzip2(decoder) => ("bzip2", decoder.read(buffer)),
        };
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::other(format!("its {name} data ends early; the file is incomplete"))
            }
            kind => io::Error::new(kind, format!("{name}: {error}")),
        })
    }
}
