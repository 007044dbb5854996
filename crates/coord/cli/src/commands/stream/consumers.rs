//! `esker stream offsets`, `pause`, `resume` and `set-version`.

use esker_coord::{Store, VersionStart};
use esker_coord_runtime::{ConsumerQuery, FIRST_CONSUMER_VERSION, Name, engine};
use serde_json::json;

use super::{ConsumerArgs, find};
use crate::{
    output::{self, printable},
    table, unknown_name,
};

#[derive(Debug, clap::Args)]
pub(super) struct SetVersion {
    #[command(flatten)]
    of: ConsumerArgs,
    /// The version of the workers that are to run the consumer
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    version: i64,
    /// Go on at the saved offset, instead of handling all events again
    #[arg(long)]
    keep_offset: bool,
}

/// Fails with a suggestion if there is no such consumer.
pub(super) async fn ensure_exists(store: &Store, args: &ConsumerArgs) -> anyhow::Result<()> {
    let consumers = find(store, &args.stream).await?.consumers;
    unknown_name::find("consumer", &args.consumer, consumers, |one| &one.name)?;
    Ok(())
}

pub(super) async fn list(store: &Store, stream: &str, json: bool) -> anyhow::Result<()> {
    let query = ConsumerQuery::OfStream {
        stream: Name::new(stream)?,
        after: String::new(),
    };
    let consumers = engine(store).consumer_statuses(query, u32::MAX).await?;
    if consumers.is_empty() {
        find(store, stream).await?;
    }

    if json {
        let objects = consumers.iter().map(|one| {
            json!({ "name": one.name, "offset": one.offset, "lag": one.unread + one.missed, "version": one.version, "paused": one.is_paused })
        });
        return Ok(output::line(format_args!(
            "{:#}",
            objects.collect::<serde_json::Value>()
        ))?);
    }

    let mut rows = table::new(["consumer", "offset", "lag", ""]);
    for one in &consumers {
        let version = (one.version != FIRST_CONSUMER_VERSION).then(|| format!("version {}", one.version));
        let notes: Vec<_> = version
            .into_iter()
            .chain(one.is_paused.then(|| "paused".into()))
            .collect();
        let lag = one.unread + one.missed;
        rows.add_row([
            printable(&one.name),
            one.offset.to_string(),
            lag.to_string(),
            notes.join(", "),
        ]);
    }
    Ok(output::line(rows.trim_fmt())?)
}

pub(super) async fn pause(
    store: &Store,
    args: &ConsumerArgs,
    is_paused: bool,
    json: bool,
) -> anyhow::Result<()> {
    let stream = store.stream(&args.stream)?;
    let (exists, done) = if is_paused {
        (stream.pause_consumer(&args.consumer).await?, "paused")
    } else {
        (stream.resume_consumer(&args.consumer).await?, "resumed")
    };
    if !exists {
        ensure_exists(store, args).await?;
        anyhow::bail!("the consumer was added just now; run the command again");
    }

    let text = format!("{done} {}", printable(&args.consumer));
    Ok(output::result(json, json!({ "paused": is_paused }), text)?)
}

pub(super) async fn set_version(store: &Store, args: &SetVersion, json: bool) -> anyhow::Result<()> {
    let SetVersion { of, version, .. } = args;
    ensure_exists(store, of).await?;
    let (start, effect) = if args.keep_offset {
        (VersionStart::Saved, "goes on at its offset")
    } else {
        (VersionStart::Rewound, "handles all events again")
    };

    let stream = store.stream(&of.stream)?;
    let consumer = printable(&of.consumer);
    let from = match stream.set_consumer_version(&of.consumer, *version, start).await {
        Ok(Some(from)) => from,
        Ok(None) => anyhow::bail!("the consumer was deleted just now"),
        Err(esker_coord::Error::RewindRefused { .. }) => anyhow::bail!(
            "nothing was changed: the stream's first events were deleted; to go on without a rebuild, add --keep-offset"
        ),
        Err(error) => return Err(error.into()),
    };
    let text = if from == *version {
        format!("{consumer} has version {version} already")
    } else {
        format!("changed {consumer} from version {from} to {version}; it {effect}")
    };
    Ok(output::result(
        json,
        json!({ "from": from, "to": version }),
        text,
    )?)
}
