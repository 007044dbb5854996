//! Results on standard output. A reader such as `head` may close it early, which is no error.

use std::{
    fmt::Display,
    future::pending,
    io::{self, IsTerminal as _, Write as _},
    thread,
};

pub use esker_nostr::text::printable;
use esker_nostr::text::printable_json;
use tokio::sync::oneshot;

/// Prints a line to standard output. Characters that would control a terminal are escaped as JSON escapes them.
pub fn line(text: impl Display) -> io::Result<()> {
    let text = text.to_string();
    let text = printable_json(&text);
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Prints an event's JSON as a line. Unlike [`line()`], it fails if nobody reads it, and a pipe gets the exact bytes.
pub fn event(json: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    if output.is_terminal() {
        output.write_all(printable_json(&String::from_utf8_lossy(json)).as_bytes())?;
    } else {
        output.write_all(json)?;
    }
    output.write_all(b"\n")?;
    output.flush()
}

/// Resolves when the reader of standard output has closed it, for a command that has nothing to print for long.
pub async fn closed() {
    let (sender, closed) = oneshot::channel();
    // The runtime cannot poll every kind of standard output, so a thread does. The thread ends with the process.
    thread::spawn(move || {
        if crate::system::wait_until_output_closes() {
            let _ = sender.send(());
        }
    });
    if closed.await.is_err() {
        pending::<()>().await;
    }
}
