//! An event's *own row* presents the columns of `events` that are derived from its JSON as an [`IndexRow`]. The check
//! can then compare and repair them like the row of an index.

use bytes::Bytes;
use esker_db_postgres::{Error as DatabaseError, OpenTransaction};
use esker_events_api::{
    Address,
    check::IndexRow,
    keys::{self, Key, Secret},
};
use esker_nostr::{Event, EventFields as _};
use tokio_postgres::Row;

use super::execute_parts;
use crate::{lists, parameters::Parameters, rows};

/// The table number of the events' own rows. It follows the numbers of the real index tables.
///
/// The columns are `time`, `id_order` (the tie-break by id), `author`, `kind`, `expires`, `address`, and the sum of the
/// entries of the event's list, which serves as the list's checksum.
pub(super) const OWN_ROWS: usize = rows::TABLES.len();

/// The columns of an [`EventRow`], from an event `e` and its [list](lists) `l`.
pub(super) const COLUMNS: &str = "e.seq, e.time, e.id_order, author, e.kind::bigint, coalesce(expires, 0), coalesce(address, 0), \
    entries, json, mark, pubkey, id_rest, checksum, ((l.time, l.id_order, l.kind) <> (e.time, e.id_order, e.kind)) IS TRUE";
/// Joins each event `e` with its list `l`, if it has one. `OFFSET 0` keeps it a lookup for each event.
pub(super) const WITH_LISTS: &str =
    "LEFT JOIN LATERAL (SELECT * FROM {schema}.event_lists l WHERE l.seq = e.seq OFFSET 0) l ON true";

/// Rewrites the derived columns of the event `$1`, and deletes its list, which the caller inserts again.
const SET_EVENT_COLUMNS: &str = "WITH lists AS (DELETE FROM {schema}.event_lists WHERE seq = $1) \
    UPDATE {schema}.events SET time = $2, id_order = $3, author = $4, kind = $5::bigint::int, \
    expires = nullif($6, 0), address = nullif($7, 0), mark = $8, id_rest = $9 WHERE seq = $1";

/// Derives the own row that an event should have.
pub(super) fn expected(event: &Event, seq: i64, secret: Secret) -> IndexRow {
    let Key { time, id_order, .. } = Key::of(event, seq);
    let author = keys::author(event.pubkey());
    let kind = i64::from(event.kind());
    let expires = event.expiration().unwrap_or_default();
    let address = Address::of(event).map_or(0, |address| secret.address(&address));
    let list_sum = lists::sum(&lists::entries(event, secret));
    IndexRow::new(
        OWN_ROWS,
        seq,
        [time, id_order, author, kind, expires, address, list_sum],
    )
}

/// Writes the correct columns of an event from its expected own row, and rebuilds its list.
pub(super) async fn repair(
    transaction: &mut OpenTransaction,
    row: &IndexRow,
    event: &Event,
    secret: Secret,
) -> Result<(), DatabaseError> {
    let mut parameters = Parameters::default();
    // The seventh column is the sum of the list, which is not stored.
    for value in [row.seq].iter().chain(&row.columns[..6]) {
        parameters.bigint(*value);
    }
    parameters.bigint(rows::mark(event.pubkey(), secret).into());
    parameters.bytea(Some(rows::id_rest(event)));
    transaction.query(SET_EVENT_COLUMNS, &parameters.list()).await?;
    let mut parameters = Parameters::default();
    let list = lists::insert([(row.seq, event)], secret, &mut parameters);
    execute_parts(transaction, list.as_slice(), &parameters).await
}

/// A row of [`COLUMNS`]. An optional column is null in a row of an older release, or if the event has no list.
pub(super) struct EventRow<'r> {
    pub(super) seq: i64,
    /// The first six columns of the own row.
    derived: [i64; 6],
    list_entries: Vec<i64>,
    json: &'r [u8],
    mark: Option<i32>,
    list_pubkey: Option<&'r [u8]>,
    id_rest: Option<&'r [u8]>,
    /// True if the list has another time, id or kind than its event.
    list_has_other_key: bool,
}

impl<'r> EventRow<'r> {
    pub(super) fn read(row: &'r Row) -> Self {
        Self {
            seq: row.get(0),
            derived: [1, 2, 3, 4, 5, 6].map(|column| row.get(column)),
            list_entries: row.get::<_, Option<Vec<i64>>>(7).unwrap_or_default(),
            json: row.get(8),
            mark: row.get(9),
            list_pubkey: row.get(10),
            id_rest: row.get(11),
            list_has_other_key: row.get(13),
        }
    }

    /// Builds the event's stored own row.
    ///
    /// The own row has no column for `mark`, `id_rest` or the details of the list. So any mismatch of those is reported
    /// as a wrong sum of the list.
    pub(super) fn own_row(&self, secret: Secret) -> IndexRow {
        let is_wrong = self.list_has_other_key
            || Event::from_canonical(Bytes::copy_from_slice(self.json))
                .is_ok_and(|event| self.contradicts(&event, secret));
        // No real list has the sum `i64::MIN`, so that value forces a mismatch.
        let sum = if is_wrong {
            i64::MIN
        } else {
            lists::sum(&self.list_entries)
        };
        let [time, id_order, author, kind, expires, address] = self.derived;
        IndexRow::new(
            OWN_ROWS,
            self.seq,
            [time, id_order, author, kind, expires, address, sum],
        )
    }

    /// A null column is not compared. A list with a `pubkey` must have exactly the event's author and entries. A list
    /// without one is from an older release, which stored only 32 bits of each entry.
    fn contradicts(&self, event: &Event, secret: Secret) -> bool {
        let entries = &self.list_entries;
        self.mark
            .is_some_and(|mark| mark != rows::mark(event.pubkey(), secret))
            || self
                .list_pubkey
                .is_some_and(|key| key != event.pubkey().0 || *entries != lists::entries(event, secret))
            || self.list_pubkey.is_none() && entries.iter().any(|entry| i32::try_from(*entry).is_err())
            || self.id_rest.is_some_and(|rest| rest != rows::id_rest(event))
    }
}
