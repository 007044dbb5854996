//! Internal to Esker. The program `esker` and its benchmarks share this crate.
//!
//! Input and output of commands: results on standard output, tables, progress bars, and files of JSON lines.

pub mod content;
pub mod lines;
pub mod output;
pub mod progress;
pub mod table;
pub mod text;
pub mod whole;
