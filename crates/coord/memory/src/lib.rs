//! Internal to Esker. Applications use `esker-coord`.
//!
//! A coordination store in memory, for unit tests. It is also the model that the other engines are compared with.
//!
//! It is written to be obviously right, not fast: it has no files and no indexes.
//!
//! Each subject has a folder with the same name as in `esker-coord-api`, whose `engine.rs` implements the subject's trait. All
//! committed data is one `State` under a mutex. A call passes a closure to `MemoryEngine::view` or `write`, which runs it
//! atomically with the state and the time, `now`. A `write` also gets `wakes`, the channels whose listeners are woken afterwards.
//!
//! ```
//! use esker_coord_runtime::{QueueOptions, Store};
//! use esker_coord_memory::{MemoryEngine, Options};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> esker_coord_runtime::Result<()> {
//! let store = Store::new(MemoryEngine::open(Options::default()));
//! let mails = store.queue("mails", QueueOptions::default())?;
//!
//! let mut transaction = store.begin().await?;
//! transaction.enqueue("mails", "welcome").await?;
//! assert!(mails.claim_one("worker").await?.is_none());
//! transaction.commit().await?;
//!
//! let job = mails.claim_one("worker").await?.expect("a committed job");
//! assert_eq!(job.job().payload.as_bytes(), b"welcome");
//! assert!(job.ack().await?);
//! # Ok(())
//! # }
//! ```

mod admin;
mod engine;
mod locks;
mod queues;
mod schedules;
mod state;
mod streams;
mod transactions;
mod wakes;
mod worker;
mod workflows;

use esker_coord_api::Clock;

pub use engine::MemoryEngine;

/// The options of a store in memory.
#[derive(Debug, Clone)]
pub struct Options {
    /// The source of the store's time (CX-04). Default: the system's clock.
    pub clock: Clock,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clock: Clock::system(),
        }
    }
}
