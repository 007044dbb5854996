//! Builds the SQL statements that fill the query cache of [heads](crate::heads).
//!
//! One statement makes many *searches*, one for each path or tag, numbered from 1. It returns a single row of eight
//! parallel arrays, with an element for each event found. The arrays that it does not fill are null.
//!
//! - 1 to 3: the parts of the key.
//! - 4: the number of the search that found the event.
//! - 5: the kind, which only `of_tags` fills.
//! - 6 to 8: the text, expiration and checksum, which only `of_paths` may fill.
//!
//! In the SQL, `p` is a search, `x` a row of the table, and `w` a row that was found.

use super::index_scan::{BY_AUTHOR, BY_TAG, EVENTS, REPLACEABLE, TAGS, kinds_present};
use crate::{
    heads::{HeadIndex, Path, SortKey},
    parameters::Parameters,
    rows::WITH_ID,
};

/// The first four arrays of a result.
const KEYS: &str = "array_agg(w.time), array_agg(w.id_order), array_agg(w.seq), array_agg(p.number)";
/// The last three arrays of a result without texts.
const NO_TEXTS: &str = "NULL::bytea[], NULL::bigint[], NULL::int[]";
const NEWEST_FIRST: &str = "ORDER BY time DESC, id_order DESC";

/// Selects the newest `depth` keys of each path, and none older than `end`.
///
/// The paths belong to one index, and either all or none of them have a kind. With `longest_text`, the result also has
/// the texts of up to that many bytes. That works only for ids, and for authors with a kind.
pub(super) fn of_paths(
    paths: &[Path],
    depth: usize,
    end: SortKey,
    longest_text: Option<usize>,
    parameters: &mut Parameters<'_>,
) -> String {
    // `leading` is the index's first column, and `condition` says that the row `x` is on the path `p`. Ids need
    // neither, because the subquery `WITH_ID` already selects the events with the id `p.value`.
    let (table, leading, condition) = match paths.first().map(|path| path.index) {
        Some(HeadIndex::Authors) => (EVENTS, "author", BY_AUTHOR),
        Some(HeadIndex::Tags) => (TAGS, "tag", BY_TAG),
        _ => (WITH_ID, "", "true"),
    };
    let values = parameters.bigints(paths.iter().map(|path| path.value).collect());
    let [time, id_order] = [end.time, end.id_order].map(|number| parameters.bigint(number));
    let depth = parameters.size(depth);

    let (text_columns, texts) = longest_text.map_or(("", NO_TEXTS.to_owned()), |longest| {
        let longest = parameters.size(longest);
        let texts = format!(
            "array_agg(CASE WHEN octet_length(w.json) <= {longest} THEN w.json END), array_agg(w.expires), array_agg(w.checksum)"
        );
        (", x.json, x.expires, x.checksum", texts)
    });

    // The subquery for the head of one path `p`.
    let rows = format!(
        "SELECT x.time, x.id_order, x.seq{text_columns} FROM {table} x WHERE {condition} \
         AND (x.time, x.id_order) >= ({time}, {id_order}) ORDER BY x.time DESC, x.id_order DESC LIMIT {depth}"
    );

    // An id, or a value with a kind, is one sorted range of the index, so `rows` runs once for each path. Ids ignore
    // `p.kind`.
    if leading.is_empty() || paths.iter().any(|path| path.kind.is_some()) {
        let kinds = parameters.kinds(paths.iter().map(|path| path.kind.unwrap_or_default()));
        return format!(
            "SELECT {KEYS}, NULL::int[], {texts} FROM unnest({values}, {kinds}) WITH ORDINALITY p (value, kind, number) CROSS JOIN LATERAL ({rows}) w"
        );
    }

    // The index sorts by kind before time, so a path without a kind is a merge of one range for each kind:
    //
    // 1. The skip scan `kinds_present` finds the kinds under the value `l.value`, each with its `newest` time.
    // 2. Only the `depth` kinds with the newest rows can contribute, including ties. They become an inner `p`, which
    //    shadows the outer one, so that `rows` reads each of them.
    // 3. The newest `depth` of all those rows are kept.
    let kinds = kinds_present(table, leading);
    format!(
        "SELECT {KEYS}, NULL::int[], {NO_TEXTS} FROM unnest({values}) WITH ORDINALITY p (value, number) CROSS JOIN LATERAL (\
         SELECT w.* FROM (SELECT p.value) l CROSS JOIN LATERAL (SELECT l.value, k.kind FROM ({kinds}) k WHERE k.newest >= {time} \
         ORDER BY k.newest DESC FETCH FIRST ({depth}) ROWS WITH TIES) p CROSS JOIN LATERAL ({rows}) w {NEWEST_FIRST} LIMIT {depth}) w"
    )
}

/// Selects at most `depth` rows of each tag, of any kind and not necessarily the newest. This reads a rare tag in one
/// search: if fewer than `depth` rows come back, they are all of its rows.
pub(super) fn of_tags(tags: Vec<i64>, depth: usize, parameters: &mut Parameters<'_>) -> String {
    format!(
        "SELECT {KEYS}, array_agg(w.kind), {NO_TEXTS} FROM unnest({}) WITH ORDINALITY p (value, number) CROSS JOIN LATERAL (\
         SELECT x.time, x.id_order, x.seq, x.kind FROM {TAGS} x WHERE x.tag = p.value ORDER BY x.kind LIMIT {depth}) w",
        parameters.bigints(tags)
    )
}

/// Selects the newest `depth` replaceable events whose lists have any of the paths' tags, back to the time of `end`. An
/// event appears once for each of those tags that it has.
///
/// A search of the lists' index is expensive even if it finds nothing, so all tags share one.
pub(super) fn of_lists(
    paths: &[Path],
    depth: usize,
    end: SortKey,
    parameters: &mut Parameters<'_>,
) -> String {
    let tags = parameters.bigints(paths.iter().map(|path| path.value).collect());

    let [top, since] = [i64::MAX, end.time].map(|number| parameters.bigint(number));
    let depth = parameters.size(depth);

    // 1. For each replaceable kind `k` in the store, the SQL function `events_with_list` finds the newest events.
    // 2. `e` fetches the list of each event. Appending an empty array with `||` makes the server fetch a long list
    //    once, and not for each tag. `OFFSET 0` keeps the planner from inlining that subquery.
    // 3. The final join finds which of the tags each list has. `list_entries` gives a tag's stored forms.
    format!(
        "SELECT {KEYS}, NULL::int[], {NO_TEXTS} FROM (SELECT k.kind, w.* FROM ({REPLACEABLE}) k CROSS JOIN LATERAL \
         {{schema}}.events_with_list(k.kind, {tags}, {top}, {top}, {since}, {depth}) AS w (time, id_order, seq) {NEWEST_FIRST} LIMIT {depth}) w \
         CROSS JOIN LATERAL (SELECT e.entries || '{{}}' AS entries FROM {{schema}}.event_lists e WHERE e.seq = w.seq OFFSET 0) e \
         JOIN unnest({tags}) WITH ORDINALITY p (tag, number) ON e.entries && {{schema}}.list_entries(p.tag, w.kind)"
    )
}
