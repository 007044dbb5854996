//! The SQL of a feed scan, which serves a filter with many authors without seeking to each.

use super::{IndexScan, Range, SAMPLE};
use crate::parameters::Parameters;

/// The rows that a [feed scan](IndexScan::feed) may read per author, and in total. Seeking to one author costs about as
/// much as reading 16 rows.
const FEED_ROWS: usize = 25;
const MAX_FEED_ROWS: usize = 10_000;

impl IndexScan {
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
        if self.prefers_one_pass(limit) {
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
        let paths = parameters.size(all.estimated_paths());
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
}
