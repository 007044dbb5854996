//! [`IndexScan`]: a search of one index for some values, and the pieces of SQL from which its queries are built.
//!
//! An index is ordered by a value (an author, a tag or an id), then by kind, and then by time. So only the rows of one
//! *path*, which is one value and one kind, are in the order of a result. Every query therefore joins two subqueries:
//!
//! - [`paths`](IndexScan::paths) lists the scan's paths `p`;
//! - [`rows`](IndexScan::rows) reads the table's rows `x` on one path, newest first. The outer query calls them `w`.
//!
//! This leaves the planner no choice of index: every path is a lateral subquery with a limit, and only one index has
//! its columns and its order. `query_plans.rs` tests this.
//!
//! An index stores [lookup keys](esker_events_api::keys), which may collide. So a row is only a candidate until its
//! event is read.
//!
//! `newest.rs` builds the query for the newest rows, `feed.rs` an alternative for many authors, and `proofs.rs` the
//! queries that need no events. `head_request.rs` asks the head cache instead of the server.

mod feed;
mod head_request;
mod newest;
mod proofs;
mod range;

pub(crate) use self::range::Range;
use crate::{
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
    /// The replaceable events with one of these tags. Each has one row, its *list*, for all its tags, and a stored
    /// function searches those rows. `None` stands for all kinds.
    Lists(Vec<i64>, Option<Vec<u16>>),
}

/// From this many paths on, reading the whole limit from each wastes too many rows. `newest.rs` then takes two passes.
const TWO_PASS_PATHS: usize = 9;

/// The rows that a feed scan samples to judge whether it would find enough. On a public relay, most are by
/// other authors. `proofs` uses a sample of the same size to find the densest path.
const SAMPLE: usize = 48;

/// The conditions that a row `x` is on the path `p`.
pub(super) const BY_AUTHOR: &str = "x.author = p.value AND x.kind = p.kind";
pub(super) const BY_TAG: &str = "x.tag = p.value AND x.kind = p.kind";
const BY_KIND: &str = "x.kind = p.kind";

pub(super) const EVENTS: &str = "{schema}.events";
pub(super) const TAGS: &str = "{schema}.event_tags";

/// Selects the replaceable kinds (NIP-01) of which the store has events.
pub(super) const REPLACEABLE: &str = "SELECT kind FROM {schema}.event_kinds WHERE events > 0 \
    AND (kind IN (0, 3) OR kind BETWEEN 10000 AND 19999)";

/// The SQL of a scan's paths.
struct Paths {
    /// A query with a row `p` for each path.
    select: String,
    /// The condition that a row `x` of the table is on the path `p`.
    condition: &'static str,
}

impl Paths {
    /// One path with all rows of the table. A bare `SELECT` yields one row without columns.
    fn whole_table() -> Self {
        Self {
            select: "SELECT".to_owned(),
            condition: "true",
        }
    }
}

impl IndexScan {
    /// A query for the number of rows in the range, counted up to `most`.
    pub(crate) fn count(&self, range: Range, most: usize, parameters: &mut Parameters<'_>) -> String {
        if let Self::Lists(tags, kinds) = self {
            let lists = list_rows(tags, kinds.as_deref(), range, &most.to_string(), parameters);
            return format!("SELECT count(*) FROM ({lists} LIMIT {most}) counted");
        }

        let Paths {
            select: paths,
            condition,
        } = self.paths(parameters).unwrap_or_else(Paths::whole_table);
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

    /// The SQL source of the rows `x`. For ids and addresses, it is a subquery that already selects the path `p`.
    fn table(&self) -> &'static str {
        match self {
            Self::Tags(..) => TAGS,
            Self::Ids(_) => WITH_ID,
            Self::Addresses(_) => AT_ADDRESS,
            _ => EVENTS,
        }
    }

    /// Returns `None` for the scans by time and of lists, which have no paths.
    fn paths(&self, parameters: &mut Parameters<'_>) -> Option<Paths> {
        Some(match self {
            Self::Time | Self::Lists(..) => return None,
            Self::Authors(authors, kinds) => Paths {
                select: self.values_with_kinds("author", authors, kinds.as_deref(), parameters),
                condition: BY_AUTHOR,
            },
            Self::Tags(tags, kinds) => Paths {
                select: self.values_with_kinds("tag", tags, kinds.as_deref(), parameters),
                condition: BY_TAG,
            },
            Self::Ids(keys) | Self::Addresses(keys) => {
                let keys = parameters.bigints(keys.clone());
                Paths {
                    select: format!("SELECT l.value FROM unnest({keys}) AS l (value)"),
                    // The subquery that `table` returns has the condition.
                    condition: "true",
                }
            }
            Self::Kinds(kinds) => {
                let kinds = parameters.kinds(kinds.iter().copied());
                Paths {
                    select: format!("SELECT k.kind FROM unnest({kinds}) AS k (kind)"),
                    condition: BY_KIND,
                }
            }
            Self::Replaceable => Paths {
                select: REPLACEABLE.to_owned(),
                condition: BY_KIND,
            },
        })
    }

    /// Builds a query that pairs each value of the index's first `column` with each of `kinds`, or else with each kind
    /// that the value has.
    fn values_with_kinds(
        &self,
        column: &str,
        values: &[i64],
        kinds: Option<&[u16]>,
        parameters: &mut Parameters<'_>,
    ) -> String {
        let values = parameters.bigints(values.to_vec());
        let kinds = match kinds {
            Some(kinds) => format!("unnest({})", parameters.kinds(kinds.iter().copied())),
            None => format!("LATERAL ({})", kinds_present(self.table(), column)),
        };
        format!("SELECT l.value, k.* FROM unnest({values}) AS l (value) CROSS JOIN {kinds} AS k (kind)")
    }

    /// Estimates the number of paths. An author or a tag is assumed to have four kinds, if none are named.
    pub(crate) fn estimated_paths(&self) -> usize {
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
    fn prefers_one_pass(&self, limit: usize) -> bool {
        self.estimated_paths() < TWO_PASS_PATHS || limit <= 2 || self.has_one_event_per_path()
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

/// Builds a query for the kinds that the author or tag `l.value` has, each with its `newest` time. `column` is the
/// first column of the index.
///
/// This is a *skip scan*: it seeks from each kind to the next lower one. Ordering by time forces the index that starts
/// with `column`. In a store of mostly one author, Postgres would otherwise use the index by kind.
pub(super) fn kinds_present(table: &str, column: &str) -> String {
    format!(
        "
    WITH RECURSIVE present AS (
        (SELECT kind, time FROM {table} x WHERE x.{column} = l.value ORDER BY kind DESC, time DESC LIMIT 1)
        UNION ALL
        SELECT n.* FROM present p CROSS JOIN LATERAL (
            SELECT x.kind, x.time FROM {table} x WHERE x.{column} = l.value AND x.kind < p.kind ORDER BY x.kind DESC, x.time DESC LIMIT 1) n
    ) SELECT kind, time AS newest FROM present"
    )
}

/// Builds a query for the newest `most` events of each kind with one of the tags in their lists.
fn list_rows(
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
