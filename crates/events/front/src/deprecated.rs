//! Items that only the program `esker` needs. They keep working for programs that use them (REL-01).

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{Error, EventStore, Options, Reporter};

use crate::internal;

#[doc(hidden)]
#[deprecated(note = "internal to the program `esker`")]
pub const SEARCH_MEMORY: u64 = internal::SEARCH_MEMORY;

#[doc(hidden)]
#[deprecated(note = "use `open_with`")]
pub async fn open_postgres(url: &str, options: Options, create: bool) -> Result<Arc<dyn EventStore>, Error> {
    internal::open_postgres(url, options, create).await
}

#[doc(hidden)]
#[deprecated(note = "internal to the program `esker`")]
pub fn postgres_name(url: &str) -> String {
    internal::postgres_name(url)
}

#[doc(hidden)]
#[deprecated(note = "use `open_with` and `Settings::search`")]
pub async fn with_search(
    store: Arc<dyn EventStore>,
    folder: Option<PathBuf>,
    budget: Duration,
    at_once: bool,
) -> Result<Arc<dyn EventStore>, Error> {
    internal::with_search(store, folder, budget, at_once).await
}

#[doc(hidden)]
#[deprecated(note = "run `esker check`")]
pub async fn check_search(
    store: &dyn EventStore,
    folder: &Path,
    repair: bool,
    report: Reporter<'_>,
) -> Result<(), Error> {
    internal::check_search(store, folder, repair, report).await
}

#[doc(hidden)]
#[deprecated(note = "run `esker reindex`")]
pub async fn rebuild_search(
    store: &dyn EventStore,
    folder: &Path,
    report: impl FnMut(i64, i64),
) -> Result<bool, Error> {
    internal::rebuild_search(store, folder, report).await
}
