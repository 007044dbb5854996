//! Finds one filter's matches in index rows, without reading most of its events (STORE-C03). This serves counts and
//! other results that need only an [`Outline`].
//!
//! An index row is *proven* if the row alone shows that its event matches the filter and is visible to the reader. The
//! event of an unproven row is fetched and compared with the filter. For example, the row of a *private* kind is
//! unproven, because only the event's author and recipients may see it.
//!
//! Only whole ids can order two events with the same [sort key](crate::heads::SortKey), so this file stops before such
//! a pair, and leaves it to an ordinary query, which reads whole events.

use esker_db_postgres::Error;
use esker_events_api::{
    Outline,
    audience::{Half, Reach},
    keys::{self, Key, Secret},
};
use esker_nostr::{Canonical, Filter, PublicKey};
use tokio_postgres::Row;

use super::{
    QueryExecutor, RoundLimits, Source,
    index_scan::{IndexScan, Range},
    plan::plans,
    source::read_keys,
};
use crate::{parameters::Parameters, rows};

/// The most expired events whose offsets a statement lists, to hide their rows. While more await their periodic
/// removal, queries read whole events instead.
pub(super) const MAX_EXPIRED: usize = 10_000;

/// The most statements with which one part of a result fetches events.
const MAX_READS: usize = 16;

/// The arguments of SQL's `substring` for the id's last 24 bytes, as hex digits in an event's canonical JSON. That JSON
/// begins with the id and the author, so both are at fixed places.
const ID_REST: &str = "FROM 24 FOR 48";
/// The same for the author's 32 bytes.
const AUTHOR: &str = "FROM 84 FOR 64";

/// The one index scan that serves the rest of a query.
pub(super) struct SingleScan<'q> {
    pub(super) filter: &'q Filter,
    pub(super) half: Half,
    pub(super) range: Range,
    pub(super) scan: IndexScan,
}

/// How a part of an outline has ended.
pub(crate) enum OutlineProgress {
    Complete,
    /// Another part may follow.
    Partial,
    /// Nothing was added, because index rows cannot serve the query from here.
    NeedsWholeEvents,
}

/// The kinds whose rows prove nothing to a filter's reader.
pub(super) struct RestrictedKinds<'f> {
    /// The reader may see only some of their events.
    pub(super) private: &'f [u16],
    /// The reader sees none of their events.
    pub(super) unseen: &'f [u16],
}

impl<'f> RestrictedKinds<'f> {
    /// A reader without public keys sees no private event. Without a reader, none is private.
    pub(super) fn of(filter: &'f Filter) -> Self {
        let (private, unseen): (&[u16], &[u16]) = match &filter.reader {
            Some(reader) if reader.keys.is_empty() => (&reader.private_kinds, &reader.private_kinds),
            Some(reader) => (&reader.private_kinds, &[]),
            None => (&[], &[]),
        };
        Self { private, unseen }
    }
}

struct ScannedRow {
    key: Key,
    /// The bytes that the outline needs besides the key: the rest of the id, the author, or none. `None` for an
    /// unproven row.
    proof: Option<Vec<u8>>,
}

/// The result of the statement in [`QueryExecutor::read_index_rows`].
struct ScanResult {
    newest_offset: i64,
    expired_offsets: Vec<i64>,
    rows: Vec<ScannedRow>,
    /// True if the scan ended before its limit, with rows left.
    ends_early: bool,
    has_audiences: bool,
}

impl ScanResult {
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

    /// Returns the one scan that serves the rest of the query. Returns `None` if it takes several, or if the
    /// filter or the cursor needs whole events.
    pub(super) fn single_scan(&self) -> Option<SingleScan<'_>> {
        let mut open = (0..self.progress.filters.len()).filter(|index| self.progress.is_open(*index));

        // The first filter must be the only one that may still return events.
        let (Some(0), None) = (open.next(), open.next()) else {
            return None;
        };
        let filter = &self.progress.filters[0];
        let &[half] = self.halves(0) else {
            return None;
        };

        // A reader who sees only some rooms needs a further tag condition, which one scan cannot prove.
        if Reach::at(&self.reach, 0).narrowed(filter, half).is_some() {
            return None;
        }

        // The cursor must lie between two sort keys, which means at the last position that its own sort key can stand
        // for. Otherwise only whole ids could tell which events with that sort key were returned already.
        let after = self.progress.after;
        let is_between = after.is_none_or(|after| Key::after(after).position() == after);
        let range = Range::after(after, filter.since, filter.until).filter(|_| is_between)?;
        Some(SingleScan {
            filter,
            half,
            range: range.within(half)?,
            scan: covering_scan(filter, self.shared.secret)?,
        })
    }

    /// A query for the offsets of expired events. It returns at most [`MAX_EXPIRED`] plus one, and the extra offset
    /// shows that the list is incomplete. Without `expired_by`, the time is `NULL`, which selects no event.
    pub(super) fn select_expired(&self, parameters: &mut Parameters<'_>) -> String {
        let now = self
            .expired_by
            .map_or_else(|| "NULL".to_owned(), |now| parameters.bigint(now));
        format!("SELECT seq FROM {{schema}}.events WHERE expires <= {now} LIMIT {MAX_EXPIRED} + 1")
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
        let limit = most.min(remaining).clamp(1, 1 << 20) + 1;
        let mut parameters = Parameters::default();
        let RestrictedKinds { private, unseen } = RestrictedKinds::of(filter);
        let Some(proofs) = scan.proofs(
            range,
            limit,
            marks(filter, self.shared.secret),
            unseen,
            &mut parameters,
        ) else {
            return Ok(None);
        };

        let private = parameters.kinds(private.iter().copied());
        let proof = proof_expression(outline);
        let expired = self.select_expired(&mut parameters);

        let sql = format!(
            "l.last_offset, ARRAY ({expired}), k.*, l.has_audiences \
             FROM {{schema}}.event_log l CROSS JOIN (SELECT array_agg(time), array_agg(id_order), array_agg(seq), \
             array_agg(CASE WHEN is_match AND kind <> ALL ({private}) THEN {proof} END), bool_or(ends_early) IS TRUE FROM ({proofs}) w) k"
        );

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

        // A scan of lists ignores the limit, and returns all its rows.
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

/// Returns the one scan that covers all conditions of a filter. The filter may have authors or one tag condition, but
/// not both, besides kinds and times.
fn covering_scan(filter: &Filter, secret: Secret) -> Option<IndexScan> {
    let conditions = usize::from(filter.authors.is_some()) + filter.tags.len();

    // Replaceable events match an empty `#d` without having a row for it.
    let has_empty_d = filter
        .tags
        .iter()
        .any(|tag| tag.name == 'd' && tag.values.iter().any(|value| value.is_empty()));
    if conditions > 1 || has_empty_d || !filter.tags_all.is_empty() || filter.long_names().next().is_some() {
        return None;
    }

    // There must be exactly one plan, with exactly one scan.
    let [plan] = <[_; 1]>::try_from(plans(filter, secret)).ok()?;
    let [scan] = <[_; 1]>::try_from(plan).ok()?;
    // An index-only scan of lists reads all rows of the tag, so an ordinary query serves a limit faster.
    (filter.limit.is_none() || !matches!(scan, IndexScan::Lists(..))).then_some(scan)
}

/// Returns the values with which a scan proves a row's author: each author's index value XOR that author's mark.
///
/// The index value is only the first 64 bits of the public key, which two authors can share.
pub(super) fn marks(filter: &Filter, secret: Secret) -> Vec<i64> {
    let authors = filter.authors.iter().flat_map(|authors| authors.iter());
    authors
        .map(|author| keys::author(*author) ^ i64::from(rows::mark(*author, secret)))
        .collect()
}

/// An SQL expression for the bytes of the proof of a row `w`. They come from the index row if it has them, and
/// otherwise from the hex digits in the event's JSON.
fn proof_expression(outline: &Outline) -> String {
    let field = |range_in_json: &str| {
        format!(
            "(SELECT decode(encode(substring(e.json {range_in_json}), 'escape'), 'hex') FROM {{schema}}.events e WHERE e.seq = w.seq)"
        )
    };
    match (&outline.positions, &outline.authors) {
        (Some(_), _) => format!("coalesce(id_rest, {})", field(ID_REST)),
        (_, Some(_)) => format!("coalesce(pubkey, {})", field(AUTHOR)),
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

    let shared = rows
        .windows(2)
        .position(|pair| pair[0].key.same_sort_key(pair[1].key));
    let end = shared.or(is_cut.then(|| rows.len() - 1));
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
