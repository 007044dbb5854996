//! The process of the running relay, as `/proc` shows it to root and to the relay's own user.
//!
//! Diagnostics use this to judge limits, paths and permissions as the relay sees them, and not as the command does. A
//! file of `/proc` that cannot be read counts as empty.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use super::{FileStatus, IS_LINUX, file_status};

/// The read bit among the three permission bits of one class (owner, group or others) in a file's mode.
pub(crate) const READ: u32 = 4;
/// The execute bit among those three.
pub(crate) const EXECUTE: u32 = 1;

/// A process, by its folder in `/proc`.
pub(crate) struct Process(PathBuf);

impl Process {
    /// The process of this command.
    pub(crate) fn own() -> Self {
        Self("/proc/self".into())
    }

    /// A process of Esker that listens on this address.
    pub(crate) fn listening_on(address: SocketAddr) -> Option<Self> {
        if !IS_LINUX {
            return None;
        }
        let table = if address.is_ipv4() {
            "/proc/net/tcp"
        } else {
            "/proc/net/tcp6"
        };

        let table = fs::read_to_string(table).ok()?;
        let local = in_table(address);
        // The columns are the local address, the state (0A: listening), and the inode.
        let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, found, _, "0A", _, _, _, _, _, inode, ..] if found == local => {
                Some(PathBuf::from(format!("socket:[{inode}]")))
            }
            _ => None,
        };
        let sockets: Vec<_> = table.lines().filter_map(socket).collect();

        let processes = fs::read_dir("/proc")
            .ok()?
            .flatten()
            .map(|entry| Self(entry.path()));
        // A forwarder, such as Docker's, has other limits and files than the relay behind it.
        let mut relays = processes.filter(|process| process.read("comm").starts_with("esker"));
        relays.find(|process| process.targets().any(|target| sockets.contains(&target)))
    }

    /// Its limit of open files.
    pub(crate) fn file_limit(&self) -> Option<u64> {
        self.numbers("limits", "Max open files").first().copied()
    }

    /// The number of its open files that are not sockets.
    pub(crate) fn files(&self) -> u64 {
        self.targets()
            .filter(|target| !target.to_string_lossy().starts_with("socket:"))
            .count() as u64
    }

    /// True if the process has this file open.
    pub(crate) fn has_open(&self, file: &fs::Metadata) -> bool {
        let mut open = self.descriptors().filter_map(|path| fs::metadata(path).ok());
        let id = |file: FileStatus| (file.device, file.inode);
        open.any(|open| id(file_status(&open)) == id(file_status(file)))
    }

    /// The absolute form of a path that the process uses.
    pub(crate) fn absolute(&self, path: &Path) -> PathBuf {
        fs::read_link(self.0.join("cwd")).unwrap_or_default().join(path)
    }

    /// Returns the path below `/proc/PID/root` that leads to the file which the process sees at `path`. Its view may
    /// differ from this command's, because systemd hides some folders from a service.
    pub(crate) fn view(&self, path: &Path) -> PathBuf {
        let path = self.absolute(path);
        self.0.join("root").join(path.strip_prefix("/").unwrap_or(&path))
    }

    /// The folders in which its shell looks for programs.
    pub(crate) fn search_path(&self) -> Vec<PathBuf> {
        let variables = self.read("environ");
        let path = variables
            .split('\0')
            .find_map(|variable| variable.strip_prefix("PATH="));
        std::env::split_paths(path.unwrap_or("/usr/local/bin:/usr/bin:/bin")).collect()
    }

    /// True if a file's mode gives the process a permission.
    pub(crate) fn may(&self, permission: u32, file: &fs::Metadata) -> bool {
        let is_among = |name, id: u32| self.numbers("status", name).contains(&id.into());
        let FileStatus {
            user, group, mode, ..
        } = file_status(file);

        // Root may read everything, and execute a file that has any execute bit. Other users get the owner's, the
        // group's or the remaining three bits of the mode.
        let granted = if is_among("Uid:", 0) {
            if file.is_dir() || mode & 0o111 != 0 {
                READ | EXECUTE
            } else {
                READ
            }
        } else if is_among("Uid:", user) {
            mode >> 6
        } else if is_among("Gid:", group) || is_among("Groups:", group) {
            mode >> 3
        } else {
            mode
        };
        granted & permission == permission
    }

    /// The links in `/proc/PID/fd`, one for each open file.
    fn descriptors(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(self.0.join("fd")).into_iter().flatten();
        entries.flatten().map(|entry| entry.path())
    }

    /// What the process's file descriptors refer to: paths, or names such as `socket:[123]`.
    fn targets(&self) -> impl Iterator<Item = PathBuf> {
        self.descriptors().filter_map(|path| fs::read_link(path).ok())
    }

    /// The numbers in the line of a file that begins with `name`.
    fn numbers(&self, file: &str, name: &str) -> Vec<u64> {
        let text = self.read(file);
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let words = line.unwrap_or_default().split_whitespace();
        words.map_while(|word| word.parse().ok()).collect()
    }

    fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.0.join(file)).unwrap_or_default()).into_owned()
    }
}

/// An address as the kernel's tables write it: words of 32 bits in the machine's byte order.
fn in_table(address: SocketAddr) -> String {
    let bytes = match address.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let words = bytes
        .as_chunks()
        .0
        .iter()
        .map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{:04X}", words.collect::<Vec<_>>().concat(), address.port())
}
