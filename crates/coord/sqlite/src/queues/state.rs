//! The states of a live job in SQL. All statements take the texts from here.

/// The SQL literal of a [`State`], for `concat!`.
macro_rules! state {
    (Pending) => {
        "'pending'"
    };
    (Processing) => {
        "'processing'"
    };
    (FinalAttempt) => {
        "'final_attempt'"
    };
    (ExpiredClaim) => {
        "'expired_claim'"
    };
    (Waiting) => {
        "'waiting'"
    };
}

/// The condition for jobs without a current claim. The index `esker_jobs_claimable` has the same condition, and SQLite
/// uses it only for statements that repeat it literally.
macro_rules! claimable {
    () => {
        concat!(
            "state IN (",
            $crate::queues::state::state!(Pending),
            ", ",
            $crate::queues::state::state!(ExpiredClaim),
            ")"
        )
    };
}

/// Like `claimable!`, but includes the jobs in the state `Waiting`.
macro_rules! unclaimed {
    () => {
        concat!(
            "state IN (",
            $crate::queues::state::state!(Pending),
            ", ",
            $crate::queues::state::state!(ExpiredClaim),
            ", ",
            $crate::queues::state::state!(Waiting),
            ")"
        )
    };
}

pub(crate) use claimable;
pub(crate) use state;
pub(crate) use unclaimed;

/// The `state` column of `esker_jobs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Not claimed.
    Pending,
    /// Claimed. The job can be claimed again after the deadline.
    Processing,
    /// Claimed, and dead after the deadline: no attempt is left, or the job will have expired by then.
    FinalAttempt,
    /// The deadline has passed, and a later attempt to claim jobs has noticed that. The job can be claimed again.
    ExpiredClaim,
    /// Not claimable yet, because it has no place of its serial key or its tenant (CJ-12).
    Waiting,
}

impl State {
    pub(crate) const ALL: [Self; 5] = [
        Self::Pending,
        Self::Processing,
        Self::FinalAttempt,
        Self::ExpiredClaim,
        Self::Waiting,
    ];

    /// The text in the column.
    pub(crate) fn text(self) -> &'static str {
        let literal = match self {
            Self::Pending => state!(Pending),
            Self::Processing => state!(Processing),
            Self::FinalAttempt => state!(FinalAttempt),
            Self::ExpiredClaim => state!(ExpiredClaim),
            Self::Waiting => state!(Waiting),
        };
        literal.trim_matches('\'')
    }
}
