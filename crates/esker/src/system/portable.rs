//! Fallbacks for Linux-only calls on macOS and Windows.

use std::{io, path::Path};

use super::ServiceState;

pub(crate) fn notify_systemd(_state: ServiceState<'_>) {}

/// Only Linux uses huge pages without being asked.
pub(crate) fn avoid_huge_pages() {}

/// On Linux, this loads part of a file into the system's cache. This version only logs that it cannot.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(crate) fn preload(_path: &Path, _most: u64) -> io::Result<()> {
    tracing::info!("`sqlite.preload_mib` has no effect, because preloading needs Linux");
    Ok(())
}

/// Only Linux shares ports, so this type has no values here.
pub(crate) enum PortMark {}

impl PortMark {
    pub(crate) fn new(_prefix: &str) -> Option<Self> {
        None
    }

    pub(crate) fn find(_prefix: &str) -> Vec<String> {
        Vec::new()
    }
}

/// Callers end a mark with `drop`, which Clippy accepts only for a type with a destructor.
impl Drop for PortMark {
    fn drop(&mut self) {}
}
