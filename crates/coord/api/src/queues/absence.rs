//! Explains why a job is missing from the store (CJ-63).
//!
//! A job that is done without a result leaves nothing behind. Every other removal leaves a note: a cancellation, and the
//! deletion of a dead or kept job. An upgrade or a copy notes the id up to which it has no notes. So a recent id without a note has succeeded.

/// The number of the newest ids for which the notes are kept. The engines' SQL has this number too.
pub const REMEMBERED_IDS: i64 = 1_000_000;

/// The reason why a job is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AbsenceReason {
    /// It is done, and had no result.
    Done,
    /// It was cancelled or replaced.
    Cancelled,
    /// The id is unused, too old, or that of a stored job.
    Unknown,
}

impl AbsenceReason {
    /// Decides for an id, given the newest one. `is_unclear` says that the job is stored or may have been deleted.
    pub fn of(id: i64, last_id: i64, was_cancelled: bool, is_unclear: bool) -> Self {
        let is_recent = ((last_id - REMEMBERED_IDS).max(0) + 1..=last_id).contains(&id);
        if was_cancelled {
            Self::Cancelled
        } else if is_recent && !is_unclear {
            Self::Done
        } else {
            Self::Unknown
        }
    }
}
