//! Programs on Linux and macOS.

use std::{
    fs, io,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{self, ExitStatus},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal as Raw, getpgid, getpgrp, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use super::Signal;

/// The wait for the pipes of a program that has exited. All its output is in them by then.
pub(crate) const DRAIN: Duration = Duration::from_millis(100);

/// A command line for the system's shell.
pub fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// A file to execute, whatever characters its path has. It may be a script without a `#!` line.
pub fn script(file: &Path) -> Command {
    let mut command = shell("exec \"$0\"");
    command.arg(file);
    command
}

/// The exit code of a program, as shells report it.
pub fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| Some(128 + status.signal()?))
}

/// A process with its descendants, except those that have left its process group.
pub(crate) enum ProcessTree {
    /// The leader of a group.
    Group(Pid),
    /// The known members of a tree in this process's group. They are remembered from one signal to the next,
    /// because nothing leads to a process once its parent has exited.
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

    /// Ends the tree after its root has exited, and returns the status to report.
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
    let parents = parents();
    while let Some((child, _)) = parents
        .iter()
        .find(|(child, parent)| members.contains(parent) && !members.contains(child))
    {
        members.push(*child);
    }
    let root = members[0];
    members.retain(|member| *member == root || getpgid(Some(*member)) == Ok(getpgrp()));
}

/// Each process with its parent.
fn parents() -> Vec<(Pid, Pid)> {
    let id = |text: &str| Pid::from_raw(text.trim().parse().ok()?);
    if cfg!(all(target_os = "linux", not(esker_portable))) {
        let pair = |entry: fs::DirEntry| {
            let child = id(entry.file_name().to_str()?)?;
            let status = fs::read_to_string(entry.path().join("status")).ok()?;
            Some((
                child,
                status.lines().find_map(|line| id(line.strip_prefix("PPid:")?))?,
            ))
        };
        return fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(pair)
            .collect();
    }
    let listed = process::Command::new("ps")
        .args(["-A", "-o", "pid=", "-o", "ppid="])
        .output();
    String::from_utf8_lossy(&listed.map(|listed| listed.stdout).unwrap_or_default())
        .lines()
        .filter_map(|line| line.trim().split_once(' '))
        .filter_map(|(child, parent)| id(child).zip(id(parent)))
        .collect()
}
