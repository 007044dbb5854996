//! Opens an event store and a coordination store that share one database handle, for write turns (STORE-T01).

use std::sync::Arc;

use esker_coord::Store;
use esker_db_api::location::StoreLocation;
use esker_events_api::{Error as StoreError, EventStore};

use crate::{Error, Events, Preset, Turn, TurnError, open::locate};

/// Opens the events of an app like [`open`](crate::open()), and a coordination store in the same database. Closing one closes both.
///
/// ```
/// use esker_events::{EventFields, Filter, Keys};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (events, coordination) = esker_events::open_with_coordination("memory:").await?;
/// let note = Keys::from_seed(1).sign::<&str>(1, 1_700_000_000, &[], "hello");
///
/// // An author's first note, and the job that welcomes them: both commit, or neither.
/// let mut turn = events.begin(&coordination).await?;
/// let earlier = turn.query([Filter::default().authors([note.pubkey()]).limit(1)]).await?;
/// if earlier.is_empty() {
///     turn.effects().enqueue("welcome", note.pubkey().to_string()).await?;
/// }
/// turn.insert(note).await?;
/// turn.commit().await?;
/// assert_eq!(coordination.inspect().await?.queues[0].ready, 1);
/// # Ok(())
/// # }
/// ```
pub async fn open_with_coordination(store: &str) -> Result<(Events, Store), Error> {
    Preset::client().open_with_coordination(store).await
}

impl Preset {
    /// Like [`open_with_coordination`], with this preset.
    pub async fn open_with_coordination(self, store: &str) -> Result<(Events, Store), Error> {
        self.check()?;
        let location = locate(store)?;
        let (events, coordination) = match &location {
            // No read replicas, and a missing schema is created.
            StoreLocation::Postgres(url) => open_postgres(url, &[], self.options.clone(), true).await?,
            #[cfg(feature = "sqlite")]
            StoreLocation::Sqlite(path, url_options) => open_sqlite(path.clone(), url_options, &self).await?,
            // Stores in memory share no database, and are opened separately. A file also gets here if the build has no
            // SQLite, and then fails to open.
            _ => {
                let events = self.open(store).await?;
                return Ok((events, esker_coord::open("memory:").await.map_err(failed)?));
            }
        };
        Ok((self.complete(events, &location).await?, coordination))
    }
}

impl Events {
    /// Begins a write turn with the coordination store that was [opened together](open_with_coordination) with these events.
    pub async fn begin(&self, coordination: &Store) -> Result<Turn<'_>, TurnError> {
        Turn::begin(&**self.store(), coordination).await
    }
}

type StorePair = (Arc<dyn EventStore>, Store);

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> StoreError {
    StoreError::Engine(Box::new(error))
}

/// Opens a SQLite file with the tables of both stores. `url_options` has the options of its URL, such as `adopt=true`.
#[cfg(feature = "sqlite")]
async fn open_sqlite(
    path: std::path::PathBuf,
    url_options: &str,
    preset: &Preset,
) -> Result<StorePair, Error> {
    use esker_coord::sqlite::{Database, SCHEMA, Settings as Usual, SqliteEngine};
    use esker_events_sqlite::{SCHEMA as EVENTS, Settings, SqliteStore};

    let url = url_options.to_owned();
    let open = move |options, settings: Settings| {
        esker_db_sqlite::ensure_migrated(&path, &url, &[SCHEMA, EVENTS]).map_err(failed)?;
        let database = Database::open(&path, settings.database.clone(), &[SCHEMA, EVENTS]).map_err(failed)?;
        let events: Arc<dyn EventStore> = Arc::new(SqliteStore::on(database.clone(), options, &settings)?);
        let Usual {
            clock, read_budget, ..
        } = Usual::default();
        Ok((events, Store::new(SqliteEngine::on(database, clock, read_budget))))
    };
    crate::open::on_sqlite(url_options, preset, open).await
}

/// Opens both components of a database on one handle. The events use the read replicas at these URLs (STORE-K11).
#[cfg(feature = "postgres")]
pub async fn open_postgres(
    url: &str,
    replicas: &[&str],
    options: crate::Options,
    create: bool,
) -> Result<StorePair, StoreError> {
    use esker_coord::postgres::{PostgresEngine, SCHEMA};
    use esker_events_postgres::{Database, DatabaseOptions, PostgresStore, SCHEMA as EVENTS};

    let usual = DatabaseOptions {
        create,
        ..DatabaseOptions::default()
    };
    let database = Database::open(url, usual, &[SCHEMA, EVENTS])
        .await
        .map_err(failed)?;
    let events = PostgresStore::on(database.clone(), options).await?;
    for url in replicas {
        events.add_replica(*url);
    }
    Ok((Arc::new(events), Store::new(PostgresEngine::on(database))))
}

/// Fails, because this build leaves PostgreSQL out.
#[cfg(not(feature = "postgres"))]
pub async fn open_postgres(
    url: &str,
    _: &[&str],
    options: crate::Options,
    create: bool,
) -> Result<StorePair, StoreError> {
    let events = crate::internal::open_postgres(url, options, create).await?;
    Ok((events, esker_coord::open(url).await.map_err(failed)?))
}
