//! Answers reconciliations from the stored sums (STORE-N02).
//!
//! Each answer reads all rows of sums, some 60 bytes each, and the ids of only those spans that the other side's ranges
//! divide.

use std::time::Duration;

use esker_db_sqlite::{Error as DatabaseError, Snapshot, rusqlite::Connection};
use esker_events_api::{Error, Progress, Reconcile};
use esker_nostr::{
    Canonical, EventFields,
    negentropy::{Answer, Item, NegentropyError, Set, Step},
};

use super::{ALL_SPANS, collect_kind, is_built, read_events, read_span};
use crate::{
    SqliteStore,
    queries::{StopReason, Take, execute, index_scan::Cost},
    store::error,
    vanishing::UnfinishedVanish,
    view::{Scope, View},
    writing::{SharedState, remove::fetch},
};

impl SqliteStore {
    /// Answers a message of a reconciliation from one snapshot. `step` has the message, the time range and the kinds to
    /// leave out. `room_items` are events of rooms, which the sums lack, to include in the set.
    pub(crate) async fn answer_reconciliation(
        &self,
        step: Reconcile,
        room_items: Vec<Item>,
    ) -> Result<Answer, Error> {
        let shared = self.shared.clone();
        let budget = shared.options.query_budget;
        let answer = self.database.read(budget, move |snapshot: &mut Snapshot<'_>| {
            loop {
                let sql = snapshot.connection();
                if !is_built(sql)? {
                    return Ok(None);
                }
                let Some(hidden) = hidden_items(sql, &shared, &step)? else {
                    // This snapshot is too old to list the hidden events, so try again with a newer one.
                    snapshot.refresh()?;
                    continue;
                };
                return answer(sql, &step, hidden, room_items).map(Some);
            }
        });

        match answer.await.map_err(error)? {
            Some(answer) => Ok(answer?),
            None => Err(Error::Engine(
                "the file has no reconciliation sums yet; open it once for writing, for example with `esker \
                 serve`"
                    .into(),
            )),
        }
    }
}

/// Computes the answer from the sums, and loads a span's ids only if the step needs them. The `hidden` events are taken
/// out of the set, and the `room_items` are added.
///
/// The outer error is the database's, and the inner one is the reconciliation protocol's.
fn answer(
    sql: &Connection,
    step: &Reconcile,
    hidden: Vec<Item>,
    room_items: Vec<Item>,
) -> Result<Result<Answer, NegentropyError>, DatabaseError> {
    let mut statement = sql.prepare_cached(ALL_SPANS)?;
    let spans: Vec<_> = statement.query_map([], read_span)?.collect::<Result<_, _>>()?;
    let sums = spans
        .into_iter()
        .map(|(start, sum)| (start.into(), step.sum(&sum)));
    let mut set = Set::of_sums(sums, hidden)
        .with(room_items)
        .within(step.since, step.until);

    loop {
        match step.step(&set) {
            Ok(Step::Done(answer)) => return Ok(Ok(answer)),
            Ok(Step::Load(spans)) => {
                for span in spans {
                    let (start, end) = set.bounds(span);
                    set.load(span, step.items(read_events(sql, start.into(), end.into())?));
                }
            }
            Err(error) => return Ok(Err(error)),
        }
    }
}

/// Lists the events that the sums contain but an answer must leave out:
///
/// - those of the kinds in `step.without`;
/// - expired events that are not deleted yet, if queries hide them (STORE-W05);
/// - those of an unfinished request to vanish, which hides its events at once and deletes their rows later
///   (STORE-D07).
///
/// Returns `None` if the snapshot is too old for the memtable.
fn hidden_items(
    sql: &Connection,
    shared: &SharedState,
    step: &Reconcile,
) -> Result<Option<Vec<Item>>, DatabaseError> {
    let mut hidden = Vec::new();
    let range = (step.since.unwrap_or(0).max(0), step.until.unwrap_or(i64::MAX));
    // `step.counts` is false for the private kinds if `step.sum` has subtracted them already. They must not be taken
    // out twice.
    for kind in step.without.iter().filter(|kind| step.counts(**kind)) {
        collect_kind(sql, *kind, range, &mut hidden)?;
    }

    // An event with an audience belongs to a room, and is in no sum.
    let mut hide = |event: &Canonical<'_>| {
        if step.counts(event.kind()) && event.audience().is_none() {
            hidden.push(Item::of(event));
        }
    };
    if shared.options.hide_expired {
        let mut expired = sql.prepare_cached("SELECT seq FROM esker_events_by_expiry WHERE expires <= ?1")?;
        let mut rows = expired.query([shared.options.clock.now()])?;
        while let Some(row) = rows.next()? {
            if let Some(json) = fetch(sql, row.get(0)?)? {
                hide(&Canonical::new(&json));
            }
        }
    }

    // Execute each request's query, and hide the matches that the request removes. `as_of` excludes the events that
    // were stored after the request.
    for request in UnfinishedVanish::all(sql)? {
        let query = request.query();
        let mut progress = Progress {
            as_of: query.as_of,
            ..Progress::new(query.filters)
        };
        let view = View::new(
            sql,
            &shared.memtable,
            &shared.event_cache,
            shared.secret,
            Scope::Present,
            &shared.options,
        )?;
        let cost = &mut Cost::default();
        let take = |(): &mut (), _, json: bytes::Bytes| {
            let event = Canonical::new(&json);
            if request.removes(event) {
                hide(&event);
            }
            Take::More
        };

        // The query has no time limit, so it never has suspended scans to resume (`None`).
        if execute(
            &view,
            &mut progress,
            &mut None,
            Duration::MAX,
            cost,
            &mut ((), take),
        )? == StopReason::Stale
        {
            return Ok(None);
        }
    }
    Ok(Some(hidden))
}
