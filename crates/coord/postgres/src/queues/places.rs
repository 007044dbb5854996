//! The places of tenants that other queues leave unused (CQ-28). The functions are in `places.sql`.

use esker_coord_api::{MAX_UNUSED_PLACES, Name, channels};
use esker_db_postgres::Database;
use tokio_postgres::types::Type;

use super::job::first_value;
use crate::Error;

const UNUSED: &str = "SELECT {schema}.unused_places($1, $2, $3)";
const TAKE: &str = "SELECT {schema}.take_places($1, $2, $3)";

pub(crate) async fn unused(database: &Database, queue: &Name) -> Result<Vec<i64>, Error> {
    let most = i64::try_from(MAX_UNUSED_PLACES).expect("the limit is small");
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&most as _, Type::INT8),
    ];
    Ok(first_value(&database.read(UNUSED, &parameters).await?)?)
}

pub(crate) async fn take(database: &Database, queue: &Name, holders: &[i64]) -> Result<bool, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&holders as _, Type::INT8_ARRAY),
    ];
    let has_taken: bool = first_value(&database.write(TAKE, &parameters).await?)?;
    database.wake(has_taken.then(|| channels::queue(queue)));
    Ok(has_taken)
}
