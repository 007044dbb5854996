//! Tables, and numbers as people read them.

use comfy_table::{CellAlignment, Table};

pub use crate::format::{bytes, number, time};

/// A plain table. The first column is aligned to the left, the others to the right, as they have numbers.
pub fn new<S: ToString>(header: impl IntoIterator<Item = S>) -> Table {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(header.into_iter().map(|name| name.to_string()));
    for index in 1..table.column_count() {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Aligns columns of text to the left.
pub fn left(table: &mut Table, columns: impl IntoIterator<Item = usize>) {
    for index in columns {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Left);
        }
    }
}
