//! The statements that read [heads](crate::heads). Each returns one row of arrays: the three parts of the
//! keys, the number of the search that found each key, and its kind if a search covers several.
//! The last three arrays may have the events' texts, expirations and checksums.
//!
//! A *path* is the range of an index under one value (an id, author or tag) and kind, and its *head* is its newest
//! rows. A *key* is an event's `time`, its `id_order` (the tie-break by id) and its `seq` (its offset in the change
//! log). A *text* is an event's JSON. A *list* is the one row that holds all tags of a replaceable event.
//!
//! In the SQL, `p` is a search (a path or a tag, numbered from 1), `x` a row of the table, and `w` a row that was
//! found.

use super::index_scan::{BY_AUTHOR, BY_TAG, EVENTS, KINDS_PRESENT, REPLACEABLE, TAGS};
use crate::{
    heads::{HeadIndex, Path, SortKey},
    parameters::Parameters,
    rows::WITH_ID,
};

const KEYS: &str = "array_agg(w.time), array_agg(w.id_order), array_agg(w.seq), array_agg(p.number)";
const NO_TEXTS: &str = "NULL::bytea[], NULL::bigint[], NULL::int[]";
const NEWEST_FIRST: &str = "ORDER BY time DESC, id_order DESC";

/// Selects at most `depth` keys of each path, and none below `end`. The paths belong to one index, and either
/// all or none of them have a kind. With `longest_text`, ids and authors with a kind also get the texts up to that length.
pub(super) fn of_paths(
    paths: &[Path],
    depth: usize,
    end: SortKey,
    longest_text: Option<usize>,
    parameters: &mut Parameters<'_>,
) -> String {
    // `leading` is the index's first column. Ids need neither it nor a condition, because the subquery `WITH_ID`
    // already selects the events with the id `p.value`.
    let (table, leading, condition) = match paths.first().map(|path| path.index) {
        Some(HeadIndex::Authors) => (EVENTS, "author", BY_AUTHOR),
        Some(HeadIndex::Tags) => (TAGS, "tag", BY_TAG),
        _ => (WITH_ID, "", "true"),
    };
    let values = parameters.bigints(paths.iter().map(|path| path.value).collect());
    let [time, id_order] = [end.0, end.1].map(|number| parameters.bigint(number));
    let depth = parameters.size(depth);

    let (text_columns, texts) = longest_text.map_or(("", NO_TEXTS.to_owned()), |longest| {
        let longest = parameters.size(longest);
        let texts = format!(
            "array_agg(CASE WHEN octet_length(w.json) <= {longest} THEN w.json END), array_agg(w.expires), array_agg(w.checksum)"
        );
        (", x.json, x.expires, x.checksum", texts)
    });
    let rows = format!(
        "SELECT x.time, x.id_order, x.seq{text_columns} FROM {table} x WHERE {condition} \
         AND (x.time, x.id_order) >= ({time}, {id_order}) ORDER BY x.time DESC, x.id_order DESC LIMIT {depth}"
    );

    if leading.is_empty() || paths.iter().any(|path| path.kind.is_some()) {
        let kinds = parameters.kinds(paths.iter().map(|path| path.kind.unwrap_or_default()));
        return format!(
            "SELECT {KEYS}, NULL::int[], {texts} FROM unnest({values}, {kinds}) WITH ORDINALITY p (value, kind, number) CROSS JOIN LATERAL ({rows}) w"
        );
    }

    // Without a kind, a skip scan first finds the kinds under each value, each with its `newest` time. Only the `depth`
    // kinds with the newest rows can contribute, so only those are read. `KINDS_PRESENT` expects the value as
    // `l.value`.
    let kinds = KINDS_PRESENT.replace("TABLE", table).replace("LEADING", leading);
    format!(
        "SELECT {KEYS}, NULL::int[], {NO_TEXTS} FROM unnest({values}) WITH ORDINALITY p (value, number) CROSS JOIN LATERAL (\
         SELECT w.* FROM (SELECT p.value) l CROSS JOIN LATERAL (SELECT l.value, k.kind FROM ({kinds}) k WHERE k.newest >= {time} \
         ORDER BY k.newest DESC FETCH FIRST ({depth}) ROWS WITH TIES) p CROSS JOIN LATERAL ({rows}) w {NEWEST_FIRST} LIMIT {depth}) w"
    )
}

/// At most `depth` rows of each tag, of any kind and in no order.
pub(super) fn of_tags(tags: Vec<i64>, depth: usize, parameters: &mut Parameters<'_>) -> String {
    format!(
        "SELECT {KEYS}, array_agg(w.kind), {NO_TEXTS} FROM unnest({}) WITH ORDINALITY p (value, number) CROSS JOIN LATERAL (\
         SELECT x.time, x.id_order, x.seq, x.kind FROM {TAGS} x WHERE x.tag = p.value ORDER BY x.kind LIMIT {depth}) w",
        parameters.bigints(tags)
    )
}

/// Selects the newest `depth` events with any of the tags in their lists, once for each tag that they have. A
/// search of that index is expensive even if it finds nothing, so all tags share one. The `||` makes the
/// server fetch a long list once, and not for each tag.
///
/// `OFFSET 0` keeps the planner from inlining that subquery. The final join finds out which of the tags each event has.
pub(super) fn of_lists(
    paths: &[Path],
    depth: usize,
    end: SortKey,
    parameters: &mut Parameters<'_>,
) -> String {
    let tags = parameters.bigints(paths.iter().map(|path| path.value).collect());

    // `top` is the upper bound of both the time and the `id_order`, so the search starts at the newest event.
    let [top, since] = [i64::MAX, end.0].map(|number| parameters.bigint(number));
    let depth = parameters.size(depth);
    format!(
        "SELECT {KEYS}, NULL::int[], {NO_TEXTS} FROM (SELECT k.kind, w.* FROM ({REPLACEABLE}) k CROSS JOIN LATERAL \
         {{schema}}.events_with_list(k.kind, {tags}, {top}, {top}, {since}, {depth}) AS w (time, id_order, seq) {NEWEST_FIRST} LIMIT {depth}) w \
         CROSS JOIN LATERAL (SELECT e.entries || '{{}}' AS entries FROM {{schema}}.event_lists e WHERE e.seq = w.seq OFFSET 0) e \
         JOIN unnest({tags}) WITH ORDINALITY p (tag, number) ON e.entries && {{schema}}.list_entries(p.tag, w.kind)"
    )
}
