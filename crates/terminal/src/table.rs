//! Tables and numbers.
//!
//! These functions forward to `esker_support::table`, which Esker itself uses. They exist because a published
//! release has them at this path.

use comfy_table::Table;
use esker_support::table;

/// A plain table. The first column is aligned to the left, the others to the right, as they have numbers.
pub fn new<S: ToString>(header: impl IntoIterator<Item = S>) -> Table {
    table::new(header)
}

/// Aligns columns of text to the left.
pub fn left(table: &mut Table, columns: impl IntoIterator<Item = usize>) {
    table::left(table, columns);
}

/// A whole number with commas between thousands.
pub fn number(value: u64) -> String {
    table::number(value)
}

/// A size in bytes, in a fitting unit.
pub fn bytes(value: u64) -> String {
    table::bytes(value)
}

/// Unix seconds as a date and time in UTC. Times outside the years 1 to 9999 stay numbers.
pub fn time(seconds: i64) -> String {
    table::time(seconds)
}
