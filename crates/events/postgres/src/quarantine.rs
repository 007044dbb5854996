//! The quarantine, and the events that are set aside as damaged (STORE-Q01 to Q03).
//!
//! The trait's two further duties use other tables: damaged events are set aside in `damaged_events`, and each honoured
//! request to vanish has a row in `event_requests`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use esker_db_postgres::{Parameter, Planner};
use esker_events_api::{
    BoxFuture, Error, PageLimits, Targets, keys,
    quarantine::{Case, Destination, Held, Quarantine, address_key},
    versions::VersionRule,
};
use esker_nostr::{Canonical, Event, EventFields as _, EventId, PublicKey};
use tokio_postgres::{Row, types::Type};

use crate::{
    PostgresStore, check,
    rows::EVERYTHING,
    store::error,
    writing::{quarantine_rows::of_row, stored},
};

/// Here and below, the case -1 is `versions::CASE`.
const CASES: &str = "SELECT case_number, count(*) FROM {schema}.event_quarantine WHERE case_number <> -1 GROUP BY 1 ORDER BY 1";

const SIZE: &str = "SELECT count(*) FROM {schema}.event_quarantine WHERE case_number = $1";

/// The events that expire by `$1`, which the caller may quarantine before they are deleted. Deletion requests and
/// requests to vanish (kinds 5 and 62) are left out, because they are never quarantined.
const EXPIRED: &str = "SELECT seq, json, checksum FROM {schema}.events WHERE expires <= $1 AND kind NOT IN (5, 62) \
    ORDER BY expires, seq LIMIT $2";

/// The requests to vanish that this store has honoured. Only they have a row whose target is [`EVERYTHING`], which
/// stands for all events that the request's author owns.
const HONOURED: &str = "SELECT seq FROM {schema}.event_requests WHERE target = $1";

/// Adds a row with the target `EVERYTHING` for the request to vanish at the offset `$4`, if that is still stored.
const HONOUR: &str = "INSERT INTO {schema}.event_requests (author, target, time, seq) \
    SELECT $1, $2, $3, seq FROM {schema}.events WHERE seq = $4 ON CONFLICT DO NOTHING";

const ALREADY_SET_ASIDE: &str = "SELECT seq FROM {schema}.damaged_events WHERE seq = ANY ($1)";

const AT_OFFSETS: &str = "SELECT seq, json, checksum FROM {schema}.events WHERE seq = ANY ($1)";

/// Moves the events at the offsets `$1` to the table `damaged_events`, and returns a row for each.
const SET_ASIDE: &str = "WITH moved AS (DELETE FROM {schema}.events WHERE seq = ANY ($1) RETURNING seq, json) \
    INSERT INTO {schema}.damaged_events SELECT * FROM moved RETURNING 1";

/// A page of the case `$1` after the cursor `$2`: at most `$3` events, and as many as it takes to reach `$4` bytes.
const READ: &str = "SELECT cursor, id, json FROM (\
    SELECT *, sum(octet_length(json)) OVER (ORDER BY cursor) - octet_length(json) AS bytes_before FROM (\
      SELECT cursor, id, json FROM {schema}.event_quarantine WHERE case_number = $1 AND cursor > $2 \
      ORDER BY cursor LIMIT $3) page\
    ) summed WHERE bytes_before < $4 ORDER BY cursor";

/// The quarantined events whose id or address is among `$1`.
const FIND: &str = "SELECT DISTINCT ON (cursor) cursor, id, json FROM (\
    SELECT * FROM {schema}.event_quarantine WHERE id = ANY ($1) \
    UNION ALL SELECT * FROM {schema}.event_quarantine WHERE address = ANY ($1)) found \
    WHERE case_number <> -1 ORDER BY cursor";

/// The sum keeps the planner from scanning the versions of all authors.
const VERSIONS: &str =
    "SELECT cursor, id, json FROM {schema}.event_quarantine WHERE owner = $1 AND case_number + 0 = -1";

/// Finds a quarantined event of the owner `$1` that was created by the time `$2`.
const HAS_EVENTS: &str =
    "SELECT FROM {schema}.event_quarantine WHERE owner = $1 AND time <= $2 AND case_number <> -1 LIMIT 1";

impl PostgresStore {
    /// Runs a query without a time limit of its own, with planner settings that favour index scans.
    async fn read_by_index(&self, sql: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        let rows = self
            .database()
            .read_planned(Planner::ByIndex, Duration::MAX, sql, parameters);
        rows.await.map_err(error)
    }
}

impl Quarantine for PostgresStore {
    fn hold(&self, case: i64, ids: Vec<EventId>) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |shared| async move { shared.hold(case, ids).await })
    }

    fn put(&self, case: i64, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |shared| async move { shared.put(case, &events).await })
    }

    fn release(&self, ids: Vec<EventId>, to: Destination) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |shared| async move { shared.release(&ids, to).await })
    }

    fn cases(&self) -> BoxFuture<'_, Result<Vec<Case>, Error>> {
        let case = |row: &Row| Case::new(row.get(0), row.get::<_, i64>(1).unsigned_abs());
        Box::pin(async move { Ok(self.read_by_index(CASES, &[]).await?.iter().map(case).collect()) })
    }

    fn size(&self, case: i64) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let rows = self.read_by_index(SIZE, &[(&case, Type::INT8)]).await?;
            Ok(rows.first().map_or(0, |row| row.get::<_, i64>(0).unsigned_abs()))
        })
    }

    fn expired(&self, until: i64, limit: u16) -> BoxFuture<'_, Result<Vec<EventId>, Error>> {
        Box::pin(async move {
            let limit = i64::from(limit);
            let rows = self
                .read_by_index(EXPIRED, &[(&until, Type::INT8), (&limit, Type::INT8)])
                .await?;
            let intact = rows
                .iter()
                .filter_map(|row| stored::intact(row, &self.shared.damage));
            Ok(intact.map(|json| Canonical::new(&json).id()).collect())
        })
    }

    fn read(&self, case: i64, after: i64, limits: PageLimits) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        Box::pin(async move {
            let [events, bytes] =
                [limits.events, limits.bytes].map(|limit| i64::try_from(limit.max(1)).unwrap_or(i64::MAX));
            let parameters = [&case, &after, &events, &bytes].map(|number| (number as _, Type::INT8));
            let rows = self.read_by_index(READ, &parameters).await?;
            Ok(rows.iter().map(of_row).collect())
        })
    }

    fn find(&self, Targets { ids, addresses }: Targets) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        Box::pin(async move {
            let keys = ids.iter().map(|id| id.0).chain(addresses.iter().map(address_key));
            let keys: Vec<Vec<u8>> = keys.map(Vec::from).collect();
            let rows = self.read_by_index(FIND, &[(&keys, Type::BYTEA_ARRAY)]).await?;
            Ok(rows.iter().map(of_row).collect())
        })
    }

    fn has_events_of(&self, owner: PublicKey, until: i64) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let owner = &owner.0[..];
            let rows = self
                .read_by_index(HAS_EVENTS, &[(&owner, Type::BYTEA), (&until, Type::INT8)])
                .await?;
            Ok(!rows.is_empty())
        })
    }

    fn keep_versions(&self, rule: &Arc<VersionRule>) {
        self.shared.version_rules.add(rule);
    }

    fn versions(&self, author: PublicKey) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        Box::pin(async move {
            let author = &author.0[..];
            let rows = self.read_by_index(VERSIONS, &[(&author, Type::BYTEA)]).await?;
            Ok(rows.iter().map(of_row).collect())
        })
    }

    fn damaged(&self) -> BoxFuture<'_, Result<Vec<(i64, Bytes)>, Error>> {
        Box::pin(async move {
            // `damage` has the damaged events that this process has met. Drop those that any process has set aside
            // since.
            let damage = &self.shared.damage;
            let offsets: Vec<i64> = damage.list().iter().map(|(offset, _)| *offset).collect();
            if !offsets.is_empty() {
                let aside = self
                    .read_by_index(ALREADY_SET_ASIDE, &[(&offsets, Type::INT8_ARRAY)])
                    .await?;
                damage.forget(&aside.iter().map(|row| row.get(0)).collect::<Vec<_>>());
            }
            Ok(damage.list())
        })
    }

    fn honoured_requests(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        Box::pin(async move {
            let rows = self.read_by_index(HONOURED, &[(&EVERYTHING, Type::INT8)]).await?;
            Ok(rows.iter().map(|row| row.get(0)).collect())
        })
    }

    fn honour_request(
        &self,
        offset: i64,
        author: PublicKey,
        created_at: i64,
    ) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |shared| async move {
            let row = [keys::author(author), EVERYTHING, created_at, offset];
            let parameters = row
                .each_ref()
                .map(|value| -> Parameter<'_> { (value, Type::INT8) });
            check::begin(&shared, true)
                .await?
                .commit_with(HONOUR, &parameters)
                .await?;
            Ok(())
        })
    }

    fn set_aside(&self, offsets: Vec<i64>) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |shared| async move {
            let mut transaction = check::begin(&shared, true).await?;

            // The events are read again under the lock, so that no intact one is set aside.
            let rows = transaction
                .query(AT_OFFSETS, &[(&offsets, Type::INT8_ARRAY)])
                .await?;
            let damaged = rows
                .iter()
                .filter(|row| stored::intact(row, &shared.damage).is_none());
            let offsets: Vec<i64> = damaged.map(|row| row.get(0)).collect();

            let moved = transaction
                .commit_with(SET_ASIDE, &[(&offsets, Type::INT8_ARRAY)])
                .await?;
            Ok(moved.len() as u64)
        })
    }
}
