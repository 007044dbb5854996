//! Saves and reads a consumer's offset, alone or in a transaction (CS-06).

use std::{borrow::Cow, ops::RangeInclusive};

use esker_coord_api::{LocalName, Name, SavedOffset};
use esker_db_postgres::{Error as DatabaseError, Parameter};
use tokio_postgres::{Row, types::Type};

use crate::text::IndexKey;

/// Saves a consumer's offset. Returns the stream's newest offset, and the offset that the consumer has afterwards.
pub(crate) const SAVE_OFFSET: &str =
    "SELECT newest, saved FROM {schema}.save_consumer($1, $2, $3, $4, $5, $6)";

pub(crate) const GET_OFFSET: &str =
    "SELECT saved_offset FROM {schema}.consumers WHERE stream = $1 AND consumer = $2";

/// The columns that identify a consumer: its stream, and its name as an [`IndexKey`].
pub(crate) struct ConsumerKey {
    stream: String,
    key: String,
    pub(super) long_name: Option<String>,
}

impl ConsumerKey {
    pub(crate) fn new(stream: &Name, consumer: &LocalName) -> Self {
        let IndexKey { key, long_name } = IndexKey::of(consumer.as_str());
        let long_name = long_name.map(Cow::into_owned);
        Self {
            stream: stream.to_string(),
            key: key.into_owned(),
            long_name,
        }
    }

    /// The parameters of [`GET_OFFSET`].
    pub(crate) fn parameters(&self) -> [Parameter<'_>; 2] {
        [(&self.stream, Type::TEXT), (&self.key, Type::TEXT)]
    }

    /// The parameters of [`SAVE_OFFSET`], which saves an offset if the one that was saved before is in
    /// `from`, or if there is none (CS-06).
    pub(crate) fn save_parameters<'p>(
        &'p self,
        offset: &'p i64,
        from: &'p RangeInclusive<i64>,
    ) -> [Parameter<'p>; 6] {
        [
            (&self.stream, Type::TEXT),
            (&self.key, Type::TEXT),
            (&self.long_name, Type::TEXT),
            (offset, Type::INT8),
            (from.start(), Type::INT8),
            (from.end(), Type::INT8),
        ]
    }
}

/// Decodes the result of [`SAVE_OFFSET`].
pub(crate) fn read_save_result(rows: &[Row], offset: i64) -> Result<SavedOffset, DatabaseError> {
    let row = rows.first().ok_or(DatabaseError::Lost)?;
    let newest = row.get(0);
    if offset > newest {
        return Ok(SavedOffset::BeyondNewest(newest));
    }
    Ok(SavedOffset::Now(row.get(1)))
}

/// Decodes the result of [`GET_OFFSET`]. It is 0 if no offset was saved.
pub(crate) fn read_saved_offset(rows: &[Row]) -> i64 {
    rows.first().map_or(0, |row| row.get(0))
}
