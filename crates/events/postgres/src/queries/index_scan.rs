//! Builds the SQL of index scans, which read from the newest event to the oldest.
//!
//! A *path* is the range of an index under one prefix, such as one author and one kind. Only the rows within
//! a path are ordered by time, so a scan reads up to its limit from each of its paths, and sorts them.
//!
//! The statements leave the planner no choice of index: every path is a lateral subquery with a limit, and
//! only one index has its columns and its order. `query_plans.rs` tests this.
//!
//! An index does not store ids, authors, tags or addresses, but 64-bit *keys* that are derived from them, and that may
//! collide. So a row is only a candidate until its event is read. An author's *mark* is a check value that tells apart
//! authors with the same key.
//!
//! Rows are ordered by their *sort key*, descending: `time`, and then `id_order`. That is the id's first 64 bits,
//! inverted, so that lower ids come first. `seq` identifies the event: it is the event's offset in the change log. A
//! replaceable event keeps all its tags in one row, its *list*, instead of one row for each tag.
//!
//! An `IndexScan` builds these queries:
//!
//! - `newest` finds the newest rows. `feed` is an alternative to it for many authors.
//! - `count` counts rows up to a limit.
//! - `proofs` and `distinct_rows` also tell which rows *prove* a match, so that their events need not be read.
//!
//! Each builder binds its values in `parameters`, whose methods return the text that stands for the value in the SQL.
//!
//! In the SQL, `p` is a path, `x` a row of the table, and `w` a row that was found. `OFFSET 0` keeps the planner from
//! merging a subquery with the outer conditions.

use esker_events_api::{
    Position,
    audience::{Half, created_at},
    keys::Key,
};

use crate::{
    heads::{HeadIndex, HeadRequest, SortKey},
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

/// The two queries with which a caller counts the events of a scan, path by path.
pub(crate) struct DistinctRows {
    /// Selects the paths.
    pub(crate) paths: String,
    /// Selects the rows of the path `p`, each with the column `is_match`.
    pub(crate) of_path: String,
}

/// The part of an index that a scan reads, from the newest event to the oldest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Range {
    /// The time and the [`id_order`](Key::id_order) at which the scan starts, inclusive.
    from: SortKey,
    /// The oldest time, inclusive.
    since: i64,
}

impl Range {
    /// Returns the range of the events between the times `since` and `until`, both inclusive, or `None` if it is empty.
    ///
    /// `position` is the time and the full id of an event after which the scan continues.
    pub(crate) fn after(position: Option<Position>, since: Option<i64>, until: Option<i64>) -> Option<Self> {
        let mut from = (i64::MAX, i64::MAX);
        if let Some(position) = position {
            let key = Key::after(position);
            from = (key.time, key.id_order);
            // The range normally includes the position's own sort key, because a later id may share its first 64 bits.
            // If the rest of the id is all ones, there is no such id, so the range starts at the next lower sort key.
            if key.position() == position {
                from = match key.id_order.checked_sub(1) {
                    Some(lower) => (key.time, lower),
                    None => (key.time.checked_sub(1)?, i64::MAX),
                };
            }
        }

        let until = until.unwrap_or(i64::MAX);
        let range = Self {
            from: from.min((until, i64::MAX)),
            since: since.unwrap_or(i64::MIN),
        };
        (range.since <= range.from.0).then_some(range)
    }

    /// Translates the range to the times under which one half of the index stores its events. Returns `None`
    /// if the result is empty.
    ///
    /// One half has the public events. The other has the events of rooms (NIP-29 groups), under times that are shifted
    /// below all public ones. `created_at` undoes that shift.
    pub(crate) fn within(self, half: Half) -> Option<Self> {
        let (since, time) = half.times(self.since, self.from.0);

        // If the half's bounds have clamped the time, the range includes every id at that time.
        let id_order = if created_at(time) == self.from.0 {
            self.from.1
        } else {
            i64::MAX
        };
        let from = (time, id_order);
        (since <= time).then_some(Self { from, since })
    }
}

/// A scan with at least this many paths takes two passes. The first reads two rows of each path, which gives
/// a lower bound for the times in the result. The second reads on only where both rows are within that bound.
const TWO_PASS_PATHS: usize = 9;

/// The rows that a [feed scan](IndexScan::feed) may read per author, and in total. Seeking to one author costs about as
/// much as reading 16 rows.
const FEED_ROWS: usize = 25;
const MAX_FEED_ROWS: usize = 10_000;

/// The rows that a feed scan samples to judge whether it would find enough. On a public relay, most are by
/// other authors. `proofs` uses a sample of the same size to find the densest path.
const SAMPLE: usize = 48;

/// Below this limit, [`IndexScan::proofs`] does not halve it: surplus rows cost less than more statements.
const MIN_HALVED_LIMIT: usize = 256;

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
                [range.from.0, range.from.1, range.since].map(|bound| parameters.bigint(bound));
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

    /// Builds a query for the newest rows in the range that reads only the index, and no events. Returns `None` if this
    /// index cannot prove matches, or the scan has too many paths.
    ///
    /// Each of `marks` is a wanted author's key XOR that author's mark. `unseen` has the kinds that are hidden from the
    /// reader, which the query may leave out. Besides `time`, `id_order`, `seq` and `kind`, the columns are:
    ///
    /// - `is_match`: true if the row alone proves that its event meets the scan's condition;
    /// - `pubkey` and `id_rest`: the author and the last 24 bytes of the id, or null if the index lacks them;
    /// - `ends_early`: true if the query has stopped at a time below which rows remain.
    ///
    /// Reading the whole limit from each of several paths would waste most rows. So all paths stop at the time at which
    /// the *densest* one, which has the most recent rows, has yielded the limit, or half of a large limit.
    /// where the densest has yielded half of a large limit, and `ends_early` reports that.
    pub(crate) fn proofs(
        &self,
        range: Range,
        limit: usize,
        marks: Vec<i64>,
        unseen: &[u16],
        parameters: &mut Parameters<'_>,
    ) -> Option<String> {
        let (is_match, id_rest) = match self {
            Self::Lists(tags, Some(kinds)) if tags.len() == 1 && kinds.len() == 1 => {
                return Some(whole_list(tags[0], kinds[0], range, parameters));
            }
            _ if self.count_paths() >= TWO_PASS_PATHS => return None,
            Self::Authors(..) => (is_marked(marks, parameters), "x.id_rest"),
            Self::Tags(..) | Self::Kinds(_) => ("true".to_owned(), "NULL::bytea"),
            _ => return None,
        };

        let (paths, condition) = self.paths(parameters)?;
        let columns =
            format!(", x.kind, {is_match} AS is_match, NULL::bytea AS pubkey, {id_rest} AS id_rest");
        let rows = self.rows_with(&columns, condition, range, parameters);
        let unseen = parameters.kinds(unseen.iter().copied());
        let paths = format!("SELECT * FROM ({paths}) p WHERE p.kind <> ALL ({unseen})");
        let most = parameters.size(limit);
        if self.count_paths() == 1 {
            return Some(format!(
                "SELECT w.*, false AS ends_early FROM ({paths}) p CROSS JOIN LATERAL ({rows} LIMIT {most}) w"
            ));
        }

        // `densest` is the path whose row after the first `SAMPLE` is the newest. `floor` is the time of its row after
        // the first `half`, or null if there is none. All paths are read down to that time.
        let recent = format!("{condition} AND x.time >= coalesce(f.time, {})", i64::MIN);
        let recent = self.rows_with(&columns, &recent, range, parameters);
        let half = parameters.size(if limit < MIN_HALVED_LIMIT {
            limit
        } else {
            limit / 2
        });
        Some(format!(
            "WITH paths AS MATERIALIZED ({paths}), \
             densest AS (SELECT p.* FROM paths p CROSS JOIN LATERAL ({rows} OFFSET {SAMPLE} LIMIT 1) w ORDER BY w.time DESC LIMIT 1), \
             floor AS MATERIALIZED (SELECT max(w.time) AS time FROM densest p CROSS JOIN LATERAL ({rows} OFFSET {half} LIMIT 1) w) \
             SELECT w.*, f.time IS NOT NULL AS ends_early FROM floor f CROSS JOIN paths p CROSS JOIN LATERAL ({recent} LIMIT {most}) w \
             ORDER BY w.time DESC, w.id_order DESC LIMIT {most}"
        ))
    }

    /// Builds the queries for all rows of the range. Returns `None` if this index cannot prove matches, or if an event
    /// may have several rows, as with several tags. The arguments are those of [`proofs`](Self::proofs).
    pub(crate) fn distinct_rows(
        &self,
        range: Range,
        marks: Vec<i64>,
        unseen: &[u16],
        parameters: &mut Parameters<'_>,
    ) -> Option<DistinctRows> {
        let is_match = match self {
            Self::Authors(..) => is_marked(marks, parameters),
            Self::Tags(tags, _) if tags.len() == 1 => "true".to_owned(),
            Self::Kinds(_) => "true".to_owned(),
            _ => return None,
        };

        let (paths, condition) = self.paths(parameters)?;
        let unseen = parameters.kinds(unseen.iter().copied());
        Some(DistinctRows {
            paths: format!("SELECT * FROM ({paths}) p WHERE p.kind <> ALL ({unseen})"),
            of_path: self.rows_with(&format!(", {is_match} AS is_match"), condition, range, parameters),
        })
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
        let from = parameters.bigint(range.from.0);
        let id_order = parameters.bigint(range.from.1);
        let since = parameters.bigint(range.since);

        format!(
            "SELECT x.time, x.id_order, x.seq{columns} FROM {table} x WHERE {condition} \
             AND ({time}, x.id_order) <= ({from}, {id_order}) AND {time} >= {since} \
             ORDER BY {time} DESC {nulls}, x.id_order DESC"
        )
    }

    /// Builds a *feed scan*, which reads the newest events of each kind (or of all kinds at once), whoever wrote them,
    /// and keeps those of the wanted authors. It gives up once seeking to every author would be faster. Returns `None`
    /// unless the scan is by author and would take two passes.
    ///
    /// The query returns a row for each kind. Its three arrays have the `time`, `id_order` and `seq` of the events that
    /// were found. Its last two columns have the sort key at which the scan gave up, or null if it did not.
    pub(crate) fn feed(&self, range: Range, limit: usize, parameters: &mut Parameters<'_>) -> Option<String> {
        let Self::Authors(authors, kinds) = self else {
            return None;
        };
        if self.needs_one_pass(limit) {
            return None;
        }

        // The scan reads up to `most` rows of a kind, but only if `enough` rows of the sample are by wanted authors. At
        // that rate, `most` rows yield half of the limit. Otherwise it gives up after the sample.
        let most = authors.len().saturating_mul(FEED_ROWS).min(MAX_FEED_ROWS);
        let enough = limit.saturating_mul(SAMPLE).div_ceil(2 * most);
        let [limit, most, enough] = [limit, most, enough].map(|number| parameters.size(number));

        // `all` is the scan over all authors. `p.done + 1` is the index of the next kind, as SQL arrays count from 1.
        let all = kinds.clone().map_or(Self::Time, Self::Kinds);
        let condition = match kinds {
            Some(kinds) => format!(
                "x.kind = ({})[p.done + 1] AND x.time >= p.since",
                parameters.kinds(kinds.iter().copied())
            ),
            None => "true".to_owned(),
        };
        let paths = parameters.size(all.count_paths());
        let since = parameters.bigint(range.since);
        let rows = all.rows_with(", x.author", &condition, range, parameters);

        // Finds the row at which the scan stopped, if it found fewer than the limit.
        let last = all.rows(&format!("{condition} AND f.found < {limit}"), range, parameters);
        let authors = parameters.bigints(authors.clone());
        // `width_bucket` is a binary search. Building a hash table of the authors would take longer than most scans.
        let is_picked = format!("(author = ({authors})[width_bucket(author, {authors})]) IS TRUE");

        // `picked` recurses once per kind, and `done` counts the finished kinds. `sample.most` is the number of rows to
        // read, `f` has the wanted rows among them, and `e` is the row at which the scan gave up. `since` rises to the
        // time at which a kind has reached the limit or given up, so later kinds are read no further back.
        Some(format!(
            "WITH RECURSIVE picked (done, since, times, id_orders, seqs, time, id_order) AS (\
             SELECT 0, {since}, NULL::bigint[], NULL::bigint[], NULL::bigint[], NULL::bigint, NULL::bigint UNION ALL \
             SELECT p.done + 1, CASE WHEN f.found = {limit} THEN f.oldest ELSE coalesce(e.time, p.since) END, \
             f.times, f.id_orders, f.seqs, e.time, e.id_order FROM picked p CROSS JOIN LATERAL (\
             SELECT CASE WHEN count(*) = {enough} THEN {most} ELSE {SAMPLE} END AS most FROM (\
             SELECT FROM ({rows} LIMIT {SAMPLE}) s WHERE {is_picked} LIMIT {enough}) s) sample CROSS JOIN LATERAL (\
             SELECT array_agg(time) AS times, array_agg(id_order) AS id_orders, array_agg(seq) AS seqs, \
             count(*) AS found, min(time) AS oldest FROM (\
             SELECT * FROM ({rows} LIMIT sample.most) s WHERE {is_picked} LIMIT {limit}) s) f \
             LEFT JOIN LATERAL ({last} OFFSET sample.most - 1 LIMIT 1) e ON true WHERE p.done < {paths}) \
             SELECT times, id_orders, seqs, time, id_order FROM picked WHERE done > 0"
        ))
    }

    /// Returns `true` if the head cache, which keeps the newest rows of paths in memory, covers this index.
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
    let [from, since] = [range.from.0, range.since].map(|time| parameters.bigint(time));
    format!(
        "WITH known AS MATERIALIZED ({paths}) SELECT * FROM known WHERE newest >= greatest({since}, (\
         SELECT DISTINCT newest FROM known WHERE newest < {from} ORDER BY newest DESC OFFSET {limit} - 1 LIMIT 1))"
    )
}

/// The condition that a row `x` has the mark of one of the authors.
///
/// Each of `marks` is an author's key XOR (`#` in SQL) that author's mark.
fn is_marked(marks: Vec<i64>, parameters: &mut Parameters<'_>) -> String {
    format!("x.author # x.mark = ANY ({})", parameters.bigints(marks))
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
    let (from, id_order) = range.from;
    let bounds = [from, id_order, range.since].map(|bound| parameters.bigint(bound));
    let bounds = bounds.join(", ");

    format!(
        "SELECT w.* FROM {kinds} CROSS JOIN LATERAL {{schema}}.events_with_list(k.kind, {tags}, {bounds}, {most}) AS w (time, id_order, seq)"
    )
}

/// Builds the [index-only query](IndexScan::proofs) for a tag in lists. That index is unordered, so the query
/// returns all rows at once. A row proves a match if it has a `pubkey`, because only such rows have the tag's full key.
fn whole_list(tag: i64, kind: u16, Range { from, since }: Range, parameters: &mut Parameters<'_>) -> String {
    let [tag, kind, from, id_order, since] =
        [tag, kind.into(), from.0, from.1, since].map(|number| parameters.bigint(number));
    format!(
        "SELECT at AS time, id_order, seq, kind, pubkey IS NOT NULL AS is_match, pubkey, NULL::bytea AS id_rest, false AS ends_early \
         FROM {{schema}}.events_with_entry({tag}, {kind}::int) \
         WHERE kind = {kind} AND (at, id_order) <= ({from}, {id_order}) AND at >= {since}"
    )
}

#[cfg(test)]
mod tests {
    use esker_events_api::Position;
    use esker_nostr::EventId;

    use super::Range;

    #[test]
    fn store_f08_a_range_begins_after_a_position() {
        let at = |created_at, first, rest| {
            let mut id = [rest; 32];
            id[..8].copy_from_slice(&[first; 8]);
            Position {
                created_at,
                id: EventId(id),
            }
        };
        let from = |position| Range::after(Some(position), None, None).map(|range| range.from);
        // Another event may share the first 64 bits of the id.
        assert_eq!(from(at(7, 0xff, 0)), Some((7, i64::MIN)));
        assert_eq!(from(at(7, 0xff, 0xff)), Some((6, i64::MAX)));
        assert_eq!(from(at(7, 0, 0xff)), Some((7, i64::MAX - 1)));
        assert_eq!(from(at(i64::MIN, 0xff, 0xff)), None, "nothing can follow");
    }

    #[test]
    fn store_f01_a_range_keeps_within_its_times() {
        let all = Range::after(None, None, None).expect("a range");
        assert_eq!((all.from, all.since), ((i64::MAX, i64::MAX), i64::MIN));
        let some = Range::after(None, Some(3), Some(5)).expect("a range");
        assert_eq!((some.from, some.since), ((5, i64::MAX), 3));
        assert!(Range::after(None, Some(6), Some(5)).is_none());
    }
}
