//! The limit of open files. Each connection needs one.

use std::fs;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The files that a relay may open while it serves, beside its connections: readers of the store, temporary files.
pub(crate) const RESERVED: u64 = 32;

/// Raises the limit as far as the system allows.
pub(crate) fn raise() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // A failure is ignored: `room` tells how much the limit allows.
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
}

/// The number of connections that the limit leaves room for, beside the files that are open now.
pub(crate) fn room() -> u64 {
    let open = fs::read_dir("/dev/fd").map_or(0, Iterator::count) as u64;
    getrlimit(Resource::Nofile)
        .current
        .map_or(u64::MAX, |limit| limit.saturating_sub(open + RESERVED))
}
