//! `esker stream trim`, `delete` and `delete-consumer`.
//!
//! Events are deleted in slices, so an interrupt may leave a part of them.

use esker_coord::{Store, inspection::StreamInspection};
use esker_coord_runtime::{Trim, prepare_trim};
use serde_json::json;

use super::{ConsumerArgs, find};
use crate::{
    bulk,
    context::Context,
    exit::{Exit, Usage},
    output::{self, printable},
    unknown_name,
};

/// The stream in which a relay on the same store keeps its settings.
const SETTINGS_STREAM: &str = "relay.settings";

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker stream trim [OPTIONS] <STREAM> <OFFSET|--consumed>")]
pub(super) struct TrimArgs {
    /// The stream
    pub(super) stream: String,
    /// The last offset to delete
    #[arg(required_unless_present = "consumed")]
    offset: Option<i64>,
    /// Delete the events that all consumers have saved; without consumers, none
    #[arg(long, conflicts_with = "offset")]
    consumed: bool,
    /// Also delete events that a consumer has not handled; a worker's consumer then stops at the gap
    #[arg(long, conflicts_with = "consumed")]
    force: bool,
}

/// Refuses to remove the events of the relay's settings. `verb` is as in "cannot be trimmed".
pub(super) fn protect_settings(stream: &str, verb: &str) -> Result<(), Usage> {
    if stream != SETTINGS_STREAM {
        return Ok(());
    }
    Err(Usage(format!(
        "`{SETTINGS_STREAM}` cannot be {verb}, because the relay would forget its bans, roles and other settings; \
         `esker undo` takes back one change"
    )))
}

/// Deletes a stream's oldest events, and warns of the consumers that had not read them.
pub(super) async fn trim(store: &Store, args: &TrimArgs, context: &Context) -> anyhow::Result<Exit> {
    if let Some(offset) = args.offset.filter(|_| !args.force)
        && let Some(found) = context.interrupt.race(find(store, &args.stream)).await
    {
        refuse_unhandled(&found?, offset)?;
    }
    let trim = args.offset.map_or(Trim::Consumed, Trim::UpTo);
    let outcome = bulk::run(
        context,
        "deleted",
        prepare_trim(&store.stream(&args.stream)?, trim),
    )
    .await?;
    let deleted = outcome.changed;

    let stream = match find(store, &args.stream).await {
        Ok(stream) => stream,
        // A stream that was deleted and used again disappears from the list when its last event is trimmed.
        Err(unknown) if deleted > 0 && unknown.is::<unknown_name::UnknownName>() => {
            StreamInspection::default()
        }
        Err(error) => return Err(error),
    };
    if args.consumed && stream.consumers.is_empty() {
        eprintln!("note: the stream has no consumers, so none of its events counts as consumed");
    }
    for consumer in &stream.consumers {
        let missed = stream.missed(consumer);
        if deleted > 0 && missed > 0 {
            let name = printable(&consumer.name);
            eprintln!("warning: the consumer `{name}` had not read all deleted events; it misses {missed}");
        }
    }

    output::result(
        context.json,
        json!({ "deleted": deleted }),
        format!("deleted {deleted}"),
    )?;
    Ok(outcome.exit)
}

/// Fails if a trim up to this offset would delete an event that a consumer has not saved.
fn refuse_unhandled(stream: &StreamInspection, offset: i64) -> anyhow::Result<()> {
    let deletes_any = stream.first.is_some_and(|first| first <= offset);
    let behind = stream
        .consumers
        .iter()
        .find(|consumer| consumer.offset < offset.min(stream.last));
    if let Some(consumer) = behind.filter(|_| deletes_any) {
        anyhow::bail!(
            "nothing was deleted: the consumer `{}` has handled only the events up to offset {}; \
             use --consumed, or --force to delete the others too",
            printable(&consumer.name),
            consumer.offset
        );
    }
    Ok(())
}

/// Deletes a stream with its events and consumers.
pub(super) async fn stream(store: &Store, name: &str, context: &Context) -> anyhow::Result<Exit> {
    let stream = store.stream(name)?;

    // Fail if the stream is unknown. After an interrupt, `bulk::run` stops at once and reports it.
    if let Some(found) = context.interrupt.race(find(store, name)).await {
        found?;
    }

    let outcome = bulk::run(context, "deleted", prepare_trim(&stream, Trim::WholeStream)).await?;
    let text = match outcome.exit {
        Exit::Done => format!(
            "deleted the stream {}; events: {}",
            printable(name),
            outcome.changed
        ),
        _ => format!("deleted {}", outcome.changed),
    };
    output::result(context.json, json!({ "deleted": outcome.changed }), text)?;
    Ok(outcome.exit)
}

/// Deletes a consumer's saved offset.
pub(super) async fn consumer(store: &Store, args: &ConsumerArgs, json: bool) -> anyhow::Result<()> {
    if !store
        .stream(&args.stream)?
        .delete_consumer(&args.consumer)
        .await?
    {
        // Nothing was deleted. The lookup fails with a suggestion, unless the consumer was added in between.
        super::consumers::ensure_exists(store, args).await?;
        anyhow::bail!("the consumer was added just now; run the command again to delete it");
    }

    let text = format!("deleted the consumer {}", printable(&args.consumer));
    Ok(output::result(json, json!({ "deleted": true }), text)?)
}
