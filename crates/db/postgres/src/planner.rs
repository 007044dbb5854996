//! The query planner's settings for a statement.
//!
//! A session keeps its settings until a statement needs others, because setting them in a transaction takes longer than
//! a short query. Behind a pooler, each transaction sets its own (CW-08).

/// The settings of [`Planner::ByIndex`], for one transaction.
pub const BY_INDEX: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; \
    SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL max_parallel_workers_per_gather = 0";

const RESET: &str = "RESET enable_seqscan; RESET enable_bitmapscan; RESET jit; \
    RESET plan_cache_mode; RESET max_parallel_workers_per_gather";

/// The way in which the server plans a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Planner {
    /// With the database's settings.
    Usual,
    /// With an index, whatever the statistics say. They are wrong for a table that has just been filled, and for a
    /// frequent value. A statement then has one plan for all values, and starts no parallel workers, which would take
    /// longer than the work.
    ByIndex,
    /// With either, for tables of a few rows.
    Any,
}

impl Planner {
    /// The statements that change a session from this to `wanted`, if it needs any.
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
