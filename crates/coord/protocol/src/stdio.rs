//! Standard input and output as non-blocking pipes.
//!
//! `tokio::io::stdin` and `stdout` block on threads of their own. That costs several context switches for each
//! message, and the reading thread cannot be stopped while the parent keeps its side open.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
};

use rustix::fs::{FileType, OFlags, fcntl_getfl, fcntl_setfl, fstat};
use tokio::net::unix::pipe;

/// Returns `true` if standard input and output are pipes or sockets, and the log goes elsewhere. A write to a
/// non-blocking log could fail.
pub(super) fn can_be_nonblocking() -> bool {
    let (Ok(input), Ok(output), Ok(log)) = (fstat(io::stdin()), fstat(io::stdout()), fstat(io::stderr()))
    else {
        return false;
    };

    [input, output].iter().all(|stream| {
        let is_log = (stream.st_dev, stream.st_ino) == (log.st_dev, log.st_ino);
        let kind = FileType::from_raw_mode(stream.st_mode);
        matches!(kind, FileType::Fifo | FileType::Socket) && !is_log
    })
}

/// Restores the flags of standard input and output when it is dropped. The next command of a shell shares them.
pub(super) struct RestoreFlags {
    input: OFlags,
    output: OFlags,
}

impl Drop for RestoreFlags {
    fn drop(&mut self) {
        let _closed = fcntl_setfl(io::stdin(), self.input);
        let _closed = fcntl_setfl(io::stdout(), self.output);
    }
}

/// Makes standard input and output non-blocking, and returns them with a guard that undoes the change.
pub(super) fn nonblocking() -> io::Result<(pipe::Receiver, pipe::Sender, RestoreFlags)> {
    let restore = RestoreFlags {
        input: fcntl_getfl(io::stdin())?,
        output: fcntl_getfl(io::stdout())?,
    };
    let input = pipe::Receiver::from_owned_fd_unchecked(nonblocking_copy(io::stdin())?)?;
    let output = pipe::Sender::from_owned_fd_unchecked(nonblocking_copy(io::stdout())?)?;
    Ok((input, output, restore))
}

fn nonblocking_copy(stream: impl AsFd) -> io::Result<OwnedFd> {
    rustix::io::ioctl_fionbio(&stream, true)?;
    stream.as_fd().try_clone_to_owned()
}

/// Returns the way back to the program, if standard input is a socket.
pub(super) fn reverse_of_input() -> Option<pipe::Sender> {
    let is_socket = FileType::from_raw_mode(fstat(io::stdin()).ok()?.st_mode) == FileType::Socket;
    let copy = is_socket.then(|| nonblocking_copy(io::stdin()))?;
    copy.and_then(pipe::Sender::from_owned_fd_unchecked).ok()
}
