//! Notifications that the database file has changed: from inotify where there is one, otherwise by timer.
//!
//! Nothing here opens the database file or its `-shm`, because closing a descriptor of either drops SQLite's locks. An
//! inotify watch is set by path and is no descriptor of the file.

use std::{
    io,
    path::Path,
    sync::{Condvar, Mutex, PoisonError},
    time::Duration,
};

/// The reason why a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(all(target_os = "linux", not(esker_portable))), allow(dead_code))]
pub(crate) enum FileChange {
    /// The write-ahead log was written.
    Log,
    /// The database file may have been moved or removed.
    File,
    /// No change was notified: the time has passed, or the watcher was stopped.
    None,
}

/// The source of notifications that the watcher waits on.
pub(crate) enum FileChanges {
    #[cfg(all(target_os = "linux", not(esker_portable)))]
    Inotify(inotify::Inotify),
    Timer(Timer),
}

#[allow(clippy::unnecessary_wraps, reason = "only inotify can fail")]
impl FileChanges {
    /// Starts to watch the database and its log. It falls back to a timer if `inotify` is false or unavailable.
    pub(crate) fn new(database: &Path, inotify: bool) -> io::Result<Self> {
        #[cfg(all(target_os = "linux", not(esker_portable)))]
        if inotify {
            match inotify::Inotify::new(database) {
                // Common on a host where many programs watch files.
                Err(error) if inotify::is_used_up(&error) => {
                    tracing::warn!(%error, "no inotify instances are left; polling the file instead");
                }
                done => return done.map(Self::Inotify),
            }
        }
        // Both parameters are unused on systems without inotify.
        let _ = (database, inotify);
        Ok(Self::Timer(Timer::default()))
    }

    /// Returns `true` if changes are notified. Otherwise the watcher must poll.
    pub(crate) fn are_notified(&self) -> bool {
        !matches!(self, Self::Timer(_))
    }

    /// Waits for a change, for [`stop`](Self::stop), or for `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) -> io::Result<FileChange> {
        match self {
            #[cfg(all(target_os = "linux", not(esker_portable)))]
            Self::Inotify(inotify) => inotify.wait(timeout),
            Self::Timer(timer) => {
                timer.wait(timeout);
                Ok(FileChange::None)
            }
        }
    }

    /// Ends this wait and all later ones.
    pub(crate) fn stop(&self) {
        match self {
            #[cfg(all(target_os = "linux", not(esker_portable)))]
            Self::Inotify(inotify) => inotify.stop(),
            Self::Timer(timer) => timer.stop(),
        }
    }
}

/// A wait that ends with its timeout or when it is stopped.
#[derive(Default)]
pub(crate) struct Timer {
    stopped: Mutex<bool>,
    changed: Condvar,
}

impl Timer {
    fn wait(&self, timeout: Duration) {
        let stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self
            .changed
            .wait_timeout_while(stopped, timeout, |stopped| !*stopped);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    fn stop(&self) {
        *self.stopped.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_all();
    }
}

#[cfg(all(target_os = "linux", not(esker_portable)))]
mod inotify {
    //! Notifications from Linux, for the changes of every process.

    use std::{io, mem::MaybeUninit, os::fd::OwnedFd, path::Path, time::Duration};

    use rustix::{
        event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll},
        fs::inotify::{CreateFlags, ReadFlags, Reader, WatchFlags, add_watch, init},
        io::Errno,
    };

    use super::FileChange;
    use crate::files::log_path;

    pub(crate) struct Inotify {
        /// The inotify instance.
        events: OwnedFd,
        /// An eventfd that ends the wait.
        stop: OwnedFd,
        /// The watch descriptor of the write-ahead log.
        log: i32,
    }

    /// Returns `true` if inotify has reached one of its limits, or the kernel lacks it.
    pub(crate) fn is_used_up(error: &io::Error) -> bool {
        matches!(
            Errno::from_io_error(error),
            Some(Errno::MFILE | Errno::NFILE | Errno::NOSPC | Errno::NOSYS)
        )
    }

    impl Inotify {
        pub(crate) fn new(database: &Path) -> io::Result<Self> {
            let events = init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            let log = add_watch(&events, log_path(database), WatchFlags::MODIFY)?;

            // Renaming another file over this one removes a link, which changes its attributes.
            let moved = WatchFlags::ATTRIB | WatchFlags::MOVE_SELF | WatchFlags::DELETE_SELF;
            add_watch(&events, database, moved)?;

            let stop = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            Ok(Self { events, stop, log })
        }

        pub(crate) fn wait(&self, timeout: Duration) -> io::Result<FileChange> {
            // A time that the kernel cannot count becomes no timeout at all.
            let timeout = Timespec::try_from(timeout).ok();
            let mut watched = [
                PollFd::new(&self.events, PollFlags::IN),
                PollFd::new(&self.stop, PollFlags::IN),
            ];
            match poll(&mut watched, timeout.as_ref()) {
                Ok(_) if watched[0].revents().is_empty() => Ok(FileChange::None),
                Ok(_) => self.read(),
                Err(Errno::INTR) => Ok(FileChange::None),
                Err(error) => Err(error.into()),
            }
        }

        /// Drains the pending events, and returns the most serious change: `File` outranks `Log`.
        fn read(&self) -> io::Result<FileChange> {
            let mut change = FileChange::None;
            let mut buffer = [MaybeUninit::uninit(); 4096];
            let mut events = Reader::new(&self.events, &mut buffer);
            loop {
                match events.next() {
                    // Events were lost, so anything may have changed.
                    Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                        change = FileChange::File;
                    }
                    Ok(event) if event.wd() != self.log => change = FileChange::File,
                    Ok(_) if change == FileChange::None => change = FileChange::Log,
                    Ok(_) | Err(Errno::INTR) => {}
                    Err(Errno::AGAIN) => return Ok(change),
                    Err(error) => return Err(error.into()),
                }
            }
        }

        pub(crate) fn stop(&self) {
            // It fails only when the counter is full, and then the wait ends anyway.
            let _ = rustix::io::write(&self.stop, &1_u64.to_ne_bytes());
        }
    }
}
