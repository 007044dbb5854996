//! The calls that Linux and macOS share.

use std::{
    ffi::OsStr,
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    process::Command,
};

use esker_external::internal::Signal;
use rustix::{
    fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, open, statat},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tokio::signal::unix::{self, SignalKind, signal};

use super::{FileStatus, IS_LINUX, RESERVED_FILES};

/// A file that is always empty.
pub(crate) const NULL_DEVICE: &str = "/dev/null";

/// Runs the program's main function.
pub(crate) fn run_main<T>(main: fn() -> T) -> T {
    main()
}

/// SIGINT and SIGTERM.
pub(crate) struct StopSignals {
    interrupts: unix::Signal,
    terminations: unix::Signal,
}

impl StopSignals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupts: signal(SignalKind::interrupt())?,
            terminations: signal(SignalKind::terminate())?,
        })
    }

    pub(crate) async fn recv(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupts.recv() => Signal::Interrupt,
            _ = self.terminations.recv() => Signal::Terminate,
        }
    }
}

/// SIGHUP.
pub(crate) struct Hangups(unix::Signal);

impl Hangups {
    pub(crate) fn listen() -> io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    pub(crate) async fn recv(&mut self) -> Option<()> {
        self.0.recv().await
    }

    /// Returns `true` under `nohup`, or if that cannot be known.
    pub(crate) fn are_ignored() -> bool {
        if !IS_LINUX {
            // A child inherits the ignored signals.
            let probe = Command::new("sh").args(["-c", "kill -HUP $$"]).status();
            return probe.ok().is_none_or(|status| status.success());
        }
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = |line: &str| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok();
        status
            .lines()
            .find_map(ignored)
            .is_none_or(|signals| signals & 1 == 1)
    }
}

/// Raises the limit of open files as far as the system allows.
pub(crate) fn raise_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS reports no maximum, but can refuse more than its kernel allows.
    for wanted in [maximum.unwrap_or(1 << 20), 61_440, 24_576, 10_240] {
        let raised = Rlimit {
            current: Some(wanted),
            maximum,
        };
        if current.is_none_or(|current| current >= wanted) || setrlimit(Resource::Nofile, raised).is_ok() {
            break;
        }
    }
}

/// The number of connections that the limit leaves room for, beside the files that are open now.
pub(crate) fn room_for_connections() -> u64 {
    let open = fs::read_dir("/dev/fd").map_or(0, Iterator::count) as u64;
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(u64::MAX, |limit| limit.saturating_sub(open + RESERVED_FILES))
}

pub(crate) fn file_status(file: &Metadata) -> FileStatus {
    FileStatus {
        device: file.dev(),
        inode: file.ino(),
        user: file.uid(),
        group: file.gid(),
        mode: file.mode(),
    }
}

/// Gives a file exactly this mode, whatever the umask.
pub(crate) fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))
}

/// Creates a folder that only its owner can enter, unless it exists.
pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Replaces this process.
pub(crate) fn exec(command: &mut Command) -> io::Error {
    std::os::unix::process::CommandExt::exec(command)
}

/// Changes the owner of one of root's files. The user can plant links, so it follows none, and acts only in
/// the user's own folders. It does not open the file, as closing it would drop SQLite's locks.
pub(crate) fn chown(folder: &Path, name: &OsStr, (user, group): (u32, u32)) -> io::Result<()> {
    let folder = open(folder, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let found = statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if found.st_uid != 0 || !(kind.is_dir() || kind.is_file() && found.st_nlink == 1) {
        return Ok(());
    }
    if fstat(&folder)?.st_uid != user {
        return Err(io::Error::other(
            "it belongs to root, and is not in that user's folder",
        ));
    }
    let user = Some(Uid::from_raw(user));
    let group = Some(Gid::from_raw(group));
    Ok(chownat(&folder, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?)
}
