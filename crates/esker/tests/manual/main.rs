//! Tests of the README and the manual. They read the pages at run time, so editing a page needs no rebuild.

#![allow(clippy::unwrap_used)]

mod command_reference;
mod links;
mod quick_starts;

use std::path::Path;

const PROGRAM: &str = env!("CARGO_BIN_EXE_esker");

/// The root of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}
