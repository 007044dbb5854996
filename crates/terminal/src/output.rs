//! Results on standard output.
//!
//! These functions forward to `esker_support::output`, which Esker itself uses. They exist because a published
//! release has them at this path.

use std::{fmt::Display, io};

use esker_support::output;
pub use esker_support::text::printable;

/// Prints a line to standard output. Characters that would control a terminal are escaped as JSON escapes them.
pub fn line(text: impl Display) -> io::Result<()> {
    output::line(text)
}

/// Prints an event's JSON as a line. Unlike [`line()`], it fails if nobody reads it, and a pipe gets the exact bytes.
pub fn event(json: &[u8]) -> io::Result<()> {
    output::event(json)
}

/// Resolves when the reader of standard output has closed it, for a command that has nothing to print for long.
pub async fn closed() {
    output::closed().await;
}
