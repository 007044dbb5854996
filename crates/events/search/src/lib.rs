//! Internal to Esker. Applications use `esker-events`.
//!
//! Full-text search (NIP-50) for any event store: [`SearchStore`] wraps one and answers filters with a `search`.
//!
//! The index follows the store's change log, so matches and ranking are the same on every engine, and inserting takes no longer.
//! It has two parts: a *folder* that is brought up to date every second or so, and the *newest events* in memory, which
//! are read from the log when somebody searches. Several processes on one machine share the folder: one of them writes
//! it. It can be deleted at any time, and is then built again.
//!
//! The index is a tantivy index. Each searchable event is a *document*, and a *segment* is a part of the index that
//! numbers its documents from 0. A *term* is a word as the index stores it, and its *posting list* has the documents
//! that contain it.
//!
//! The index only finds candidates. Each is read from the store with the filter's other conditions, so a result has no event that
//! was removed, hidden or replaced.
//!
//! # Code map
//!
//! - `index.rs`: the folder. `indexer.rs`: the two tasks that follow the change log.
//! - `query.rs` and `ranking.rs`: candidates in the order of relevance.
//! - `paging.rs`: pages of results, checked against the store.
//!
//! The grammar, the tokenizer and the searchable text of each kind are in `crates/events/api/src/search`.

mod checking;
mod index;
mod indexer;
mod merging;
mod paging;
mod patterns;
mod query;
mod ranking;
mod removal;
mod runtime;
mod schema;
mod store;
mod writer;

pub use checking::check;
pub use indexer::{MEMORY, rebuild};
pub use store::SearchStore;

use esker_events_api::Error;

/// Wraps the error of a library.
fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Engine(Box::new(error))
}

/// Runs blocking work on tokio's blocking pool, so that it does not stall async tasks.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let runtime = runtime::current()?;
    runtime.spawn_blocking(work).await.map_err(failed)?
}
