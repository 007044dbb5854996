//! Secrets, which are written once (CX-11).

use esker_coord_api::Name;
use rusqlite::{Connection, params};

use crate::Error;

/// The update changes nothing. It is there because `RETURNING` gives no row after `DO NOTHING`.
const GET_OR_INSERT: &str = "INSERT INTO esker_secrets (name, secret) VALUES (?1, ?2) \
     ON CONFLICT DO UPDATE SET secret = secret RETURNING secret";

/// Returns the secret with this name. If there is none, stores `new` and returns that.
pub(crate) fn get_or_insert(conn: &Connection, name: &Name, new: &[u8]) -> Result<Vec<u8>, Error> {
    Ok(conn.query_row(GET_OR_INSERT, params![name.as_str(), new], |row| row.get(0))?)
}
