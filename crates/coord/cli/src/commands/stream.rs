//! `esker stream`: publishes, prints and deletes events, and shows and moves the offsets of consumers.

mod consumers;
mod delete;
mod read;
mod seek;

use esker_coord::{NewEvent, Store, inspection::StreamInspection};
use esker_coord_runtime::engine;
use read::{ReadArgs, TailArgs};
use seek::{Seek, Skip};

use crate::{
    context::Context,
    exit::Exit,
    output::{self, printable},
    payloads::Payloads,
    store::{self, Access},
    table, unknown_name,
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

/// Runs the command.
pub(crate) async fn run(context: Context, args: StreamArgs) -> anyhow::Result<Exit> {
    // The stream with the relay's settings must not lose events.
    match &args.command {
        Command::Trim(trim) => delete::protect_settings(&trim.stream, "trimmed")?,
        Command::Delete(delete) => delete::protect_settings(&delete.stream, "deleted")?,
        _ => {}
    }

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
    // `trim` and `delete` work in slices, and handle Ctrl-C themselves.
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
        Command::Read(args) => read::print_range(store, &args, json).await?,
        Command::Tail(args) => tokio::select! {
            ended = read::tail(store, args, json) => ended?,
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

/// Returns the state of a stream. Fails with `UnknownName` if nothing was ever published to it, or if it was deleted.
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
