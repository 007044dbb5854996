//! Secrets, which are written once (CX-11).

use esker_coord_api::Name;
use esker_db_postgres::{Database, Error as DatabaseError};
use tokio_postgres::types::Type;

use crate::Error;

/// The update changes nothing. Unlike `DO NOTHING`, it makes the statement return the existing row.
const GET_OR_INSERT: &str = "INSERT INTO {schema}.secrets AS s (name, secret) VALUES ($1, $2) \
    ON CONFLICT (name) DO UPDATE SET secret = s.secret RETURNING s.secret";

/// Returns the secret with this name. If there is none, stores `new` and returns that.
pub(crate) async fn get_or_insert(database: &Database, name: &Name, new: &[u8]) -> Result<Vec<u8>, Error> {
    let rows = database
        .write(
            GET_OR_INSERT,
            &[(&name.as_str(), Type::TEXT), (&new, Type::BYTEA)],
        )
        .await?;
    Ok(rows.first().ok_or(DatabaseError::Lost)?.get(0))
}
