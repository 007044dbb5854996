//! Everything that depends on the operating system.

use std::fs::OpenOptions;

/// Makes a new file readable by its owner alone. On Windows, it inherits the access rights of its folder.
pub(crate) fn private(options: &mut OpenOptions) -> &mut OpenOptions {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options
}

/// Blocks until the reader of standard output has closed it. Returns `false` if that cannot be known.
#[cfg(unix)]
pub(crate) fn wait_until_output_closes() -> bool {
    use rustix::{
        event::{PollFd, PollFlags, poll},
        io::Errno,
    };

    let stdout = std::io::stdout();
    // Asking for writability, too, would return at once.
    let mut fds = [PollFd::new(&stdout, PollFlags::HUP)];
    while poll(&mut fds, None) == Err(Errno::INTR) {}
    fds[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Windows reports a closed pipe only at the next write.
#[cfg(windows)]
pub(crate) fn wait_until_output_closes() -> bool {
    false
}
