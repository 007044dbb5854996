//! Loads the end of a SQLite file, which has the newest events, into the system's cache (DB-13). SQLite reads single pages, so
//! queries alone fill that cache slowly after a reboot.

use std::{fs::File, io, mem::ManuallyDrop, num::NonZeroU64, os::unix::fs::FileExt as _, path::Path, thread};

use rustix::{
    fs::{Advice, fadvise},
    system::sysinfo,
};

/// The size of one request for read-ahead. Linux may cut a longer one down to the disk's read-ahead, which is this by default.
const READ_AHEAD_BYTES: u64 = 128 << 10;
/// The bytes that are requested at a time. Queries and commits may have to wait for them.
const STEP_BYTES: u64 = 16 * READ_AHEAD_BYTES;

/// Loads up to `max_bytes` bytes in the background, and no more than half of the free memory.
pub(crate) fn preload(path: &Path, max_bytes: u64) -> io::Result<()> {
    let path = path.to_owned();
    let system = sysinfo();
    let free = u128::from(system.freeram) * u128::from(system.mem_unit);
    let max_bytes = u64::try_from(free / 2).map_or(max_bytes, |half| half.min(max_bytes));

    let work = move || match load(&path, max_bytes) {
        Ok(bytes) => tracing::debug!(bytes, "preloaded the store"),
        Err(error) => tracing::warn!(%error, "cannot preload the store; the first queries may be slow"),
    };
    thread::Builder::new()
        .name("esker-preload".into())
        .spawn(work)
        .map(drop)
}

/// Loads the file backwards from its end, and returns the number of bytes that it has requested.
fn load(path: &Path, max_bytes: u64) -> io::Result<u64> {
    // Closing any descriptor of the file would drop SQLite's locks, so this one stays open until the process ends.
    let file = ManuallyDrop::new(File::open(path)?);
    let length = file.metadata()?.len();
    let first = length.saturating_sub(max_bytes);

    let mut end = length;
    while end > first {
        let start = end.saturating_sub(STEP_BYTES).max(first);
        for request in start / READ_AHEAD_BYTES..end.div_ceil(READ_AHEAD_BYTES) {
            fadvise(
                &*file,
                request * READ_AHEAD_BYTES,
                NonZeroU64::new(READ_AHEAD_BYTES),
                Advice::WillNeed,
            )?;
        }
        // `fadvise` does not wait for the disk, but reading the step's last byte does, which paces the requests. The
        // read may return nothing, because the file may have become shorter.
        let _bytes = file.read_at(&mut [0], end - 1)?;
        end = start;
    }
    Ok(length - end)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::fd::AsRawFd as _};

    use rustix::fs::{FlockOperation, fcntl_lock};

    use super::{STEP_BYTES, load};

    #[test]
    fn db_13_preloading_keeps_to_its_limit_and_drops_no_lock() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(3 * STEP_BYTES + 5).unwrap();
        fcntl_lock(&file, FlockOperation::LockShared).unwrap();
        let loaded = [0, STEP_BYTES + 7, u64::MAX].map(|max_bytes| load(file.path(), max_bytes).unwrap());
        assert_eq!(loaded, [0, STEP_BYTES + 7, 3 * STEP_BYTES + 5]);
        let state = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).unwrap();
        assert!(state.contains("POSIX"), "{state}");
    }
}
