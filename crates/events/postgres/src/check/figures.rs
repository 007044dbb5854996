//! Checks the *figures*: the stored number and size of the events of each kind (STORE-K01).

use std::time::Duration;

use esker_db_postgres::Error;
use esker_events_api::{Part, Reporter, audience::Half, check::found, kinds::KindChanges};

use tokio_postgres::types::Type;

use crate::{figures, parameters::Parameters, shared::SharedState};

/// For each kind, the actual less the recorded number of events, of bytes, and of events of rooms (NIP-29 groups). The
/// events of rooms are stored under shifted times, from `$1` to `$2`.
///
/// It is one statement, so it sees the events and their figures at the same moment. `octet_length` does not read the
/// JSON.
const DIFFERENCES: &str = "SELECT kind, (coalesce(e.events, 0) - coalesce(k.events, 0))::bigint, \
    (coalesce(e.bytes, 0) - coalesce(k.bytes, 0))::bigint, (coalesce(e.room_events, 0) - coalesce(k.room_events, 0))::bigint \
    FROM (SELECT kind, count(*) AS events, sum(octet_length(json)) AS bytes, \
    count(*) FILTER (WHERE time BETWEEN $1 AND $2) AS room_events FROM {schema}.events GROUP BY kind) e \
    FULL JOIN {schema}.event_kinds k USING (kind)";

/// The time limit of that statement, which reads the whole table and blocks nobody.
const TIME_LIMIT: Duration = Duration::from_hours(6);

/// Reports wrong figures, and with `repair` corrects them. Concurrent writes change the events and the figures alike,
/// so a difference stays valid and can be added later.
pub(super) async fn check(shared: &SharedState, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
    let (first, last) = Half::Rooms.times(0, i64::MAX);
    let of_rooms = [(&first as _, Type::INT8), (&last as _, Type::INT8)];
    let rows = shared
        .database
        .read_with("SET LOCAL jit = off", TIME_LIMIT, DIFFERENCES, &of_rooms);

    let mut kinds = KindChanges::default();
    for row in rows.await? {
        let kind = u16::try_from(row.get::<_, i32>(0)).unwrap_or_default();
        kinds.change(kind, [row.get(1), row.get(2), row.get(3)]);
    }
    for text in kinds.problems() {
        found(report, Part::Figures, text, repair);
    }

    let mut parameters = Parameters::default();
    if repair && let Some(add) = figures::add(&kinds, &mut parameters) {
        let mut transaction = super::begin(shared, repair).await?;
        transaction.query(&add, &parameters.list()).await?;
        transaction.commit().await?;
    }
    Ok(())
}
