//! The SQL of scans that also tell which rows *prove* a match, so that their events need not be read.

use super::{IndexScan, Paths, Range, SAMPLE, TWO_PASS_PATHS};
use crate::parameters::Parameters;

/// Below this limit, [`IndexScan::proofs`] does not halve it: surplus rows cost less than more statements.
const MIN_HALVED_LIMIT: usize = 256;

/// The two queries with which a caller counts the events of a scan, path by path.
pub(crate) struct DistinctRows {
    /// Selects the paths.
    pub(crate) paths: String,
    /// Selects the rows of the path `p`, each with the column `is_match`.
    pub(crate) of_path: String,
}

impl IndexScan {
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
            _ if self.estimated_paths() >= TWO_PASS_PATHS => return None,
            Self::Authors(..) => (is_marked(marks, parameters), "x.id_rest"),
            Self::Tags(..) | Self::Kinds(_) => ("true".to_owned(), "NULL::bytea"),
            _ => return None,
        };

        let Paths {
            select: paths,
            condition,
        } = self.paths(parameters)?;
        let columns =
            format!(", x.kind, {is_match} AS is_match, NULL::bytea AS pubkey, {id_rest} AS id_rest");
        let rows = self.rows_with(&columns, condition, range, parameters);
        let unseen = parameters.kinds(unseen.iter().copied());
        let paths = format!("SELECT * FROM ({paths}) p WHERE p.kind <> ALL ({unseen})");
        let most = parameters.size(limit);
        if self.estimated_paths() == 1 {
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

        let Paths {
            select: paths,
            condition,
        } = self.paths(parameters)?;
        let unseen = parameters.kinds(unseen.iter().copied());
        Some(DistinctRows {
            paths: format!("SELECT * FROM ({paths}) p WHERE p.kind <> ALL ({unseen})"),
            of_path: self.rows_with(&format!(", {is_match} AS is_match"), condition, range, parameters),
        })
    }
}

/// The condition that a row `x` has the mark of one of the authors.
///
/// Each of `marks` is an author's key XOR (`#` in SQL) that author's mark.
fn is_marked(marks: Vec<i64>, parameters: &mut Parameters<'_>) -> String {
    format!("x.author # x.mark = ANY ({})", parameters.bigints(marks))
}

/// Builds the [index-only query](IndexScan::proofs) for a tag in lists. That index is unordered, so the query
/// returns all rows at once. A row proves a match if it has a `pubkey`, because only such rows have the tag's full key.
fn whole_list(tag: i64, kind: u16, Range { from, since }: Range, parameters: &mut Parameters<'_>) -> String {
    let [tag, kind, from, id_order, since] =
        [tag, kind.into(), from.time, from.id_order, since].map(|number| parameters.bigint(number));
    format!(
        "SELECT at AS time, id_order, seq, kind, pubkey IS NOT NULL AS is_match, pubkey, NULL::bytea AS id_rest, false AS ends_early \
         FROM {{schema}}.events_with_entry({tag}, {kind}::int) \
         WHERE kind = {kind} AND (at, id_order) <= ({from}, {id_order}) AND at >= {since}"
    )
}
