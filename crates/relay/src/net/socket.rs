//! A client's connection, with or without TLS, and its two directions.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Poll, ready},
};

use bytes::BytesMut;
use esker_external::Stream;
use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf, ReadHalf, WriteHalf},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};
use tokio_util::either::Either;

/// A plain socket, or a stream above TLS.
pub(crate) type Socket = Either<TcpStream, Box<dyn Stream>>;

/// The bytes that are read at once.
pub(crate) const READ_CHUNK: usize = 16 << 10;

/// The most bytes that TLS keeps for a peer that does not read. A peer must read as many within the stall
/// timeout.
pub(crate) const TLS_BUFFER: usize = 32 << 10;

/// The reading half of a socket.
pub(crate) enum Reader {
    Plain(OwnedReadHalf),
    Encrypted(ReadHalf<Box<dyn Stream>>),
}

/// The writing half of a socket.
pub(crate) enum Writer {
    Plain(OwnedWriteHalf),
    Encrypted(WriteHalf<Box<dyn Stream>>),
}

pub(crate) fn split(socket: Socket) -> (Reader, Writer) {
    match socket {
        Either::Left(plain) => {
            let (read, write) = plain.into_split();
            (Reader::Plain(read), Writer::Plain(write))
        }
        Either::Right(encrypted) => {
            let (read, write) = tokio::io::split(encrypted);
            (Reader::Encrypted(read), Writer::Encrypted(write))
        }
    }
}

impl Reader {
    /// Appends what the peer has sent, and returns its length, or 0 at the end. `input` has no spare capacity
    /// while this waits.
    pub(crate) fn read(&mut self, input: &mut BytesMut) -> impl Future<Output = io::Result<usize>> {
        poll_fn(move |cx| match self {
            Self::Plain(stream) => loop {
                ready!(stream.as_ref().poll_read_ready(cx))?;
                input.reserve(READ_CHUNK);
                match stream.try_read_buf(input) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        // Free the reserved capacity, so that an idle connection holds no buffer.
                        *input = BytesMut::from(&input[..]);
                    }
                    read => return Poll::Ready(read),
                }
            },
            Self::Encrypted(stream) => {
                let mut chunk = [MaybeUninit::uninit(); READ_CHUNK];
                let mut chunk = ReadBuf::uninit(&mut chunk);
                ready!(Pin::new(stream).poll_read(cx, &mut chunk))?;
                input.extend_from_slice(chunk.filled());
                Poll::Ready(Ok(chunk.filled().len()))
            }
        })
    }
}

impl Writer {
    /// Takes as many bytes as there is space for. Fails with `WouldBlock` if there is none.
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.try_write(bytes),
            Self::Encrypted(stream) => {
                let written = stream.write(bytes).now_or_never();
                written.unwrap_or_else(|| Err(io::ErrorKind::WouldBlock.into()))
            }
        }
    }

    /// The most bytes that the writer has taken and not yet given to the system. [`writable`](Self::writable)
    /// sends them.
    pub(crate) fn buffer_max(&self) -> usize {
        match self {
            Self::Plain(_) => 0,
            Self::Encrypted(_) => TLS_BUFFER,
        }
    }

    /// Returns when the socket can take more bytes.
    pub(crate) fn writable(&mut self) -> impl Future<Output = io::Result<()>> {
        poll_fn(move |cx| match self {
            Self::Plain(stream) => stream.as_ref().poll_write_ready(cx),
            Self::Encrypted(stream) => tokio::io::AsyncWrite::poll_flush(Pin::new(stream), cx),
        })
    }

    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.shutdown().await,
            Self::Encrypted(stream) => stream.shutdown().await,
        }
    }
}
