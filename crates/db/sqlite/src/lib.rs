//! Internal to Esker. Applications use `esker-coord` and `esker-events`.
//!
//! A handle on one SQLite file, shared by many components and many processes.
//!
//! A [`Database`] owns all connections of this process to the file. A write is a closure that the writer thread runs
//! ([`Database::write`]). Writes that wait together share one `BEGIN IMMEDIATE` transaction and one commit, but each
//! has a savepoint and a result of its own. A read is a closure that a reader thread runs in a read transaction, within
//! a time budget ([`Database::read`]). [`Database::begin`] starts a transaction that stays open over several calls.
//!
//! The handle has its own threads and needs no async runtime.
//!
//! No other code in the process may open the database file or its `-shm` file, not even to read it. Closing any
//! descriptor of them drops the locks that SQLite holds.
//!
//! ```
//! # use esker_db_sqlite::{Database, Error, Options, Schema};
//! # use std::time::Duration;
//! # async fn tour(folder: &std::path::Path) -> Result<(), Error> {
//! let notes = Schema::new("notes", "CREATE TABLE note (text TEXT NOT NULL) STRICT");
//! let database = Database::open(&folder.join("notes.db"), Options::default(), &[notes])?;
//! database
//!     .write(|savepoint| {
//!         let mut insert = savepoint.connection().prepare_cached("INSERT INTO note VALUES (?1)")?;
//!         insert.execute(["durable when this returns"])?;
//!         Ok::<_, Error>(())
//!     })
//!     .await?;
//! let count: i64 = database
//!     .read(Duration::from_secs(1), |snapshot| {
//!         Ok::<_, Error>(snapshot.connection().query_row("SELECT count(*) FROM note", [], |row| row.get(0))?)
//!     })
//!     .await?;
//! assert_eq!(count, 1);
//! database.close().await;
//! # Ok(())
//! # }
//! # let folder = tempfile::tempdir().unwrap();
//! # tokio::runtime::Runtime::new().unwrap().block_on(tour(folder.path())).unwrap();
//! ```
//!
//! # Terms
//!
//! - The *log* is SQLite's write-ahead log (`-wal`), and its *index* is the `-shm` file. Each of its *frames* holds one
//!   version of a page.
//! - A *checkpoint* copies the log to the database file. After a *complete* one, the next commit *restarts* the log: it
//!   writes from the beginning, under a new random *salt*.
//! - The glossary's log mark and log stamp are just the *mark* and the *stamp* here. To *flush* is to `fsync`.
//! - The *data version* is SQLite's counter of other connections' commits.
//! - A handle is *closed* on request, and finishes its queued work. A *fault*, such as a replaced file or a failed
//!   flush, *stops* it: all further work fails.
//!
//! # Code map
//!
//! - `database.rs`: the handle. `open.rs`: the checks of an open. `schema.rs`: components and their versions.
//! - `writer.rs`: the writer thread, with the group commit. `flusher.rs`: the flush to the disk, for which readers wait in `watermark.rs`.
//! - `readers.rs`: the pool of readers.
//! - `wal.rs`: checkpoints of the write-ahead log. `wal/copier.rs`: checkpoints during a bulk load.
//! - `watcher.rs` and `wakes.rs` detect the commits of other processes.
//! - `files.rs` detects lost files, `pairing.rs` a missing or foreign log, and `history.rs` a restored store.
//! - `backup.rs`: online backups. `compact.rs` returns free space to the file system. Both use `scrub.rs`.

pub use rusqlite;

// Each group uses only itself and the groups below it.

// The handle.
mod compact;
mod database;
mod handle;
mod held;
mod read_only;
mod watermark;

// Its threads.
mod readers;
mod watcher;
mod writer;

// The state and the requests that callers and threads share.
mod requests;
mod shared;
mod watcher_thread;

// A caller's closure, and the transaction in which it runs.
mod after_commit;
mod read;
mod savepoint;
mod snapshot;
mod write;

// The file.
mod backup;
mod busy_timeout;
mod checkpoint;
mod connection;
mod damaged_log;
pub mod epoch;
mod files;
mod filesystem;
mod flusher;
mod history;
mod integrity;
mod library;
mod open;
mod pacer;
mod pairing;
mod path_check;
mod schema;
mod scrub;
mod space;
mod system;
mod views;
mod wakes;
mod wal;

// Values that all of them use.
mod error;
mod options;
mod stats;
mod url;
mod work_queue;

pub use database::{Database, WeakDatabase};
pub use error::Error;
pub use esker_db_api::{Channel, Clock, Outcome, RESERVED, WakeReceiver, WorkerRegistry, block_on};
pub use held::{HeldTransaction, run_without_savepoint};
pub use options::{Options, Synchronous, check_duration};
pub use savepoint::Savepoint;
pub use schema::{Schema, in_memory, script};
pub use snapshot::Snapshot;
pub use stats::Stats;

pub use crate::{
    database::internal::{
        ensure_log_present, find_damage, is_writer_blocked, try_read, write_alone, write_unflushed,
    },
    files::{store_files, with_suffix},
    history::{SCHEMA as HISTORY, jump, note_path, store_id},
    read_only::{is_backup, open_for_reading, open_sparing_backup},
    schema::read_versions,
    space::{PageReserve, Priority, check_free_space},
    system::{Disk, disk, lock_holders::others as other_processes},
    url::ensure_migrated,
    wakes::SCHEMA as WAKES,
    watermark::{SeenWake, Watermark},
};
