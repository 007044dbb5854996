//! `esker stream read` and `tail`, which print events page by page.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use esker_coord::{Store, Stream, StreamEvent};
use esker_coord_runtime::count_missed;
use serde_json::json;

use super::find;
use crate::{
    output::printable,
    payloads,
    store::pause_before_retry,
    table,
    unknown_name::{self, UnknownName},
};

#[derive(Debug, clap::Args)]
pub(super) struct ReadArgs {
    /// The stream
    stream: String,
    /// Start after this offset
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    after: i64,
    /// Start after this consumer's saved offset
    #[arg(long, value_name = "NAME", conflicts_with = "after")]
    consumer: Option<String>,
    /// Maximum number of events
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: i64,
}

#[derive(Debug, clap::Args)]
pub(super) struct TailArgs {
    /// The stream
    stream: String,
    /// Start after this offset [default: the latest]
    #[arg(long, value_name = "OFFSET")]
    after: Option<i64>,
    /// Start after this consumer's saved offset
    #[arg(long, value_name = "NAME", conflicts_with = "after")]
    consumer: Option<String>,
}

/// The number of events in one read.
const PAGE: i64 = 256;

/// The longest time that `tail` waits for a wake. It then reads anyway, because a wake may be lost.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `read`.
pub(super) async fn print_range(store: &Store, args: &ReadArgs, json: bool) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    let mut after = match &args.consumer {
        Some(consumer) => saved_offset(store, &stream, consumer).await?,
        None => args.after,
    };

    let mut left = args.limit;
    let mut has_events = false;
    while left > 0 {
        let events = read_page(&stream, after, left.min(PAGE)).await?;
        let Some(last) = events.last() else { break };
        has_events = true;
        after = last.offset;
        left -= i64::try_from(events.len())?;
        if !print(&events, json)? {
            break;
        }
    }

    // A mistyped name must not look like an empty stream.
    if !has_events {
        find(store, &args.stream).await?;
    }
    Ok(())
}

/// Prints events as they are published, until the output is closed. It waits out failures of the database.
pub(super) async fn tail(store: &Store, args: TailArgs, json: bool) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    // Listens before the first read, so that no event is missed in between.
    let mut wakes = stream.listen().await?;

    let last = match find(store, &args.stream).await {
        Ok(found) => found.last,
        Err(unknown) if unknown.is::<UnknownName>() => {
            eprintln!("{unknown}\nwaiting for its first event");
            0
        }
        Err(error) => return Err(error),
    };
    let mut after = match (args.after, &args.consumer) {
        (Some(offset), _) => offset,
        (None, Some(consumer)) => saved_offset(store, &stream, consumer).await?,
        (None, None) => last,
    };

    loop {
        let events = match read_page(&stream, after, PAGE).await {
            Ok(events) => events,
            Err(error) => {
                pause_before_retry(store, error).await?;
                continue;
            }
        };
        match events.last() {
            Some(last) => {
                after = last.offset;
                if !print(&events, json)? {
                    return Ok(());
                }
            }
            None => {
                wakes.recv_timeout(WAKE_TIMEOUT).await?;
            }
        }
    }
}

/// Reads a page, and warns of the events that were trimmed before it (CS-10).
async fn read_page(stream: &Stream, after: i64, limit: i64) -> esker_coord::Result<Vec<StreamEvent>> {
    let events = stream.read_since(after, limit).await?;

    // This logs the warning.
    count_missed(stream, None, after, &events).await?;
    Ok(events)
}

/// The saved offset of a consumer. A consumer without one begins with the first event; its name may be mistyped, so the
/// user is told.
async fn saved_offset(store: &Store, stream: &Stream, consumer: &str) -> anyhow::Result<i64> {
    let offset = stream.get_offset(consumer).await?;
    if offset == 0
        && let Ok(found) = find(store, stream.name()).await
        && let Err(unknown) = unknown_name::find("consumer", consumer, found.consumers, |one| &one.name)
    {
        eprintln!("{unknown}\nstarting at the first event");
    }
    Ok(offset)
}

/// Prints events. Returns `false` when the reader of the output has closed it.
fn print(events: &[StreamEvent], json: bool) -> io::Result<bool> {
    let mut text = String::new();
    for event in events {
        let line = if json {
            let fields = json!({
                "offset": event.offset,
                "created_at": event.created_at,
                "key": event.key,
                "payload": payloads::json(&event.payload),
            });
            fields.to_string()
        } else {
            format!(
                "{}\t{}\t{}\t{}",
                event.offset,
                table::time(event.created_at),
                printable(event.key.as_deref().unwrap_or("")),
                payloads::text(&event.payload),
            )
        };
        text.push_str(&line);
        text.push('\n');
    }

    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}
