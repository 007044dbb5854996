//! The query planner's settings for a statement.
//!
//! A session keeps its settings until a statement needs different ones, because setting them in a
//! transaction takes longer than a short query. Behind a pooler, each transaction makes its own
//! settings (CW-08).

/// The settings of [`Planner::ByIndex`], for one transaction.
pub const BY_INDEX: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; \
    SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL max_parallel_workers_per_gather = 0";

/// Returns a session from `ByIndex` to the database's settings.
const RESET: &str = "RESET enable_seqscan; RESET enable_bitmapscan; RESET jit; \
    RESET plan_cache_mode; RESET max_parallel_workers_per_gather";

/// The way in which the server plans a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Planner {
    /// With the database's settings.
    Usual,
    /// With an index, whatever the table's statistics say. Statistics mislead the planner for a table that has just
    /// been filled, and for a frequent value. A statement then has one plan for all values, and starts no parallel
    /// workers, which would take longer than the work.
    ByIndex,
    /// With the settings that the session has at the moment, for tables so small that the plan does not matter.
    Any,
}

impl Planner {
    /// Changes `self`, the present settings of a session, to `wanted`. Returns the statements that the session must run
    /// for that, or `None` if its settings already suit.
    pub(crate) fn change_to(&mut self, wanted: Self) -> Option<String> {
        let statements = match (*self, wanted) {
            (Self::Usual, Self::ByIndex) => BY_INDEX.replace("SET LOCAL", "SET"),
            (Self::ByIndex, Self::Usual) => RESET.to_owned(),
            _ => return None,
        };
        *self = wanted;
        Some(statements)
    }
}
