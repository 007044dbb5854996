//! `esker stream`: publishes, prints and deletes events, and shows and moves the offsets of consumers.
//!
//! A *stream* is a log of events, each with an increasing *offset*. A *consumer* is a named reader that saves the
//! offset of the last event that it has handled. To *trim* a stream is to delete its oldest events.

mod consumers;
mod delete;
mod seek;

use std::{
    io::{self, Write as _},
    time::Duration,
};

use esker_coord::{NewEvent, Store, Stream, StreamEvent, inspection::StreamInspection};
use esker_coord_runtime::{count_missed, engine};
use seek::{Seek, Skip};
use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    output::{self, printable},
    payloads::{self, Payloads},
    store::{self, Access, pause_before_retry},
    table,
    unknown_name::{self, UnknownName},
};

/// Arguments of `stream`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints one event per line: offset, time, key and payload, separated by tabs, or JSON with --json.

Examples:
  esker stream list
  esker stream publish orders '{\"item\":\"tea\"}' --key customer-7
  esker stream read orders --after 1000 --limit 10
  esker stream tail orders --consumer billing   from the consumer's offset,
                                                without advancing it
  esker stream trim orders 5000                 deletes up to offset 5000
  esker stream trim orders --consumed           deletes what all consumers
                                                have saved
  esker stream rewind orders billing            lets billing read all events
                                                again
  esker stream seek orders billing --end        lets it skip them")]
pub struct StreamArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the streams
    List(ListArgs),
    /// Publish events and print their offsets
    Publish(PublishArgs),
    /// Print events
    Read(ReadArgs),
    /// Print new events until Ctrl-C
    Tail(TailArgs),
    /// Delete the oldest events
    Trim(delete::TrimArgs),
    /// List the consumers of a stream with their saved offsets
    Offsets(StreamName),
    /// Move a consumer backward or forward
    ///
    /// A consumer that a worker runs follows each move. A running subscription picks up a move backward. After a
    /// move forward, restart it. If a consumer tracks its own offsets, stop it first.
    Seek(Seek),
    /// Let a consumer handle all events again
    ///
    /// This fails if the stream's first events were deleted.
    Rewind(ConsumerArgs),
    /// Move a consumer past the event at which it fails
    Skip(Skip),
    /// Keep workers from beginning another batch of a consumer
    Pause(ConsumerArgs),
    /// Let a paused consumer go on
    Resume(ConsumerArgs),
    /// Give a consumer to the workers of another version, as after a rollback
    ///
    /// A worker that starts with a higher version takes over again, so deploy the older code first.
    SetVersion(consumers::SetVersion),
    /// Delete a stream with its events and consumers
    ///
    /// The store remembers the stream's name and newest offset, so that no offset is used twice.
    Delete(StreamName),
    /// Delete a consumer's saved offset
    DeleteConsumer(ConsumerArgs),
}

#[derive(Debug, clap::Args)]
struct ConsumerArgs {
    /// The stream
    stream: String,
    /// The consumer
    consumer: String,
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// Start after the stream with this name
    #[arg(long, value_name = "STREAM")]
    after: Option<String>,
    /// Maximum number of streams [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
}

#[derive(Debug, clap::Args)]
struct StreamName {
    /// The stream
    stream: String,
}

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker stream publish [OPTIONS] <STREAM> <PAYLOAD|--lines>")]
struct PublishArgs {
    /// The stream
    stream: String,
    #[command(flatten)]
    payloads: Payloads,
    /// The key of the events
    #[arg(long)]
    key: Option<String>,
}

#[derive(Debug, clap::Args)]
struct ReadArgs {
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
struct TailArgs {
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

/// The longest time that `tail` waits for a *wake*, the notification of a new event. It then reads anyway, because a
/// wake may be lost.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command.
pub(crate) async fn run(context: Context, args: StreamArgs) -> anyhow::Result<Exit> {
    // The stream with the relay's settings must not lose events.
    match &args.command {
        Command::Trim(trim) => delete::protect_settings(&trim.stream, "trimmed")?,
        Command::Delete(delete) => delete::protect_settings(&delete.stream, "deleted")?,
        _ => {}
    }

    // `Announce` creates a missing store, and tells the user so.
    let access = match args.command {
        Command::Publish(_) => Access::Announce,
        Command::List(_) | Command::Read(_) | Command::Tail(_) | Command::Offsets(_) => Access::Read,
        Command::Trim(_)
        | Command::Seek(_)
        | Command::Rewind(_)
        | Command::Skip(_)
        | Command::Pause(_)
        | Command::Resume(_)
        | Command::SetVersion(_)
        | Command::Delete(_)
        | Command::DeleteConsumer(_) => Access::Change,
    };

    let is_endless = matches!(args.command, Command::Tail(_));
    // `trim` and `delete` work in *slices*, a series of short transactions, and handle Ctrl-C themselves.
    let work = async |store: &Store| match args.command {
        Command::Trim(args) => delete::trim(store, &args, &context).await,
        Command::Delete(args) => delete::stream(store, &args.stream, &context).await,
        command => context.interruptible(execute(store, command, context.json)).await,
    };

    if is_endless {
        store::run_when_available(&context, access, work).await
    } else {
        store::run(&context, access, work).await
    }
}

/// Runs a command that an interrupt may drop at any point.
async fn execute(store: &Store, command: Command, json: bool) -> anyhow::Result<Exit> {
    match command {
        Command::List(args) => {
            let after = args.after.unwrap_or_default();
            let limit = args.limit.map_or(i64::MAX, i64::from);
            list(&store.inspect_streams(&after, limit).await?, json)?;
        }
        Command::Publish(args) => publish(store, args).await?,
        Command::Read(args) => print_range(store, &args, json).await?,
        Command::Tail(args) => tokio::select! {
            ended = tail(store, args, json) => ended?,
            () = output::closed() => {}
        },
        Command::Trim(_) | Command::Delete(_) => unreachable!("work in slices handles interrupts itself"),
        Command::Offsets(args) => consumers::list(store, &args.stream, json).await?,
        Command::Seek(args) => seek::run(store, args, json).await?,
        Command::Rewind(args) => seek::rewind(store, &args, json).await?,
        Command::Skip(args) => seek::skip(store, &args, json).await?,
        Command::Pause(args) => consumers::pause(store, &args, true, json).await?,
        Command::Resume(args) => consumers::pause(store, &args, false, json).await?,
        Command::SetVersion(args) => consumers::set_version(store, &args, json).await?,
        Command::DeleteConsumer(args) => delete::consumer(store, &args, json).await?,
    }
    Ok(Exit::Done)
}

async fn publish(store: &Store, args: PublishArgs) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    let mut batches = args.payloads.read();
    while let Some(batch) = batches.recv().await {
        let events = batch?.into_iter().map(|payload| match &args.key {
            Some(key) => NewEvent::with_key(key, payload),
            None => Ok(NewEvent::new(payload)),
        });
        for offset in stream
            .publish_batch(events.collect::<Result<Vec<_>, _>>()?)
            .await?
        {
            output::line(offset)?;
        }
    }
    Ok(())
}

/// Runs `read`.
async fn print_range(store: &Store, args: &ReadArgs, json: bool) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    let mut after = match &args.consumer {
        Some(consumer) => saved_offset(store, &stream, consumer).await?,
        None => args.after,
    };

    let mut left = args.limit;
    let mut has_events = false;
    while left > 0 {
        let events = read(&stream, after, left.min(PAGE)).await?;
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
async fn tail(store: &Store, args: TailArgs, json: bool) -> anyhow::Result<()> {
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
        let events = match read(&stream, after, PAGE).await {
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
async fn read(stream: &Stream, after: i64, limit: i64) -> esker_coord::Result<Vec<StreamEvent>> {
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

/// The state of a stream. The error is [`UnknownName`] if nothing was ever published to it, or if it was deleted.
async fn find(store: &Store, name: &str) -> anyhow::Result<StreamInspection> {
    // The engine lists streams from this name on, inclusive, whereas `Store::inspect_streams` starts after it.
    let mut streams = engine(store).inspect_streams(name.to_owned(), 1).await?;
    if streams.first().is_none_or(|stream| stream.name != name) {
        // Only the error needs the other names.
        streams = store.inspect_streams("", i64::MAX).await?;
    }

    Ok(unknown_name::find("stream", name, streams, |stream| {
        &stream.name
    })?)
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

fn list(streams: &[StreamInspection], json: bool) -> anyhow::Result<()> {
    if json {
        output::line(format_args!("{:#}", serde_json::to_value(streams)?))?;
        return Ok(());
    }

    let mut rows = table::new(["stream", "first", "last", "consumers", "largest lag"]);
    for stream in streams {
        let lag = stream.consumers.iter().map(|consumer| consumer.lag).max();
        rows.add_row([
            printable(&stream.name),
            stream.first.map_or_else(String::new, |first| first.to_string()),
            stream.last.to_string(),
            stream.consumers.len().to_string(),
            lag.map_or_else(String::new, |lag| lag.to_string()),
        ]);
    }
    output::line(rows.trim_fmt())?;
    Ok(())
}
