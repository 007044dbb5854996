//! The exit codes of the program.

use std::process::ExitCode;

use esker_relay::internal::ChangeError;

/// An exit code by its meaning. `esker --help` lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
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

/// The exit codes for `--help`.
pub(crate) const HELP: &str = "\
Exit codes:
  0    done
  1    failed: a disk, network or store error, an unknown name, or
       a problem that `doctor` found, or that `check` did not repair
  2    invalid command line or configuration; nothing was done
  3    done, but some of the input was invalid, or some events were left out
  130  stopped by Ctrl-C or SIGTERM; completed work is kept
       (`serve`, `follow` and `schedule run` exit with 0 instead)
`lock run` returns the exit code of its command.";

/// A mistake on the command line or in the configuration.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Usage(pub(crate) String);

impl Exit {
    /// The exit code as a number.
    pub(crate) fn code(self) -> u8 {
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
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        let is_invalid_change = matches!(error.downcast_ref(), Some(ChangeError::Invalid(_)));
        if error.is::<Usage>() || is_invalid_change || error.downcast_ref().is_some_and(is_refusal) {
            Self::Usage
        } else {
            Self::Failed
        }
    }
}

/// Returns `true` if the coordination store refused an argument before it did anything.
fn is_refusal(error: &esker_coord::Error) -> bool {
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

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
