//! Finds one filter's matches in index rows, without reading most of its events (STORE-C03). This serves counts and
//! other results that need only an [`Outline`].
//!
//! An index row is *proven* if the row alone shows that its event matches the filter and is visible to the reader. The
//! event of an unproven row is fetched and compared with the filter. For example, the row of a *private* kind is
//! unproven, because only the event's author and recipients may see it.
//!
//! One statement reads the next rows of the query's [`SingleScan`]. The cursor then moves over them, and the events of
//! the unproven ones are fetched in batches.
//!
//! Only whole ids can order two events with the same [sort key](crate::heads::SortKey), so this file stops before such
//! a pair, and leaves it to an ordinary query, which reads whole events.

use esker_db_postgres::Error;
use esker_events_api::{Outline, audience::Half, keys::Key};
use esker_nostr::{Canonical, PublicKey};
use tokio_postgres::Row;

use super::{
    QueryExecutor, RoundLimits, Source,
    index_scan::IndexScan,
    single_scan::{MAX_EXPIRED, RestrictedKinds, SingleScan, marks},
    source::read_keys,
};
use crate::parameters::Parameters;

/// The most index rows for one part of a result.
const MAX_ROWS: usize = 1 << 20;
/// The most statements with which one part of a result fetches events.
const MAX_READS: usize = 16;

/// The arguments of SQL's `substring` for the id's last 24 bytes, as hex digits in an event's canonical JSON. That JSON
/// begins with the id and the author, so both are at fixed places.
const ID_REST: &str = "FROM 24 FOR 48";
/// The same for the author's 32 bytes.
const AUTHOR: &str = "FROM 84 FOR 64";

/// How a part of an outline has ended.
pub(crate) enum OutlineProgress {
    Complete,
    /// Another part may follow.
    Partial,
    /// Nothing was added, because index rows cannot serve the query from here.
    NeedsWholeEvents,
}

struct ScannedRow {
    key: Key,
    /// The bytes that the outline needs besides the key: the rest of the id, the author, or none. `None` for an
    /// unproven row.
    proof: Option<Vec<u8>>,
}

/// The single row that [`ScanResult::select`] returns.
struct ScanResult {
    newest_offset: i64,
    expired_offsets: Vec<i64>,
    rows: Vec<ScannedRow>,
    /// True if the scan ended before its limit, with rows left.
    ends_early: bool,
    has_audiences: bool,
}

impl ScanResult {
    /// Builds the statement for `Source::select`, which adds `SELECT` and column 0:
    ///
    /// ```text
    /// SELECT .., newest offset, expired offsets,                       -- columns 1 and 2
    ///        times, id orders, offsets, proofs, ends early,            -- 3 to 7: `k`, the rows as parallel arrays
    ///        has audiences                                             -- 8
    /// FROM event_log l CROSS JOIN (SELECT array_agg(..), .. FROM (scan) w) k
    /// ```
    ///
    /// `scan` comes from [`IndexScan::proofs`]. The proof of a row is null unless the scan has set its `is_match`, and
    /// its kind is not among `private_kinds`.
    fn select(
        executor: &QueryExecutor<'_>,
        outline: &Outline,
        scan: &str,
        private_kinds: &[u16],
        parameters: &mut Parameters<'_>,
    ) -> String {
        let private = parameters.kinds(private_kinds.iter().copied());
        let proof = proof_expression(outline);
        let expired = executor.select_expired(parameters);
        format!(
            "l.last_offset, ARRAY ({expired}), k.*, l.has_audiences \
             FROM {{schema}}.event_log l CROSS JOIN (\
             SELECT array_agg(time), array_agg(id_order), array_agg(seq), \
             array_agg(CASE WHEN is_match AND kind <> ALL ({private}) THEN {proof} END), \
             bool_or(ends_early) IS TRUE \
             FROM ({scan}) w) k"
        )
    }

    fn read(row: &Row) -> Self {
        let proofs = row.get::<_, Option<Vec<Option<Vec<u8>>>>>(6).unwrap_or_default();
        Self {
            newest_offset: row.get(1),
            expired_offsets: row.get(2),
            rows: read_keys(row, 3)
                .zip(proofs)
                .map(|(key, proof)| ScannedRow { key, proof })
                .collect(),
            ends_early: row.get(7),
            has_audiences: row.get(8),
        }
    }
}

/// The next rows of a filter.
struct IndexRows {
    /// The newest first, each with a sort key of its own.
    rows: Vec<ScannedRow>,
    /// True if the scan may have further rows.
    more: bool,
    /// In ascending order.
    expired_offsets: Vec<i64>,
}

impl QueryExecutor<'_> {
    /// Adds about `most` events to the outline, and moves the cursor past them.
    pub(crate) async fn extend_outline(
        &mut self,
        source: &mut Source<'_>,
        outline: &mut Outline,
        most: usize,
    ) -> Result<OutlineProgress, Error> {
        let Some(IndexRows {
            rows,
            more,
            expired_offsets,
        }) = self.read_index_rows(source, outline, most).await?
        else {
            return Ok(OutlineProgress::NeedsWholeEvents);
        };

        let as_of = self.progress.as_of.unwrap_or(i64::MAX);
        let unproven: Vec<Key> = rows
            .iter()
            .filter(|row| row.proof.is_none())
            .map(|row| row.key)
            .collect();

        // The JSON of unproven rows is fetched in batches. `texts` is the rest of the current batch.
        let mut texts = Vec::new().into_iter();
        let mut fetched_events = 0;
        let mut batches = 0;
        for ScannedRow { key, proof } in rows {
            let before = outline.offsets.len();
            if let Some(proof) = proof {
                if key.seq <= as_of && expired_offsets.binary_search(&key.seq).is_err() {
                    add_proven(outline, key, &proof);
                }
            } else {
                if texts.len() == 0 {
                    // End this part of the result if it has used up its statements or the query's time budget.
                    if batches == MAX_READS || source.is_spent() {
                        return Ok(OutlineProgress::Partial);
                    }
                    texts = self
                        .fetch_texts(source, &unproven[fetched_events..], RoundLimits::MANY)
                        .await?
                        .into_iter();
                    fetched_events += texts.len();
                    batches += 1;
                }

                let stored = texts
                    .next()
                    .flatten()
                    .filter(|stored| self.is_visible(key, stored, as_of));
                let event = stored.as_ref().map(|stored| Canonical::new(&stored.json));
                if let Some(event) = event.filter(|event| self.progress.filters[0].matches(event)) {
                    outline.add(key.seq, event);
                }
            }

            // Move the cursor past this row, and count the event towards the limit if it was added.
            self.progress.after = Some(key.position());
            self.progress.remaining[0] -= (outline.offsets.len() - before) as u64;
            if self.progress.remaining[0] == 0 {
                return Ok(OutlineProgress::Complete);
            }
        }
        Ok(if more {
            OutlineProgress::Partial
        } else {
            OutlineProgress::Complete
        })
    }

    /// Reads the next rows of the [only scan](Self::single_scan). Returns `None` if the caller must read whole events
    /// instead.
    async fn read_index_rows(
        &mut self,
        source: &mut Source<'_>,
        outline: &Outline,
        most: usize,
    ) -> Result<Option<IndexRows>, Error> {
        let Some(SingleScan {
            filter,
            half,
            range,
            scan,
        }) = self.single_scan()
        else {
            return Ok(None);
        };

        let remaining = usize::try_from(self.progress.remaining[0]).unwrap_or(usize::MAX);

        // One extra row makes up for the last one, which is dropped if the limit cuts the scan.
        let limit = most.min(remaining).clamp(1, MAX_ROWS) + 1;
        let mut parameters = Parameters::default();
        let RestrictedKinds { private, unseen } = RestrictedKinds::of(filter);
        let author_marks = marks(filter, self.shared.secret);
        let Some(scan_sql) = scan.proofs(range, limit, author_marks, unseen, &mut parameters) else {
            return Ok(None);
        };

        let sql = ScanResult::select(self, outline, &scan_sql, private, &mut parameters);
        let found = source.select(&sql, &parameters).await?;
        let found = ScanResult::read(crate::log::only_row(&found)?);
        self.shared.note_audiences(found.has_audiences);
        // The scan was planned for a store without rooms, but this one has some.
        if half == Half::Whole && found.has_audiences {
            return Ok(None);
        }

        // A replica that fetches the events must have everything that this statement saw.
        source.needs(found.newest_offset);
        self.progress.as_of.get_or_insert(found.newest_offset);
        let mut expired_offsets = found.expired_offsets;
        expired_offsets.sort_unstable();
        let mut rows = found.rows;

        // The index of lists is unordered, so a scan of it ignores the limit, and returns all its rows.
        let is_cut = rows.len() >= limit && !matches!(scan, IndexScan::Lists(..));
        let more = sort_and_drop_uncertain(&mut rows, is_cut) || found.ends_early;

        // Whole events are needed if no row could be ordered, or if the list of expired events is incomplete.
        let is_stuck = more && rows.is_empty() || expired_offsets.len() > MAX_EXPIRED;
        Ok((!is_stuck).then_some(IndexRows {
            rows,
            more,
            expired_offsets,
        }))
    }
}

/// An SQL expression for the [`proof`](ScannedRow::proof) of a row `w`. It is the scan's column `id_rest` or `pubkey`.
/// If the index lacks that column, a subquery decodes the same bytes from the hex digits in the event's JSON.
fn proof_expression(outline: &Outline) -> String {
    let from_json = |range_in_json: &str| {
        format!(
            "(SELECT decode(encode(substring(e.json {range_in_json}), 'escape'), 'hex') FROM {{schema}}.events e WHERE e.seq = w.seq)"
        )
    };
    match (&outline.positions, &outline.authors) {
        (Some(_), _) => format!("coalesce(id_rest, {})", from_json(ID_REST)),
        (_, Some(_)) => format!("coalesce(pubkey, {})", from_json(AUTHOR)),
        _ => "''::bytea".to_owned(),
    }
}

/// Sorts the rows, newest first, and keeps those whose order is certain. Returns `true` if it has dropped the rest.
///
/// It drops everything from the first two rows that share a sort key, which only whole ids can order. `is_cut` says
/// that the scan has reached its limit. Then the last row is dropped too, as an unread row may share its sort key.
fn sort_and_drop_uncertain(rows: &mut Vec<ScannedRow>, is_cut: bool) -> bool {
    rows.sort_unstable_by_key(|row| std::cmp::Reverse(row.key));
    rows.dedup_by_key(|row| row.key);

    let first_tie = rows
        .windows(2)
        .position(|pair| pair[0].key.same_sort_key(pair[1].key));
    let end = first_tie.or(is_cut.then(|| rows.len() - 1));
    end.inspect(|end| rows.truncate(*end)).is_some()
}

/// Adds a match to the outline. `proof` has the bytes of [`proof_expression`].
fn add_proven(outline: &mut Outline, key: Key, proof: &[u8]) {
    outline.offsets.push(key.seq);
    if let Some(positions) = &mut outline.positions {
        let mut position = key.position();
        position.id.0[8..].copy_from_slice(&<[u8; 24]>::try_from(proof).unwrap_or_default());
        positions.push(position);
    }
    if let Some(authors) = &mut outline.authors {
        authors.add(PublicKey(proof.try_into().unwrap_or_default()));
    }
}
