//! Counts the index rows of one filter on the server, without transferring them (STORE-C03).
//!
//! An index has authors under short hashes, which two authors may share. One [unproven](super::index_only) row makes
//! the count unusable, and the caller then reads the matching events instead.

use esker_db_postgres::Error;
use esker_events_api::audience::Half;

use super::{
    QueryExecutor, Source,
    single_scan::{MAX_EXPIRED, RestrictedKinds, SingleScan, marks},
};
use crate::{log::only_row, parameters::Parameters};

impl QueryExecutor<'_> {
    /// Returns the number of matches, and the newest offset that it includes. Returns `None` unless each
    /// index row stands for exactly one match.
    pub(crate) async fn count(&self, source: &mut Source<'_>) -> Result<Option<(u64, i64)>, Error> {
        // With a limit, reading the rows is cheaper, because it stops early.
        let Some(SingleScan {
            filter,
            half,
            range,
            scan,
        }) = self.single_scan().filter(|single| single.filter.limit.is_none())
        else {
            return Ok(None);
        };

        let mut parameters = Parameters::default();

        let RestrictedKinds { private, unseen } = RestrictedKinds::of(filter);
        let Some(rows) =
            scan.distinct_rows(range, marks(filter, self.shared.secret), unseen, &mut parameters)
        else {
            return Ok(None);
        };

        let private = parameters.kinds(private.iter().copied());
        // A subquery for the offsets of expired events. The list is incomplete if it has more than `MAX_EXPIRED`.
        let expired = self.select_expired(&mut parameters);

        // `c` counts the unexpired rows of each path `p`. The result has these columns: 1 the newest offset, 2 whether
        // the store has audiences, 3 whether every row is proven and the list of expired events is complete, 4 the
        // count. `select` adds column 0 itself.
        // `bool_and` of no rows is null, which `IS NOT FALSE` counts as proven.
        let sql = format!(
            "l.last_offset, l.has_audiences, (SELECT count(*) FROM ({expired}) e) <= {MAX_EXPIRED} AND bool_and(n.is_proven) IS NOT FALSE, \
             coalesce(sum(n.rows), 0)::bigint FROM {{schema}}.event_log l LEFT JOIN (\
             SELECT c.rows, c.is_proven AND (c.rows = 0 OR p.kind <> ALL ({private})) AS is_proven FROM ({}) p CROSS JOIN LATERAL (\
             SELECT count(*) AS rows, bool_and(is_match IS TRUE) IS NOT FALSE AS is_proven FROM ({}) w WHERE seq NOT IN ({expired})) c\
             ) n ON true GROUP BY 2, 3",
            rows.paths, rows.of_path
        );

        let found = source.select(&sql, &parameters).await?;
        let found = only_row(&found)?;
        self.shared.note_audiences(found.get(2));

        // A scan of the whole index assumes that the store has no rooms.
        let is_proven = found.get(3) && !(half == Half::Whole && found.get(2));
        Ok(is_proven.then(|| (found.get::<_, i64>(4).unsigned_abs(), found.get(1))))
    }
}
