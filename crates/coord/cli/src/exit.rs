//! The exit codes of the program.

/// An exit code by its meaning. `esker --help` lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Done.
    Done,
    /// Failed: an error of the disk, the network or the store, an unknown name, or a store that a check found wrong.
    Failed,
    /// The command line or the configuration is wrong, and nothing was done.
    Usage,
    /// Done, but without the invalid part of the input, or without some events.
    Partly,
    /// Stopped by Ctrl-C or SIGTERM. Completed work is kept.
    Interrupted,
    /// The exit code of the command that `lock run` ran.
    Command(u8),
}

/// The exit codes for `esker --help`.
pub const HELP: &str = "\
Exit codes:
  0    done
  1    failed: a disk, network or store error, an unknown name, or
       a problem that `doctor` found, or that `check` did not repair
  2    invalid command line or configuration; nothing was done
       (also an unknown name in `role`, `invite`, `undo` and `purge`)
  3    done, but some of the input was invalid, or some events were left out
  130  stopped by Ctrl-C or SIGTERM; completed work is kept
       (`serve`, `follow` and `schedule run` exit with 0 instead)
`lock run` returns the exit code of its command.";

/// The exit codes for `esker-jobs --help`.
pub const JOBS_HELP: &str = "\
Exit codes:
  0    done
  1    failed: a database error, an unknown name, or a problem that
       `doctor` found
  2    invalid command line; nothing was done
  130  stopped by Ctrl-C or SIGTERM; completed work is kept
       (workers and `schedule run` exit with 0 instead)
`lock run` returns the exit code of its command.";

/// A mistake on the command line or in the configuration.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

impl Exit {
    /// The exit code as a number.
    pub fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Partly => 3,
            Self::Interrupted => 130,
            Self::Command(code) => code,
        }
    }

    /// The exit code for an error.
    pub fn of(error: &anyhow::Error) -> Self {
        if error.is::<Usage>() || error.downcast_ref().is_some_and(is_invalid_argument) {
            Self::Usage
        } else {
            Self::Failed
        }
    }
}

/// Returns `true` if the coordination store refused an argument before it did anything.
fn is_invalid_argument(error: &esker_coord::Error) -> bool {
    use esker_coord::Error::{InvalidName, InvalidOption, InvalidSpec, OffsetBeyondNewest, ReservedName};
    matches!(
        error,
        InvalidName { .. }
            | ReservedName { .. }
            | InvalidSpec { .. }
            | InvalidOption { .. }
            | OffsetBeyondNewest { .. }
    )
}
