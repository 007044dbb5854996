//! What the log's readers save under their names: the positions of consumers, and opaque states.

use esker_db_postgres::{Database, Error, OpenTransaction};
use esker_events_api::LogPosition;
use tokio_postgres::{Row, types::Type};

use super::end;

const POSITION_OF: &str = "SELECT position FROM {schema}.event_consumers WHERE name = $1";

/// Saves a position, unless the saved one is in the same log and not earlier. The row is locked before the comparison.
const SAVE_POSITION: &str = "INSERT INTO {schema}.event_consumers (name, epoch, last_offset, position) VALUES ($1, $2, $3, $4) \
    ON CONFLICT (name) DO UPDATE SET epoch = excluded.epoch, last_offset = excluded.last_offset, position = excluded.position \
    WHERE event_consumers.epoch <> excluded.epoch OR event_consumers.last_offset < excluded.last_offset";

const FORGET_CONSUMER: &str = "DELETE FROM {schema}.event_consumers WHERE name = $1 RETURNING 1";

const STATE_OF: &str = "SELECT state FROM {schema}.event_reader_states WHERE name = $1";
pub(crate) const SAVE_STATE: &str = "INSERT INTO {schema}.event_reader_states VALUES ($1, $2) \
    ON CONFLICT (name) DO UPDATE SET state = excluded.state";
pub(crate) const REMOVE_STATE: &str = "DELETE FROM {schema}.event_reader_states WHERE name = $1";

/// The saved position of a consumer.
pub(crate) async fn position_of(database: &Database, consumer: &str) -> Result<Option<LogPosition>, Error> {
    let rows = database.read(POSITION_OF, &[(&consumer, Type::TEXT)]).await?;
    let parse = |row: &Row| row.get::<_, &str>(0).parse();
    let damaged = |error| Error::Damaged(format!("the position of the consumer {consumer:?}: {error}"));
    let saved: Option<LogPosition> = rows.first().map(parse).transpose().map_err(damaged)?;
    let Some(saved) = saved else { return Ok(None) };

    // An epoch includes the table's OID in its low 32 bits, and restoring a dump changes the OID. If the high bits
    // agree, the position is thus from this log, or was restored together with it, and is valid in either case.
    let epoch = end(database).await?.epoch();
    Ok(Some(if (saved.epoch() ^ epoch) >> u32::BITS == 0 {
        saved.in_copy(epoch)
    } else {
        saved
    }))
}

/// Saves a consumer's position, unless it has saved a later one.
pub(crate) async fn save_position(
    transaction: &mut OpenTransaction,
    consumer: &str,
    position: LogPosition,
) -> Result<(), Error> {
    let epoch = position.epoch().cast_signed();
    let offset = position.offset();
    let text = position.to_string();
    let parameters = [
        (&consumer as _, Type::TEXT),
        (&epoch as _, Type::INT8),
        (&offset as _, Type::INT8),
        (&text as _, Type::TEXT),
    ];
    transaction.query(SAVE_POSITION, &parameters).await.map(drop)
}

/// Forgets a consumer, and returns whether it existed.
pub(crate) async fn forget_consumer(database: &Database, consumer: &str) -> Result<bool, Error> {
    let forgotten = database
        .write(FORGET_CONSUMER, &[(&consumer, Type::TEXT)])
        .await?;
    Ok(!forgotten.is_empty())
}

/// The saved state of a reader.
pub(crate) async fn state_of(database: &Database, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let rows = database.read(STATE_OF, &[(&name, Type::TEXT)]).await?;
    Ok(rows.first().map(|row| row.get(0)))
}

/// Returns a page of the readers' states whose names start with `prefix` and sort after `after`. The prefix
/// cannot be a range, because the database's collation may sort other names between them.
pub(crate) async fn states_after(
    database: &Database,
    prefix: &str,
    after: &str,
) -> Result<esker_events_api::States, Error> {
    let next = "SELECT name, state FROM {schema}.event_reader_states WHERE starts_with(name, $1) AND name > $2 ORDER BY name LIMIT 100";
    let rows = database
        .read(next, &[(&prefix, Type::TEXT), (&after, Type::TEXT)])
        .await?;
    Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
}

/// Saves or removes the state of a reader.
pub(crate) async fn save_state(database: &Database, name: &str, state: Option<&[u8]>) -> Result<(), Error> {
    let name = (&name as _, Type::TEXT);
    let saved = match state {
        Some(state) => database.write(SAVE_STATE, &[name, (&state, Type::BYTEA)]).await,
        None => database.write(REMOVE_STATE, &[name]).await,
    };
    saved.map(drop)
}
