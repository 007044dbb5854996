//! Results on standard output. A reader such as `head` may close it early, which is no error.

use std::{
    fmt::Display,
    future::pending,
    io::{self, Write as _},
    thread,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
};
use tokio::sync::oneshot;

/// Prints a line to standard output.
pub fn line(text: impl Display) -> io::Result<()> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Prints an event's JSON as a line. Unlike [`line()`], it fails if nobody reads it.
pub fn event(json: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(json)?;
    output.write_all(b"\n")?;
    output.flush()
}

/// Escapes control characters, so that a text cannot change the terminal or begin a new line.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Resolves when the reader of standard output has closed it, for a command that has nothing to print for long.
pub async fn closed() {
    let (sender, closed) = oneshot::channel();
    // The runtime cannot poll every kind of standard output, so a thread does. The thread ends with the process.
    thread::spawn(move || {
        let stdout = io::stdout();
        // Errors and hangups are always reported. Asking for writability, too, would return at once.
        let mut fds = [PollFd::new(&stdout, PollFlags::empty())];
        while poll(&mut fds, None) == Err(Errno::INTR) {}
        if fds[0].revents().intersects(PollFlags::ERR | PollFlags::HUP) {
            let _ = sender.send(());
        }
    });
    if closed.await.is_err() {
        pending::<()>().await;
    }
}
