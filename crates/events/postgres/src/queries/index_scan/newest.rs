//! The SQL for the newest rows of a scan.
//!
//! With few paths, one pass reads the whole limit from each path, and sorts the rows. With many, the first of two
//! passes reads two rows of each path, which gives a lower bound for the times in the result. The second reads on only
//! where both rows are within that bound.

use super::{EVENTS, IndexScan, Paths, Range, list_rows};
use crate::parameters::Parameters;

const NEWEST_FIRST: &str = "ORDER BY time DESC, id_order DESC";

impl IndexScan {
    /// Builds a query for the `time`, `id_order` and `seq` of the newest `limit` events in the range, each event once.
    pub(crate) fn newest(&self, range: Range, limit: usize, parameters: &mut Parameters<'_>) -> String {
        let is_one_pass = self.prefers_one_pass(limit);
        let limit = parameters.size(limit);

        if let Self::Lists(tags, kinds) = self {
            let lists = list_rows(tags, kinds.as_deref(), range, &limit, parameters);
            return format!("{lists} {NEWEST_FIRST} LIMIT {limit}");
        }
        if let Self::Addresses(addresses) = self {
            return at_addresses(addresses, range, &limit, parameters);
        }

        match self.paths(parameters) {
            // The scan by time is in order already.
            None => {
                let rows = self.rows("true", range, parameters);
                format!("SELECT time, id_order, seq FROM ({rows} LIMIT {limit}) w")
            }
            Some(Paths {
                select: paths,
                condition,
            }) if is_one_pass => {
                let rows = self.rows(condition, range, parameters);
                format!(
                    "SELECT DISTINCT w.* FROM ({paths}) p CROSS JOIN LATERAL ({rows} LIMIT {limit}) w {NEWEST_FIRST} LIMIT {limit}"
                )
            }
            Some(paths) => self.in_two_passes(paths, range, &limit, parameters),
        }
    }

    fn in_two_passes(
        &self,
        Paths {
            select: paths,
            condition,
        }: Paths,
        range: Range,
        limit: &str,
        parameters: &mut Parameters<'_>,
    ) -> String {
        let rows = self.rows(condition, range, parameters);

        // Paths whose kinds come from the skip scan know their newest time, and are pruned first.
        let paths = match self {
            Self::Authors(_, None) | Self::Tags(_, None) => promising_paths(&paths, range, limit, parameters),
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
             SELECT DISTINCT time, id_order, seq FROM heads {NEWEST_FIRST} LIMIT {limit}) best), \
             new AS MATERIALIZED (SELECT * FROM heads WHERE time >= (SELECT time FROM floor)) \
             SELECT time, id_order, seq FROM new UNION SELECT w.* FROM floor f \
             CROSS JOIN (SELECT {columns} FROM new GROUP BY {columns} HAVING count(*) = 2) p \
             CROSS JOIN LATERAL ({recent} LIMIT {limit}) w {NEWEST_FIRST} LIMIT {limit}"
        )
    }
}

/// Searches all addresses at once. Most combinations of an author and a `d` value do not exist, so that is twice as
/// fast as a search for each. `OFFSET 0` keeps the planner from merging the subquery with the outer conditions.
fn at_addresses(addresses: &[i64], range: Range, limit: &str, parameters: &mut Parameters<'_>) -> String {
    let addresses = parameters.bigints(addresses.to_vec());
    let [time, id_order, since] =
        [range.from.time, range.from.id_order, range.since].map(|bound| parameters.bigint(bound));
    format!(
        "SELECT time, id_order, seq FROM (SELECT * FROM {EVENTS} WHERE address = ANY ({addresses}) OFFSET 0) x \
         WHERE (time, id_order) <= ({time}, {id_order}) AND time >= {since} {NEWEST_FIRST} LIMIT {limit}"
    )
}

/// Narrows paths that [know their newest time](super::kinds_present) to those that may contribute to the result.
///
/// If `limit` paths have their newest row within the range, those rows alone fill the result, so a path whose newest
/// row is older is dropped. Only distinct times count towards the limit, because an event may be on several paths.
fn promising_paths(paths: &str, range: Range, limit: &str, parameters: &mut Parameters<'_>) -> String {
    let [from, since] = [range.from.time, range.since].map(|time| parameters.bigint(time));
    format!(
        "WITH known AS MATERIALIZED ({paths}) SELECT * FROM known WHERE newest >= greatest({since}, (\
         SELECT DISTINCT newest FROM known WHERE newest < {from} ORDER BY newest DESC OFFSET {limit} - 1 LIMIT 1))"
    )
}
