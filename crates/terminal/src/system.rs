//! Everything that depends on the operating system.

use std::{
    fs::{File, Metadata, OpenOptions},
    io,
    path::Path,
};

/// Makes a new file readable by its owner alone. On Windows, it inherits the access rights of its folder.
pub(crate) fn private(options: &mut OpenOptions) -> &mut OpenOptions {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    options
}

/// Gives a file the permissions of another, and its owner if this user may.
pub fn copy_access(file: &File, other: &Metadata) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt as _, fchown};
        let _ = fchown(file, Some(other.uid()), Some(other.gid()))
            .or_else(|_| fchown(file, None, Some(other.gid())));
    }
    file.set_permissions(other.permissions())
}

/// Windows, some file systems and folders that cannot be listed have no such flush.
pub(crate) fn flush_folder(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        Err(error)
            if cfg!(windows) || matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) =>
        {
            Ok(())
        }
        flushed => flushed,
    }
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
