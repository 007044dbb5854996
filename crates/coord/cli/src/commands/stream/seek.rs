//! `esker stream seek`, `rewind` and `skip`: move a consumer, and tell what it reads again or skips.

use esker_coord::{Store, Stream, inspection::StreamInspection};
use esker_support::time::parse_time;
use serde_json::json;

use crate::{
    output::{self, printable},
    table, unknown_name,
};

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker stream seek <STREAM> <CONSUMER> <--after|--start|--end|--time>")]
pub(super) struct Seek {
    /// The stream
    stream: String,
    /// The consumer
    consumer: String,
    #[command(flatten)]
    to: SeekTarget,
    /// Allow a consumer without a saved offset
    #[arg(long)]
    new: bool,
    /// Move the consumer before deleted events; a worker's consumer then stops at the gap
    #[arg(long)]
    force: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct SeekTarget {
    /// Resume after this offset
    #[arg(long, value_name = "OFFSET")]
    after: Option<i64>,
    /// Resume at the first event
    #[arg(long)]
    start: bool,
    /// Skip all existing events
    #[arg(long)]
    end: bool,
    /// Resume at the first event at or after this time: Unix seconds, or a date such as 2027-03-01 (UTC by default)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time: Option<i64>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Skip {
    /// The stream
    stream: String,
    /// The consumer
    consumer: String,
    /// The offset of the event, which must be the consumer's next one; for deleted events, that of the last
    offset: i64,
}

/// Runs `rewind`, which moves a consumer to the start. It fails if events were trimmed.
pub(super) async fn rewind(store: &Store, args: &super::ConsumerArgs, json: bool) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    super::consumers::ensure_exists(store, args).await?;

    let from = stream.rewind(&args.consumer).await?;
    let text = format!(
        "moved {} from offset {from} to the start",
        printable(&args.consumer)
    );
    Ok(output::result(json, json!({ "from": from }), text)?)
}

/// Runs `skip`, which moves a consumer past its next event.
pub(super) async fn skip(store: &Store, args: &Skip, json: bool) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    if !stream.skip(&args.consumer, args.offset).await? {
        let consumers = super::find(store, &args.stream).await?.consumers;
        unknown_name::find("consumer", &args.consumer, consumers, |one| &one.name)?;
        match stream.read_from_consumer(&args.consumer, 1).await?.first() {
            Some(next) if next.offset - 1 > stream.get_offset(&args.consumer).await? => anyhow::bail!(
                "nothing was skipped: the consumer is behind deleted events; to pass them, skip {}",
                next.offset - 1
            ),
            Some(next) => anyhow::bail!(
                "nothing was skipped: the consumer's next event is {}",
                next.offset
            ),
            None => anyhow::bail!("nothing was skipped: the consumer has saved all events"),
        }
    }

    let text = format!("{} skips the event {}", printable(&args.consumer), args.offset);
    Ok(output::result(json, json!({ "skipped": args.offset }), text)?)
}

/// Runs `seek`.
pub(super) async fn run(store: &Store, args: Seek, json: bool) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    let mut found = super::find(store, &args.stream).await?;
    let consumers = std::mem::take(&mut found.consumers);
    let saved = consumers
        .iter()
        .find(|one| one.name == args.consumer)
        .map(|one| one.offset);
    if !args.new
        && let Err(unknown) = unknown_name::find("consumer", &args.consumer, consumers, |one| &one.name)
    {
        anyhow::bail!("{unknown}\nif this consumer has not saved an offset yet, add --new");
    }

    let to = args.to.offset(&stream, &found).await?;
    // `start` is the offset just before the oldest event.
    let start = found.first.map_or(found.last, |first| first - 1);
    anyhow::ensure!(
        args.force || to >= saved.map_or(start, |saved| saved.min(start)),
        "the consumer was not moved: the stream has no events up to offset {start}; `--after {start}` replays the rest"
    );
    let from = stream.seek(&args.consumer, to).await?;

    let again = events_between(&found, to, from);
    let skipped = events_between(&found, from, to);
    let effect = match (again, skipped) {
        (0, 0) => "no events are replayed or skipped".to_owned(),
        (0, skipped) => format!("events skipped: {}", table::number(skipped)),
        (again, _) => format!("events to replay: {}", table::number(again)),
    };

    let consumer = printable(&args.consumer);
    let text = format!("moved {consumer} from offset {from} to {to}; {effect}");
    let figures = json!({ "from": from, "to": to, "read_again": again, "skipped": skipped });
    output::result(json, figures, text)?;
    Ok(())
}

impl SeekTarget {
    /// The offset after which the consumer continues.
    async fn offset(&self, stream: &Stream, found: &StreamInspection) -> anyhow::Result<i64> {
        Ok(match *self {
            Self {
                after: Some(offset), ..
            } => offset.max(0),
            Self { time: Some(time), .. } => last_before(stream, time, found.last).await?,
            Self { end: true, .. } => found.last,
            // `--start`.
            Self { .. } => 0,
        })
    }
}

/// Finds the offset of the last event before a time, by binary search. Events are in the order of their times, except
/// where a clock was set back. The result is then one of several possible offsets.
async fn last_before(stream: &Stream, time: i64, newest: i64) -> anyhow::Result<i64> {
    // The result is always within `before..=since`.
    let mut before = 0;
    let mut since = newest;
    while before < since {
        let middle = before + (since - before) / 2;
        match stream.read_since(middle, 1).await?.first() {
            Some(event) if event.created_at < time => before = event.offset,
            _ => since = middle,
        }
    }
    Ok(before)
}

/// The number of events after one offset and up to another. The only missing events are the oldest, which were trimmed.
fn events_between(stream: &StreamInspection, after: i64, to: i64) -> u64 {
    let oldest = stream.first.unwrap_or(stream.last + 1);
    u64::try_from(to - after.max(oldest - 1)).unwrap_or(0)
}
