//! The order in which the sequencer lets concurrent calls continue.

/// What a call wants its permit for. The lowest goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// Reading the job's steps, which only the first call has to do.
    Load,
    /// Returning the value that an earlier run got at this order.
    Recorded(i64),
    /// Deciding whether a patch applies (CP-19).
    Patch,
    /// Deciding whether a step that is not saved shows a change of the code (CP-17).
    NewStep,
    /// Returning a value that the handler has not had yet. Such values are ranked by the time of their arrival, and
    /// then by their number among the job's signals.
    Arrived(i64, i64),
    /// Returning an error. It comes after the values, because it makes `try_join!` drop the other steps.
    Failure,
    /// Starting work. It comes last, so a replay drops the loser of a `select!` before that step repeats its work.
    Start,
}

impl Rank {
    /// True if the call only decides something about the code. Such a permit neither waits for the sequencer's
    /// `UnreplayedValues`, nor removes any of them.
    pub(super) fn is_decision(self) -> bool {
        matches!(self, Self::Patch | Self::NewStep)
    }
}
