//! Internal to Esker. The program `esker` and its benchmarks share this crate.
//!
//! Input and output of commands: results on standard output, tables, progress bars, and files of JSON lines.
//!
//! # Code map
//!
//! - `output.rs`: results on standard output. `table.rs`: formats tables and numbers.
//! - `progress.rs`: progress bars on standard error.
//! - `lines.rs`: reads and writes files of JSON lines.
//! - `content.rs`: recognises a file by its first bytes, and decompresses it.
//! - `text.rs`: converts the encodings that editors and shells write to UTF-8.
//! - `whole.rs`: writes a file so that it is either complete and durable, or absent.

pub mod content;
pub mod lines;
pub mod output;
pub mod progress;
pub mod table;
pub mod text;
pub mod whole;
