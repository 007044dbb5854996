//! Opening a store by its path or URL (CX-02).

use esker_coord_runtime::{Error, Result, Store};

use crate::location::Location;

/// Opens a store. The path or URL selects the engine, and each engine is a Cargo feature of this crate:
///
/// - `app.db` or any other path: a SQLite file, which is created if it does not exist. `sqlite:app.db` names the
///   same file and also accepts options.
/// - `postgres://user@host/database` or `postgresql://…`: a PostgreSQL database. The store's schema is created if
///   it does not exist. Call this from a tokio runtime, which the store then keeps using.
/// - `memory:`: a new in-memory store, which lives until its last clone is dropped.
///
/// Options go in the URL's query string, after the `?`, as `name=value` pairs joined by `&`. Percent-encode special
/// characters in the path and in values; for example, `%3F` is a question mark. PostgreSQL accepts the libpq
/// options, plus `schema`, `pool_size`, `listener` and `migrate`. SQLite accepts these:
///
/// | Name | Value |
/// |---|---|
/// | `adopt` | `true` adds the store's tables to another program's database, such as your application's |
/// | `migrate` | `false` fails instead of creating or upgrading the tables, which `esker migrate` then does |
/// | `synchronous` | `full` (default): commits are durable immediately. `normal`: a power cut can lose the latest commits |
/// | `readers` | the number of reader threads |
/// | `busy_timeout_ms` | how long to wait for another process's lock on the file |
/// | `read_budget_ms` | the time limit for a read |
/// | `idle_transaction_ms` | the time after which an idle transaction is rolled back |
/// | `inotify` | `false` if the file system does not report changes. Default `true` |
/// | `watch_interval_ms`, `safety_poll_ms` | the intervals at which the store checks for other processes' commits |
/// | `writer_cache_kib`, `reader_cache_kib` | the sizes of the page caches |
/// | `wal_limit_bytes` | the size at which the write-ahead log is reset |
/// | `max_pages` | the maximum file size, in 4 KiB pages |
/// | `mode` | `rwc`, which has no effect. It is accepted because some libraries need it in the URL to create the file |
///
/// `esker_coord::sqlite::Settings` and `esker_coord::postgres::Options` document all options and their defaults.
/// For settings that a URL cannot express, open the engine with one of those types and pass it to [`Store::new`].
///
/// Returns [`Error::InvalidOption`] if the URL is malformed, has an unknown option, or names an engine that this build does not
/// contain.
pub async fn open(location: &str) -> Result<Store> {
    open_as(location, IfMissing::Create).await
}

/// Opens a store in your application's own database, like [`open`] with `adopt=true`. The application's tables are
/// left unchanged.
///
/// The URL can be the one that your database library uses, such as `sqlite:app.db?mode=rwc` or `postgres://app@localhost/app`.
pub async fn adopt(location: &str) -> Result<Store> {
    open_as(location, IfMissing::Adopt).await
}

/// Like [`open`], but fails if the store does not exist.
pub async fn open_existing(location: &str) -> Result<Store> {
    open_as(location, IfMissing::Fail).await
}

/// What happens if the database has no store.
#[derive(Clone, Copy, PartialEq)]
enum IfMissing {
    /// Create the store, unless the database is another program's.
    Create,
    /// Create the store in any database.
    Adopt,
    /// Refuse the database.
    Fail,
}

#[cfg_attr(
    not(any(feature = "sqlite", feature = "postgres")),
    expect(
        unused_variables,
        clippy::unused_async,
        reason = "a store in memory is always new and opens at once"
    )
)]
async fn open_as(location: &str, if_missing: IfMissing) -> Result<Store> {
    match Location::of(location)? {
        #[cfg(feature = "sqlite")]
        Location::Sqlite { path, .. } if if_missing == IfMissing::Fail && !path.exists() => Err(
            crate::location::invalid(format!("names no store: {} does not exist", path.display())),
        ),
        #[cfg(feature = "sqlite")]
        Location::Sqlite { path, options } => {
            let mut settings = crate::sqlite_url::settings(&options)?;
            settings.database.adopt |= if_missing == IfMissing::Adopt;
            sqlite(path, options, settings).await
        }
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => postgres(&url, if_missing).await,
        #[cfg(feature = "memory")]
        Location::Memory => Ok(memory()),
        #[cfg(not(feature = "sqlite"))]
        Location::Sqlite { .. } => Err(missing_feature("sqlite")),
        #[cfg(not(feature = "postgres"))]
        Location::Postgres(_) => Err(missing_feature("postgres")),
        #[cfg(not(feature = "memory"))]
        Location::Memory => Err(missing_feature("memory")),
    }
}

/// The error for an engine that this build does not contain.
#[cfg(not(all(feature = "sqlite", feature = "postgres", feature = "memory")))]
fn missing_feature(engine: &str) -> Error {
    crate::location::invalid(format!(
        "needs an engine that is not in this build: enable the feature `{engine}`"
    ))
}

/// Opens a SQLite file on a thread of its own. `settings` were parsed from `url_options`, the URL's query.
#[cfg(feature = "sqlite")]
async fn sqlite(
    path: std::path::PathBuf,
    url_options: String,
    settings: esker_coord_sqlite::Settings,
) -> Result<Store> {
    let (sender, opened) = tokio::sync::oneshot::channel();
    // Opening blocks: it waits for the disk, and for other processes that open the same file.
    std::thread::spawn(move || {
        // Sending fails only if the caller has dropped the future.
        let _ = sender.send(esker_coord_sqlite::SqliteEngine::open_url(
            &path,
            &url_options,
            settings,
        ));
    });
    match opened.await {
        Ok(engine) => Ok(Store::new(engine?)),
        Err(_) => Err(Error::Closed),
    }
}

#[cfg(feature = "postgres")]
async fn postgres(url: &str, if_missing: IfMissing) -> Result<Store> {
    use esker_coord_postgres::{Options, PostgresEngine};

    let options = Options {
        create: if_missing != IfMissing::Fail,
        ..Options::default()
    };
    Ok(Store::new(PostgresEngine::open(url, options).await?))
}

#[cfg(feature = "memory")]
fn memory() -> Store {
    use esker_coord_memory::{MemoryEngine, Options};

    Store::new(MemoryEngine::open(Options::default()))
}
