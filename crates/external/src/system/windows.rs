//! Programs on Windows, where a job object takes the place of a process group.

use std::{io, os::windows::process::ExitStatusExt as _, path::Path, process::ExitStatus, time::Duration};

use parking_lot::Mutex;
use tokio::process::{Child, Command};
use win32job::{ExtendedLimitInfo, Job};

use super::Signal;

/// The wait for the pipes of a program that has exited. Other threads read them, and may be behind.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the console's Ctrl-C from a process.
const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;

/// A command line for the system's shell.
pub fn shell(line: &str) -> Command {
    let mut command = Command::new("cmd.exe");
    // With `/s`, the shell removes the outer quotes and leaves the rest as it is.
    command.args(["/d", "/s", "/c"]).raw_arg(format!("\"{line}\""));
    command
}

/// A file to execute. The shell finds the interpreter of a script by its extension.
pub fn script(file: &Path) -> Command {
    shell(&format!("\"{}\"", file.display()))
}

/// The exit code of a program.
pub fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code()
}

/// A process with its descendants, as a job object. Dropping the job kills them, so `None` means killed or exited.
pub(crate) struct ProcessTree(Mutex<Option<Job>>);

impl ProcessTree {
    /// The job object ends with this process, so it needs no watchdog.
    #[expect(clippy::unused_self, clippy::unnecessary_wraps, reason = "as on Unix")]
    pub(crate) fn watchdog(&self) -> io::Result<Option<Child>> {
        Ok(None)
    }

    /// Starts a program in a new job object. With `own_group`, the console's Ctrl-C does not reach the program.
    pub(crate) fn spawn(command: &mut Command, own_group: bool) -> io::Result<(Child, Self)> {
        if own_group {
            command.creation_flags(CREATE_NEW_PROCESS_GROUP);
        }
        let mut limits = ExtendedLimitInfo::new();
        let job = Job::create_with_limit_info(limits.limit_kill_on_job_close().limit_breakaway_ok())?;
        let mut child = command.kill_on_drop(true).spawn()?;
        let handle = child
            .raw_handle()
            .expect("a child that was not waited for has a handle");
        // A process that has already exited cannot join a job.
        if let Err(error) = job.assign_process(handle.addr().cast_signed())
            && child.try_wait()?.is_none()
        {
            return Err(error.into());
        }
        Ok((child, Self(Mutex::new(Some(job)))))
    }

    /// Kills the tree by dropping its job, whatever the signal.
    pub(crate) fn signal(&self, _signal: Signal) {
        *self.0.lock() = None;
    }

    /// Ends the tree after its root has exited, and returns the status to report.
    pub(crate) fn exited(&self, status: ExitStatus, kill_children: bool) -> ExitStatus {
        let Some(job) = self.0.lock().take() else {
            // `signal` has killed the tree. A process that is killed with its job exits with 0, which would look
            // like a success, so a failure is reported instead.
            return ExitStatus::from_raw(1);
        };
        if !kill_children {
            // Clear the limit "kill on close", so that the descendants survive the drop of the job.
            let _ = job.set_extended_limit_info(&ExtendedLimitInfo::new());
        }
        status
    }
}
