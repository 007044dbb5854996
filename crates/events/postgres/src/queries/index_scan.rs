//! Builds the SQL of index scans, which read from the newest event to the oldest.
//!
//! Only the rows within a [path](crate::heads::Path) are ordered by time, so a scan reads up to its limit from each of
//! its paths, and sorts them.
//!
//! The statements leave the planner no choice of index: every path is a lateral subquery with a limit, and
//! only one index has its columns and its order. `query_plans.rs` tests this.
//!
//! An index stores [lookup keys](esker_events_api::keys), which may collide. So a row is only a candidate until its
//! event is read.
//!
//! This file builds the queries for the newest rows and for their number. `feed.rs` has an alternative for many
//! authors, and `proofs.rs` the queries that need no events.
//!
//! In the SQL, `p` is a path, `x` a row of the table, and `w` a row that was found. `OFFSET 0` keeps the planner from
//! merging a subquery with the outer conditions.

mod feed;
mod proofs;
mod range;

pub(crate) use self::range::Range;
use crate::{
    heads::{HeadIndex, HeadRequest},
    parameters::Parameters,
    rows::{AT_ADDRESS, WITH_ID},
};

/// An index, and the values to look up in it, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IndexScan {
    /// All events, by time.
    Time,
    /// The events whose ids have these keys.
    Ids(Vec<i64>),
    /// The events at the addresses with these keys. An address identifies a replaceable or addressable event.
    Addresses(Vec<i64>),
    /// The events of these kinds.
    Kinds(Vec<u16>),
    /// The events of all replaceable kinds.
    Replaceable,
    /// The events of these authors. `None` stands for all kinds.
    Authors(Vec<i64>, Option<Vec<u16>>),
    /// The non-replaceable events with one of these tags. `None` stands for all kinds.
    Tags(Vec<i64>, Option<Vec<u16>>),
    /// The replaceable events with one of these tags in their lists. `None` stands for all kinds.
    Lists(Vec<i64>, Option<Vec<u16>>),
}

/// A scan with at least this many paths takes two passes. The first reads two rows of each path, which gives
/// a lower bound for the times in the result. The second reads on only where both rows are within that bound.
const TWO_PASS_PATHS: usize = 9;

/// The rows that a feed scan samples to judge whether it would find enough. On a public relay, most are by
/// other authors. `proofs` uses a sample of the same size to find the densest path.
const SAMPLE: usize = 48;

/// The conditions that a row `x` is on the path `p`.
pub(super) const BY_AUTHOR: &str = "x.author = p.value AND x.kind = p.kind";
pub(super) const BY_TAG: &str = "x.tag = p.value AND x.kind = p.kind";

pub(super) const EVENTS: &str = "{schema}.events";
pub(super) const TAGS: &str = "{schema}.event_tags";

/// Selects the kinds that the author or tag `l.value` has, each with its newest time. The caller replaces `TABLE` with
/// the table, and `LEADING` with the first column of the index.
///
/// This is a *skip scan*: it seeks from each kind to the next lower one. Ordering by time forces the index that starts
/// with `LEADING`. In a store of mostly one author, Postgres would otherwise use the index by kind.
pub(super) const KINDS_PRESENT: &str = "
    WITH RECURSIVE present AS (
        (SELECT kind, time FROM TABLE x WHERE x.LEADING = l.value ORDER BY kind DESC, time DESC LIMIT 1)
        UNION ALL
        SELECT n.* FROM present p CROSS JOIN LATERAL (
            SELECT x.kind, x.time FROM TABLE x WHERE x.LEADING = l.value AND x.kind < p.kind ORDER BY x.kind DESC, x.time DESC LIMIT 1) n
    ) SELECT kind, time AS newest FROM present";

/// Selects the replaceable kinds (NIP-01) of which the store has events.
pub(super) const REPLACEABLE: &str = "SELECT kind FROM {schema}.event_kinds WHERE events > 0 \
    AND (kind IN (0, 3) OR kind BETWEEN 10000 AND 19999)";

impl IndexScan {
    /// Builds a query for the `time`, `id_order` and `seq` of the newest `limit` events in the range, each event once.
    pub(crate) fn newest(&self, range: Range, limit: usize, parameters: &mut Parameters<'_>) -> String {
        let order = "ORDER BY time DESC, id_order DESC";
        let is_one_pass = self.needs_one_pass(limit);
        let limit = parameters.size(limit);

        if let Self::Lists(tags, kinds) = self {
            let lists = lists(tags, kinds.as_deref(), range, &limit, parameters);
            return format!("{lists} {order} LIMIT {limit}");
        }
        if let Self::Addresses(addresses) = self {
            // Most combinations of an author and a `d` value do not exist, and one search for all is twice as fast.
            let addresses = parameters.bigints(addresses.clone());
            let [time, id_order, since] =
                [range.from.time, range.from.id_order, range.since].map(|bound| parameters.bigint(bound));
            return format!(
                "SELECT time, id_order, seq FROM (SELECT * FROM {EVENTS} WHERE address = ANY ({addresses}) OFFSET 0) x \
                 WHERE (time, id_order) <= ({time}, {id_order}) AND time >= {since} {order} LIMIT {limit}"
            );
        }

        // Of the remaining scans, only the one by time has no paths.
        let Some((paths, condition)) = self.paths(parameters) else {
            let rows = self.rows("true", range, parameters);
            return format!("SELECT time, id_order, seq FROM ({rows} LIMIT {limit}) w");
        };

        let rows = self.rows(condition, range, parameters);
        if is_one_pass {
            return format!(
                "SELECT DISTINCT w.* FROM ({paths}) p CROSS JOIN LATERAL ({rows} LIMIT {limit}) w {order} LIMIT {limit}"
            );
        }

        // Two passes follow. Paths whose kinds come from the skip scan know their newest time, and are pruned first.
        let paths = match self {
            Self::Authors(_, None) | Self::Tags(_, None) => promising(&paths, range, &limit, parameters),
            _ => paths,
        };
        let columns = match self {
            Self::Kinds(_) | Self::Replaceable => "kind",
            _ => "value, kind",
        };

        // `heads` has the first two rows of each path. `floor` is the time of the last of their newest `limit` rows, or
        // the lowest time if there are fewer. `new` has the rows from that time on. Only a path with both of its rows
        // in `new` can have more to contribute, and is read again.
        let recent = self.rows(&format!("{condition} AND x.time >= f.time"), range, parameters);
        format!(
            "WITH heads AS MATERIALIZED (SELECT p.*, w.* FROM ({paths}) p CROSS JOIN LATERAL ({rows} LIMIT 2) w), \
             floor AS MATERIALIZED (\
             SELECT CASE WHEN count(*) = {limit} THEN min(time) ELSE -9223372036854775808 END AS time FROM (\
             SELECT DISTINCT time, id_order, seq FROM heads {order} LIMIT {limit}) best), \
             new AS MATERIALIZED (SELECT * FROM heads WHERE time >= (SELECT time FROM floor)) \
             SELECT time, id_order, seq FROM new UNION SELECT w.* FROM floor f \
             CROSS JOIN (SELECT {columns} FROM new GROUP BY {columns} HAVING count(*) = 2) p \
             CROSS JOIN LATERAL ({recent} LIMIT {limit}) w {order} LIMIT {limit}"
        )
    }

    /// A query for the number of rows in the range, counted up to `most`.
    pub(crate) fn count(&self, range: Range, most: usize, parameters: &mut Parameters<'_>) -> String {
        if let Self::Lists(tags, kinds) = self {
            let lists = lists(tags, kinds.as_deref(), range, &most.to_string(), parameters);
            return format!("SELECT count(*) FROM ({lists} LIMIT {most}) counted");
        }

        let (paths, condition) = self.paths(parameters).unwrap_or_else(one_path);
        let rows = self.rows(condition, range, parameters);
        format!(
            "SELECT count(*) FROM (SELECT FROM ({paths}) p CROSS JOIN LATERAL ({rows} LIMIT {most}) w LIMIT {most}) counted"
        )
    }

    /// Builds a query for the rows `x` of the range that meet a condition, newest first. Its `ORDER BY`
    /// selects the index, because no two indexes have the same order (see `tables.sql`).
    fn rows(&self, condition: &str, range: Range, parameters: &mut Parameters<'_>) -> String {
        self.rows_with("", condition, range, parameters)
    }

    /// Like [`rows`](Self::rows), with further columns. Each must be preceded by a comma.
    fn rows_with(
        &self,
        columns: &str,
        condition: &str,
        range: Range,
        parameters: &mut Parameters<'_>,
    ) -> String {
        // These spellings match the definitions of `events_by_time` and `events_by_kind`, and of no other index.
        let (time, nulls) = match self {
            Self::Time => ("(x.time + 0)", ""),
            Self::Kinds(_) | Self::Replaceable => ("x.time", "NULLS LAST"),
            _ => ("x.time", ""),
        };
        let table = self.table();
        let from = parameters.bigint(range.from.time);
        let id_order = parameters.bigint(range.from.id_order);
        let since = parameters.bigint(range.since);

        format!(
            "SELECT x.time, x.id_order, x.seq{columns} FROM {table} x WHERE {condition} \
             AND ({time}, x.id_order) <= ({from}, {id_order}) AND {time} >= {since} \
             ORDER BY {time} DESC {nulls}, x.id_order DESC"
        )
    }

    /// Returns `true` if the head cache covers this index.
    pub(crate) fn has_heads(&self) -> bool {
        matches!(
            self,
            Self::Ids(_) | Self::Authors(..) | Self::Tags(..) | Self::Lists(_, None)
        )
    }

    /// Converts the scan to a request to the head cache. Returns `None` unless the cache [covers it](Self::has_heads).
    pub(crate) fn head_request(&self, Range { from, since }: Range, limit: usize) -> Option<HeadRequest> {
        let (index, values, kinds) = match self {
            Self::Ids(ids) => (HeadIndex::Ids, ids, &None),
            Self::Authors(authors, kinds) => (HeadIndex::Authors, authors, kinds),
            Self::Tags(tags, kinds) => (HeadIndex::Tags, tags, kinds),
            Self::Lists(tags, None) => (HeadIndex::Lists, tags, &None),
            _ => return None,
        };

        Some(HeadRequest {
            index,
            values: values.clone(),
            kinds: kinds
                .as_ref()
                .map_or_else(|| vec![None], |kinds| kinds.iter().copied().map(Some).collect()),
            from,
            since,
            limit,
            // If no bound cuts the result short, the cache loads the events' JSON together with the rows.
            wants_every_event: self.has_one_event_per_path() && self.count_paths() < limit && since <= 0,
        })
    }

    /// The SQL source of the rows `x`. For ids and addresses, it is a subquery that already selects the path `p`.
    fn table(&self) -> &'static str {
        match self {
            Self::Tags(..) => TAGS,
            Self::Ids(_) => WITH_ID,
            Self::Addresses(_) => AT_ADDRESS,
            _ => EVENTS,
        }
    }

    /// Builds a query for the paths, and the condition that a row `x` of the table is on the path `p`. Scans
    /// by time and scans of lists have no paths.
    fn paths(&self, parameters: &mut Parameters<'_>) -> Option<(String, &'static str)> {
        let leading = |parameters: &mut Parameters<'_>, values: &[i64]| {
            format!("unnest({}) AS l (value)", parameters.bigints(values.to_vec()))
        };
        let mut with_kinds = |column: &'static str, values: &[i64], kinds: &Option<Vec<u16>>| {
            let leading = leading(parameters, values);
            let kinds = match kinds {
                Some(kinds) => format!("unnest({})", parameters.kinds(kinds.iter().copied())),
                None => {
                    let present = KINDS_PRESENT.replace("TABLE", self.table());
                    format!("LATERAL ({})", present.replace("LEADING", column))
                }
            };
            format!("SELECT l.value, k.* FROM {leading} CROSS JOIN {kinds} AS k (kind)")
        };

        let (paths, condition) = match self {
            Self::Time | Self::Lists(..) => return None,
            Self::Authors(authors, kinds) => (with_kinds("author", authors, kinds), BY_AUTHOR),
            Self::Tags(tags, kinds) => (with_kinds("tag", tags, kinds), BY_TAG),
            // The subquery that `table` returns has the condition.
            Self::Ids(keys) | Self::Addresses(keys) => (
                format!("SELECT l.value FROM {}", leading(parameters, keys)),
                "true",
            ),
            Self::Kinds(kinds) => {
                let kinds = parameters.kinds(kinds.iter().copied());
                (
                    format!("SELECT k.kind FROM unnest({kinds}) AS k (kind)"),
                    "x.kind = p.kind",
                )
            }
            Self::Replaceable => (REPLACEABLE.to_owned(), "x.kind = p.kind"),
        };
        Some((paths, condition))
    }

    /// Estimates the number of paths. An author or a tag is assumed to have four kinds, if none are named.
    pub(crate) fn count_paths(&self) -> usize {
        match self {
            Self::Time => 1,
            Self::Ids(keys) | Self::Addresses(keys) => keys.len(),
            Self::Kinds(kinds) => kinds.len(),
            // The number is unknown, so it counts as many.
            Self::Replaceable | Self::Lists(..) => TWO_PASS_PATHS,
            Self::Authors(leading, kinds) | Self::Tags(leading, kinds) => {
                leading.len().saturating_mul(kinds.as_ref().map_or(4, Vec::len))
            }
        }
    }

    /// True if reading `limit` rows of every path is the cheapest way.
    fn needs_one_pass(&self, limit: usize) -> bool {
        self.count_paths() < TWO_PASS_PATHS || limit <= 2 || self.has_one_event_per_path()
    }

    /// Returns `true` if each path stands for at most one event, such as an id or an author's profile.
    fn has_one_event_per_path(&self) -> bool {
        match self {
            Self::Ids(_) | Self::Addresses(_) => true,
            Self::Authors(_, Some(kinds)) => {
                kinds.iter().all(|kind| esker_nostr::kind::is_replaceable(*kind))
            }
            _ => false,
        }
    }
}

/// Narrows paths that [know their newest time](KINDS_PRESENT) to those that may contribute to the result.
///
/// If `limit` paths have their newest row within the range, those rows alone fill the result, so a path whose newest
/// row is older is dropped. Only distinct times count towards the limit, because an event may be on several paths.
fn promising(paths: &str, range: Range, limit: &str, parameters: &mut Parameters<'_>) -> String {
    let [from, since] = [range.from.time, range.since].map(|time| parameters.bigint(time));
    format!(
        "WITH known AS MATERIALIZED ({paths}) SELECT * FROM known WHERE newest >= greatest({since}, (\
         SELECT DISTINCT newest FROM known WHERE newest < {from} ORDER BY newest DESC OFFSET {limit} - 1 LIMIT 1))"
    )
}

/// Stands in for the [paths](IndexScan::paths) of a scan through all events. A bare `SELECT` yields one row without
/// columns.
fn one_path() -> (String, &'static str) {
    ("SELECT".to_owned(), "true")
}

/// A query for the newest events of each kind with one of the tags in their lists.
fn lists(
    tags: &[i64],
    kinds: Option<&[u16]>,
    range: Range,
    most: &str,
    parameters: &mut Parameters<'_>,
) -> String {
    let kinds = match kinds {
        Some(kinds) => format!("unnest({}) k (kind)", parameters.kinds(kinds.iter().copied())),
        None => format!("({REPLACEABLE}) k"),
    };
    let tags = parameters.bigints(tags.to_vec());
    let bounds = [range.from.time, range.from.id_order, range.since].map(|bound| parameters.bigint(bound));
    let bounds = bounds.join(", ");

    format!(
        "SELECT w.* FROM {kinds} CROSS JOIN LATERAL {{schema}}.events_with_list(k.kind, {tags}, {bounds}, {most}) AS w (time, id_order, seq)"
    )
}
