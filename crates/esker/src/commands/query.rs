//! `esker query`: the events that match filters, as a REQ would return them.

use std::path::Path;

use crate::{
    context::Context,
    event_lines,
    exit::Exit,
    store::{self, Access, Purpose},
};

/// Arguments of `query`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints one event per line as canonical JSON, newest first.

Examples:
  esker query '{\"kinds\":[1],\"limit\":10}'
  esker query '{\"authors\":[\"<64 hex digits>\"],\"since\":1700000000}'
  esker query '{\"kinds\":[1]}' '{\"#t\":[\"nostr\"]}'    events that match either
  esker query '{\"kinds\":[0]}' | jq -r .content")]
pub(crate) struct QueryArgs {
    /// Filters as in a REQ; an event must match one of them
    #[arg(value_name = "FILTER", required = true)]
    filters: Vec<String>,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: QueryArgs) -> anyhow::Result<Exit> {
    let filters = context.filters(&args.filters)?;
    let store = store::open(&context.config, Purpose::Events, Access::Read).await?;
    // The path `-` is standard output. Neither the progress nor the number of events is shown.
    let (_, exit) = event_lines::write(
        &context,
        store.events().as_ref(),
        filters,
        Path::new("-"),
        None,
        |_| (),
    )
    .await?;
    store.close().await;
    Ok(exit)
}
