//! What the log's readers save under their names: the positions of consumers, and opaque states.

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, OptionalExtension, params, types::Type},
};
use esker_events_api::LogPosition;

/// The saved position of a consumer.
pub(crate) fn position_of(sql: &Connection, consumer: &str) -> Result<Option<LogPosition>, Error> {
    let position = sql
        .prepare_cached("SELECT position FROM esker_event_consumers WHERE name = ?1")?
        .query_one([consumer], |row| row.get::<_, String>(0))
        .optional()?;
    let parse = |text: String| {
        text.parse()
            .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, Box::new(error)).into())
    };
    position.map(parse).transpose()
}

/// Saves a consumer's position, unless it has saved a later one.
pub(crate) fn save_position(sql: &Connection, consumer: &str, position: LogPosition) -> Result<(), Error> {
    if position_of(sql, consumer)?.is_none_or(|saved| position.continues(&saved)) {
        sql.prepare_cached("INSERT OR REPLACE INTO esker_event_consumers (name, position) VALUES (?1, ?2)")?
            .execute(params![consumer, position.to_string()])?;
    }
    Ok(())
}

/// Forgets a consumer, and returns whether it existed.
pub(crate) fn forget_consumer(sql: &Connection, consumer: &str) -> Result<bool, Error> {
    let forget = "DELETE FROM esker_event_consumers WHERE name = ?1";
    Ok(sql.prepare_cached(forget)?.execute([consumer])? > 0)
}

/// The saved state of a reader.
pub(crate) fn state_of(sql: &Connection, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let mut select = sql.prepare_cached("SELECT state FROM esker_event_reader_states WHERE name = ?1")?;
    Ok(select.query_one([name], |row| row.get(0)).optional()?)
}

/// Returns up to 100 of the readers' states whose names start with `prefix` and sort after `after`.
///
/// No UTF-8 text has the byte `ff`, so `prefix` followed by that byte sorts after every name with the prefix.
pub(crate) fn states_after(
    sql: &Connection,
    prefix: &str,
    after: &str,
) -> Result<esker_events_api::States, Error> {
    let mut select = sql.prepare_cached(
        "SELECT name, state FROM esker_event_reader_states \
         WHERE name >= max(?1, ?2) AND name <> ?2 AND name < ?1 || x'ff' ORDER BY name LIMIT 100",
    )?;
    let states = select.query_map([prefix, after], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(states.collect::<Result<_, _>>()?)
}

/// Saves or removes the state of a reader.
pub(crate) fn save_state(sql: &Connection, name: &str, state: Option<&[u8]>) -> Result<(), Error> {
    match state {
        Some(state) => sql
            .prepare_cached("INSERT OR REPLACE INTO esker_event_reader_states VALUES (?1, ?2)")?
            .execute(params![name, state])?,
        None => sql
            .prepare_cached("DELETE FROM esker_event_reader_states WHERE name = ?1")?
            .execute([name])?,
    };
    Ok(())
}
