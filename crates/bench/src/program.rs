//! The interface through which the benchmarks use the program that runs them.

use std::{path::Path, sync::Arc};

use esker_coord_runtime::Store;
use esker_events_api::EventStore;
use futures_util::future::LocalBoxFuture;

/// The program that runs a benchmark, with its configuration. Benchmarks start it again to get a relay or a second process.
pub trait Program {
    /// True if results are printed as JSON.
    fn json(&self) -> bool;

    /// True after Ctrl-C or SIGTERM.
    fn is_interrupted(&self) -> bool;

    /// The URL or path of the store, if the user chose one.
    fn chosen_store(&self) -> Option<&str>;

    /// The configuration file, if one was read.
    fn config_file(&self) -> Option<&Path>;

    /// The configuration keys that flags set, each as `key=value`.
    fn set_by_flags(&self) -> Vec<String>;

    /// Opens or creates the coordination store at a URL or path.
    fn open_coordination<'a>(&'a self, store: &'a str) -> LocalBoxFuture<'a, anyhow::Result<Store>>;

    /// Opens or creates the event store in a SQLite file.
    fn open_events<'a>(&'a self, file: &'a Path) -> LocalBoxFuture<'a, anyhow::Result<Arc<dyn EventStore>>>;
}
