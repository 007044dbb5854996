//! How each claimed job has ended, and the totals that a worker returns.

use serde::Serialize;

/// The result of a claimed job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunOutcome {
    /// The job was done.
    Acked,
    /// The job is pending again.
    Retried { panicked: bool },
    /// The job is dead.
    Failed { panicked: bool },
    /// The job was given back without counting the attempt.
    Released,
    /// Like `Released`, but the job continues later: it sleeps, was snoozed or declined, or is replayed.
    Postponed,
    /// The claim had ended before the result could be stored.
    Lost,
}

/// The results of a worker's jobs. Each claimed job counts once in `acked`, `retried`, `failed`, `released` or
/// `lost`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct WorkReport {
    /// Claimed jobs.
    pub claimed: u64,
    /// Jobs that completed successfully.
    pub acked: u64,
    /// Jobs that failed and are pending again.
    pub retried: u64,
    /// Jobs that became dead because they failed permanently or ran out of attempts.
    pub failed: u64,
    /// Jobs that were released without counting the attempt, either at shutdown or by their handler. That includes
    /// jobs that snooze or sleep.
    pub released: u64,
    /// Jobs whose claim was lost before the handler finished, or whose result could not be stored. Another worker
    /// will pick them up.
    pub lost: u64,
    /// Handlers that panicked. Their jobs also count in `retried` or `failed`.
    pub panicked: u64,
}

impl WorkReport {
    /// Counts one claimed job with its outcome.
    pub(super) fn count(&mut self, outcome: RunOutcome) {
        let (counter, panicked) = match outcome {
            RunOutcome::Acked => (&mut self.acked, false),
            RunOutcome::Retried { panicked } => (&mut self.retried, panicked),
            RunOutcome::Failed { panicked } => (&mut self.failed, panicked),
            RunOutcome::Released | RunOutcome::Postponed => (&mut self.released, false),
            RunOutcome::Lost => (&mut self.lost, false),
        };

        *counter += 1;
        self.claimed += 1;
        self.panicked += u64::from(panicked);
    }
}
