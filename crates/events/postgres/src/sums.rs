//! Stores the [sums of ids](esker_events_api::sums) in `event_sums`, with one row for each span (STORE-N02).
//! `reconciliation.rs` answers from them.
//!
//! A *span* is a range of consecutive events, ordered by time and id. Its row has the range's start, and the count and
//! the sum of the ids of its events. A second count and sum cover only the [`PRIVATE`] kinds among them.
//!
//! The statement that writes a batch also adds its changes to the sums, and returns the spans that have become too
//! large. The next write splits them. To split or check a span, its sums are computed again from its events.
//!
//! The statements read only the first 200 bytes of an event's JSON, which include its id and time. They leave out the
//! events of rooms by their negative indexed times.

mod decimal;
pub(crate) mod reconciliation;

use esker_db_postgres::{Error, OpenTransaction};
use esker_events_api::sums::{
    self, FIRST, PRIVATE, SPAN_MAX, SpanEvents, SpanStart, SpanSum, SumChanges, cut_span,
};
use esker_nostr::{
    Canonical,
    negentropy::{Item, Sum},
};
use tokio_postgres::{Row, types::Type};

use self::decimal::{MODULUS, parse_sum, to_decimal};
use crate::parameters::Parameters;

const ALL_SPANS: &str = "SELECT time, id_prefix, events, total::text, private_events, private_total::text FROM {schema}.event_sums ORDER BY time, id_prefix";

/// Selects [`SPANS_PER_CHECK`] spans, and one more that marks their end.
const SPANS_FROM: &str = "SELECT time, id_prefix, events, total::text, private_events, private_total::text FROM {schema}.event_sums \
    WHERE (time, id_prefix) >= ($1, $2) ORDER BY time, id_prefix LIMIT 21";
const SPANS_PER_CHECK: usize = 20;

/// Selects those of the spans that start at (`$1`, `$2`) which have more than `$3` events, with the next span's start.
const TOO_LARGE: &str = "SELECT s.time, s.id_prefix, n.time, n.id_prefix \
    FROM unnest($1, $2) r (time, id_prefix) JOIN {schema}.event_sums s USING (time, id_prefix) \
    LEFT JOIN LATERAL (SELECT x.time, x.id_prefix FROM {schema}.event_sums x \
    WHERE (x.time, x.id_prefix) > (s.time, s.id_prefix) ORDER BY x.time, x.id_prefix LIMIT 1) n ON true \
    WHERE s.events > $3";

/// Selects the events in each of several ranges: the range's number from 1, the kind, and the start of the
/// JSON. A range includes its start and excludes its end.
///
/// The three branches select the events in the range's first second, in the seconds between, and in its last second.
/// The third branch also covers a range within one second. `id_order` is the inverted id prefix, so its comparisons
/// are reversed. `time + 0` is the expression of the index `events_by_time`, and makes the planner use that index.
const EVENTS_IN_RANGES: &str = "SELECT r.number, e.kind, e.json FROM unnest($1, $2, $3, $4) WITH ORDINALITY \
    r (time, id_order, end_time, end_order, number) CROSS JOIN LATERAL (\
    SELECT kind, substring(json FOR 200) AS json FROM {schema}.events WHERE time + 0 = r.time AND r.time < r.end_time \
    AND id_order <= r.id_order \
    UNION ALL SELECT kind, substring(json FOR 200) FROM {schema}.events WHERE time + 0 > r.time AND time + 0 < r.end_time \
    UNION ALL SELECT kind, substring(json FOR 200) FROM {schema}.events WHERE time + 0 = r.end_time AND id_order > r.end_order \
    AND (r.time < r.end_time OR id_order <= r.id_order)) e";

/// The part of the order by time and id that a span covers.
#[derive(Clone, Copy)]
struct SpanBounds {
    start: SpanStart,
    /// The start of the next span. The newest span has none.
    end: Option<SpanStart>,
}

impl SpanBounds {
    fn exclusive_end(self) -> SpanStart {
        self.end.unwrap_or(Item::END.into())
    }

    /// Divides the span's events into new spans, with their sums.
    fn cut(self, events: SpanEvents) -> Vec<(SpanStart, SpanSum)> {
        let is_newest = self.end.is_none();
        cut_span(self.start, events, is_newest)
    }
}

/// Builds the part of a statement that adds `changes` to the sums, and returns the changed spans.
///
/// ```text
/// UPDATE event_sums s SET each count and total += that of c
/// FROM (the changes, summed by the last span r that starts at or before each) c
/// WHERE s is that span
/// ```
///
/// Returns `None` without changes.
pub(crate) fn update(changes: &SumChanges, parameters: &mut Parameters<'_>) -> Option<String> {
    let changes: Vec<_> = changes.iter().collect();
    (!changes.is_empty()).then(|| {
        let changes = unnest_spans(&changes, parameters);
        format!(
            "UPDATE {{schema}}.event_sums s SET events = s.events + c.events, total = mod(s.total + c.total, {MODULUS}), \
             private_events = s.private_events + c.private_events, \
             private_total = mod(s.private_total + c.private_total, {MODULUS}) \
             FROM (SELECT r.time, r.id_prefix, sum(c.events)::bigint AS events, sum(c.total) AS total, \
             sum(c.private_events)::bigint AS private_events, sum(c.private_total) AS private_total \
             FROM {changes} AS c (time, id_prefix, events, total, private_events, private_total) CROSS JOIN LATERAL (\
             SELECT x.time, x.id_prefix FROM {{schema}}.event_sums x \
             WHERE (x.time, x.id_prefix) <= (c.time, c.id_prefix) \
             ORDER BY x.time DESC, x.id_prefix DESC LIMIT 1) r GROUP BY r.time, r.id_prefix) c \
             WHERE s.time = c.time AND s.id_prefix = c.id_prefix RETURNING s.time, s.id_prefix, s.events"
        )
    })
}

/// The beginning of the newest span, to which most new events belong.
pub(crate) async fn newest_span(transaction: &mut OpenTransaction) -> Result<Option<SpanStart>, Error> {
    let newest = "SELECT time, id_prefix FROM {schema}.event_sums ORDER BY time DESC, id_prefix DESC LIMIT 1";
    let rows = transaction.query(newest, &[]).await?;
    Ok(rows.first().map(|row| SpanStart {
        time: row.get(0),
        id_prefix: row.get(1),
    }))
}

/// Builds the two result columns that [`too_large`] reads. `part` is the name that the statement's `WITH` clause gives
/// to the SQL from [`update`].
pub(crate) fn select_too_large(part: &str) -> String {
    let column = |name| {
        format!("ARRAY (SELECT {name} FROM {part} WHERE events > {SPAN_MAX} ORDER BY time, id_prefix)")
    };
    format!("{}, {}", column("time"), column("id_prefix"))
}

/// The spans that a statement has made too large.
///
/// `rows` is the statement's result, which has the two columns of [`select_too_large`] only if sums have changed.
pub(crate) fn too_large(rows: &[Row]) -> Vec<SpanStart> {
    let Some(row) = rows.first().filter(|row| row.len() == 2) else {
        return Vec::new();
    };

    let times: Vec<i64> = row.get(0);
    let prefixes: Vec<i64> = row.get(1);
    let starts = times.into_iter().zip(prefixes);
    starts
        .map(|(time, id_prefix)| SpanStart { time, id_prefix })
        .collect()
}

/// Binds the spans as one array per column, and returns the `unnest` call that turns them into rows.
fn unnest_spans(spans: &[(SpanStart, SpanSum)], parameters: &mut Parameters<'_>) -> String {
    let mut bigints =
        |value: fn(&(SpanStart, SpanSum)) -> i64| parameters.bigints(spans.iter().map(value).collect());
    let time = bigints(|(start, _)| start.time);
    let id_prefix = bigints(|(start, _)| start.id_prefix);
    let events = bigints(|(_, sum)| sum.all.count.cast_signed());
    let private_events = bigints(|(_, sum)| sum.private.count.cast_signed());

    let mut totals = |value: fn(&SpanSum) -> &Sum| {
        parameters.texts(spans.iter().map(|(_, sum)| to_decimal(value(sum))).collect())
    };
    let total = totals(|sum| &sum.all);
    let private_total = totals(|sum| &sum.private);

    format!(
        "unnest({time}, {id_prefix}, {events}, {total}::numeric[], {private_events}, {private_total}::numeric[])"
    )
}

/// Splits those of `spans` that still have more than `SPAN_MAX` events.
pub(crate) async fn split_large(transaction: &mut OpenTransaction, spans: &[SpanStart]) -> Result<(), Error> {
    let times: Vec<i64> = spans.iter().map(|start| start.time).collect();
    let prefixes: Vec<i64> = spans.iter().map(|start| start.id_prefix).collect();
    let max_events = i64::try_from(SPAN_MAX).unwrap_or(i64::MAX);
    let parameters = [
        (&times as _, Type::INT8_ARRAY),
        (&prefixes as _, Type::INT8_ARRAY),
        (&max_events as _, Type::INT8),
    ];
    let found = transaction.query(TOO_LARGE, &parameters).await?;

    let start = |row: &Row, column| {
        let time: Option<i64> = row.get(column);
        time.map(|time| SpanStart {
            time,
            id_prefix: row.get(column + 1),
        })
    };

    let bounds = |row: &Row| {
        Some(SpanBounds {
            start: start(row, 0)?,
            end: start(row, 2),
        })
    };
    let large: Vec<_> = found.iter().filter_map(bounds).collect();
    if large.is_empty() {
        return Ok(());
    }

    let events = read_events(transaction, &large).await?;
    let pieces: Vec<_> = large
        .into_iter()
        .zip(events)
        .flat_map(|(bounds, events)| bounds.cut(events))
        .collect();
    put(transaction, &pieces).await
}

/// Merges adjacent spans that have lost so many events that they fit into one.
pub(crate) async fn merge_small(transaction: &mut OpenTransaction) -> Result<(), Error> {
    let (grown, gone) = sums::join(transaction.query(ALL_SPANS, &[]).await?.iter().map(read_span));

    let (times, prefixes): (Vec<i64>, Vec<i64>) =
        gone.iter().map(|start| (start.time, start.id_prefix)).unzip();
    let delete = "DELETE FROM {schema}.event_sums WHERE (time, id_prefix) IN (SELECT * FROM unnest($1, $2))";
    let parameters = [
        (&times as _, Type::INT8_ARRAY),
        (&prefixes as _, Type::INT8_ARRAY),
    ];
    transaction.query(delete, &parameters).await?;

    put(transaction, &grown).await
}

/// Inserts or replaces spans.
async fn put(transaction: &mut OpenTransaction, spans: &[(SpanStart, SpanSum)]) -> Result<(), Error> {
    let mut parameters = Parameters::default();
    let columns = unnest_spans(spans, &mut parameters);
    let sql = format!(
        "INSERT INTO {{schema}}.event_sums (time, id_prefix, events, total, private_events, private_total) \
         SELECT * FROM {columns} ON CONFLICT (time, id_prefix) DO UPDATE SET events = excluded.events, \
         total = excluded.total, private_events = excluded.private_events, private_total = excluded.private_total"
    );
    transaction.query(&sql, &parameters.list()).await.map(drop)
}

/// Compares a page of spans with their events, beginning at `start`. With `repair`, it rewrites the wrong
/// ones. Returns the problems, and the start of the next page.
pub(crate) async fn check(
    transaction: &mut OpenTransaction,
    start: SpanStart,
    repair: bool,
) -> Result<(Vec<String>, Option<SpanStart>), Error> {
    let bounds = [
        (&start.time as _, Type::INT8),
        (&start.id_prefix as _, Type::INT8),
    ];
    let found = transaction.query(SPANS_FROM, &bounds).await?;
    let mut spans: Vec<_> = found.iter().map(read_span).collect();
    let next = (spans.len() > SPANS_PER_CHECK).then(|| spans.remove(SPANS_PER_CHECK).0);

    // The first span must start at `FIRST`. If its row is missing, its events are compared with an empty sum.
    if start == FIRST && spans.first().is_none_or(|(first, _)| *first != FIRST) {
        spans.insert(0, (FIRST, SpanSum::default()));
    }

    let later_starts = spans.iter().skip(1).map(|(start, _)| Some(*start));
    let bounds: Vec<_> = spans
        .iter()
        .zip(later_starts.chain([next]))
        .map(|(&(start, _), end)| SpanBounds { start, end })
        .collect();
    let events_by_span = read_events(transaction, &bounds).await?;

    let mut problems = Vec::new();
    for (((_, stored_sum), bounds), mut events) in spans.iter().zip(bounds).zip(events_by_span) {
        if let Some(problem) = sums::problem(bounds.start, stored_sum, &mut events) {
            problems.push(problem);
            if repair {
                put(transaction, &bounds.cut(events)).await?;
            }
        }
    }
    Ok((problems, next))
}

fn read_span(row: &Row) -> (SpanStart, SpanSum) {
    let start = SpanStart {
        time: row.get(0),
        id_prefix: row.get(1),
    };
    let sum = SpanSum {
        all: parse_sum(row.get(2), row.get(3)),
        private: parse_sum(row.get(4), row.get(5)),
    };
    (start, sum)
}

/// The events of each range.
async fn read_events(
    transaction: &mut OpenTransaction,
    ranges: &[SpanBounds],
) -> Result<Vec<SpanEvents>, Error> {
    // These are `$1` to `$4`, in this order. An `id_order` is the bitwise complement of an id prefix.
    let column = |value: fn(&SpanBounds) -> i64| ranges.iter().map(value).collect();
    let mut parameters = Parameters::default();
    parameters.bigints(column(|range| range.start.time));
    parameters.bigints(column(|range| !range.start.id_prefix));
    parameters.bigints(column(|range| range.exclusive_end().time));
    parameters.bigints(column(|range| !range.exclusive_end().id_prefix));

    let mut spans = vec![SpanEvents::default(); ranges.len()];
    for row in transaction.query(EVENTS_IN_RANGES, &parameters.list()).await? {
        let range_number: i64 = row.get(0);
        let range = usize::try_from(range_number - 1).ok();
        let Some(span) = range.and_then(|range| spans.get_mut(range)) else {
            continue;
        };
        let item = read_item(&row, 2);
        span.all.push(item);
        let kind: i32 = row.get(1);
        if PRIVATE.map(i32::from).contains(&kind) {
            span.private.push(item);
        }
    }
    Ok(spans)
}

/// Reads an event's time and id from a column that has the start of its canonical JSON.
fn read_item(row: &Row, column: usize) -> Item {
    Item::of(&Canonical::new(row.get(column)))
}
