//! The number and size of the events of each kind (STORE-K01).

use std::{collections::BTreeMap, time::Duration};

use esker_db_postgres::Error;
use esker_events_api::{Part, Reporter, check::found};

use crate::{figures, parameters::Parameters, writing::Writer};

/// One statement sees the events and their figures at the same moment. The lengths are read without the events.
const DIFFERENCES: &str = "SELECT kind, (coalesce(e.events, 0) - coalesce(k.events, 0))::bigint, \
    (coalesce(e.bytes, 0) - coalesce(k.bytes, 0))::bigint \
    FROM (SELECT kind, count(*) AS events, sum(octet_length(json)) AS bytes FROM {schema}.events GROUP BY kind) e \
    FULL JOIN {schema}.event_kinds k USING (kind)";

/// The time limit of that statement, which reads the whole table and blocks nobody.
const LIMIT: Duration = Duration::from_hours(6);

/// Writes keep a difference as it is, so that it can be mended afterwards.
pub(super) async fn check(writer: &Writer, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
    let rows = writer
        .database
        .read_with("SET LOCAL jit = off", LIMIT, DIFFERENCES, &[]);
    let mut kinds = BTreeMap::new();
    for row in rows.await? {
        let (kind, events, bytes): (i32, i64, i64) = (row.get(0), row.get(1), row.get(2));
        if (events, bytes) != (0, 0) {
            let text = format!("the statistics for kind {kind} are off by {events} events and {bytes} bytes");
            found(report, Part::Figures, text, repair);
            kinds.insert(u16::try_from(kind).unwrap_or_default(), (events, bytes));
        }
    }
    let mut parameters = Parameters::default();
    if repair && let Some(add) = figures::add(kinds, &mut parameters) {
        let mut transaction = super::begin(writer, true).await?;
        transaction.query(&add, &parameters.list()).await?;
        transaction.commit().await?;
    }
    Ok(())
}
