//! Starts child processes on Linux and macOS, and sends signals to them and their descendants.
//!
//! A child with a process group of its own is signalled through that group. A child that shares this process's
//! group, to use the terminal, cannot be, so its descendants are found in the system's process table.

use std::{
    fs, io,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{self, ExitStatus, Stdio},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal as Raw, getpid, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use super::Signal;

/// The wait for the pipes of a program that has exited. All its output is in them by then.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// A command line for the system's shell.
pub fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// A file to execute, whatever characters its path has. It may be a script without a `#!` line.
pub fn script(file: &Path) -> Command {
    // The path becomes the shell's `$0`, so it needs no quoting.
    let mut command = shell("exec \"$0\"");
    command.arg(file);
    command
}

/// The exit code of a program, as shells report it.
/// A program that a signal has killed gives 128 plus the signal's number.
pub fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| Some(128 + status.signal()?))
}

/// A process with its descendants, except those that have left its process group.
pub(crate) enum ProcessTree {
    /// The leader of a group.
    Group(Pid),
    /// The known members of a tree in this process's group, with the root first. They are remembered from one
    /// signal to the next, because a process cannot be traced to the tree once its parent has exited.
    Members(Mutex<Vec<Pid>>),
}

impl ProcessTree {
    pub(crate) fn spawn(command: &mut Command, own_group: bool) -> io::Result<(Child, Self)> {
        if own_group {
            command.process_group(0);
        }
        let child = command.spawn()?;
        let root = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let root = root.expect("a child that was not waited for has an id");
        let tree = if own_group {
            Self::Group(root)
        } else {
            Self::Members(Mutex::new(vec![root]))
        };
        Ok((child, tree))
    }

    /// Starts a shell that kills the tree when its input ends, which happens when this process dies. Dropping it kills the shell first.
    /// Of a tree in this process's group, it finds the root and its children.
    pub(crate) fn watchdog(&self) -> io::Result<Option<Child>> {
        let kill = match self {
            Self::Group(leader) => format!("kill -s KILL -- -{}", leader.as_raw_nonzero()),
            Self::Members(members) => format!(
                "kill -s KILL $(pgrep -P {0}) {0}",
                members.lock()[0].as_raw_nonzero()
            ),
        };
        let mut command = shell(&format!("read -r line; {kill}"));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.process_group(0).kill_on_drop(true).spawn().map(Some)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let signal = match signal {
            Signal::Hangup => Raw::HUP,
            Signal::Interrupt => Raw::INT,
            Signal::Terminate => Raw::TERM,
            Signal::Kill => Raw::KILL,
        };
        match self {
            Self::Group(leader) => {
                let _exited = kill_process_group(*leader, signal);
            }
            Self::Members(members) => {
                let mut members = members.lock();
                refresh(&mut members);
                for member in members.iter() {
                    let _exited = kill_process(*member, signal);
                }
            }
        }
    }

    /// Reaps the ended children of this process, except the roots of these trees.
    #[cfg(target_os = "linux")]
    pub(crate) fn reap_children_except(trees: &[std::sync::Arc<Self>]) {
        use rustix::process::{WaitOptions, waitpid};

        let roots: Vec<Pid> = trees
            .iter()
            .map(|tree| match &**tree {
                Self::Group(leader) => *leader,
                Self::Members(members) => members.lock()[0],
            })
            .collect();

        for process in list_processes() {
            if process.parent == Some(getpid()) && !roots.contains(&process.id) {
                let _gone = waitpid(Some(process.id), WaitOptions::NOHANG);
            }
        }
    }

    /// Kills the descendants, if asked to, after the root has exited. It returns `status` unchanged; only the Windows
    /// version of this method replaces it.
    pub(crate) fn exited(&self, status: ExitStatus, kill_children: bool) -> ExitStatus {
        if kill_children {
            self.signal(Signal::Kill);
        }
        status
    }
}

/// Adds new descendants, and drops the processes that have exited or left this process's group. The root
/// stays in any case, because an interactive shell moves to a group of its own.
fn refresh(members: &mut Vec<Pid>) {
    let processes = list_processes();
    while let Some(child) = processes.iter().find(|process| {
        process.parent.is_some_and(|parent| members.contains(&parent)) && !members.contains(&process.id)
    }) {
        members.push(child.id);
    }

    let group_of = |id: Pid| Some(processes.iter().find(|process| process.id == id)?.group);
    let own_group = group_of(getpid());
    let root = members[0];
    members.retain(|member| *member == root || own_group.is_some() && group_of(*member) == own_group);
}

/// A row of the system's process table.
struct ProcessEntry {
    id: Pid,
    parent: Option<Pid>,
    /// The process group, or 0 if its leader is outside this PID namespace. rustix's `getpgid` cannot return 0.
    group: i32,
}

impl ProcessEntry {
    /// Reads the ids of the process, its parent and its group.
    fn parse<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut number = || fields.next()?.parse().ok();
        Some(Self {
            id: Pid::from_raw(number()?)?,
            parent: Pid::from_raw(number()?),
            group: number()?,
        })
    }
}

/// Reads the process table from `/proc` on Linux, and from `ps` elsewhere. Tests set `esker_portable` to run the
/// second path on Linux. A failure gives an empty list.
fn list_processes() -> Vec<ProcessEntry> {
    if cfg!(all(target_os = "linux", not(esker_portable))) {
        let read = |entry: fs::DirEntry| {
            let id = entry.file_name().into_string().ok()?;
            let stat = fs::read(entry.path().join("stat")).ok()?;
            let stat = String::from_utf8_lossy(&stat);

            // The line is `id (name) state parent group …`, and the name may contain any bytes.
            let (_, after_name) = stat.rsplit_once(") ")?;
            ProcessEntry::parse([id.as_str()].into_iter().chain(after_name.split(' ').skip(1)))
        };
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        return entries.filter_map(read).collect();
    }

    let listed = process::Command::new("ps")
        .args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="])
        .output();
    String::from_utf8_lossy(&listed.map_or_default(|listed| listed.stdout))
        .lines()
        .filter_map(|line| ProcessEntry::parse(line.split_whitespace()))
        .collect()
}
