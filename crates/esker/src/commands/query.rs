//! `esker query`: the events that match filters, as a REQ would return them.

use std::path::Path;

use crate::{
    administration::{self, events},
    context::Context,
    event_lines::{self, Limits},
    exit::Exit,
    store::{self, Access, Purpose},
};

/// Arguments of `query`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints one event per line as canonical JSON, newest first. That includes the events that strangers may not read, and the lines do not \
say who may read them, so an import can make them public. To move events to another store, use `esker export`.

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

pub(crate) async fn run(context: Context, args: QueryArgs) -> anyhow::Result<Exit> {
    let filters = context.filters(&args.filters)?;
    let store = store::open(&context.config, Purpose::Events, Access::Read).await?;
    let readership = administration::readership(&context.config, store.events()).await;
    let mut limited = 0;
    let standard_output = Path::new("-");
    let (_, exit) = event_lines::write(
        &context,
        store.events().as_ref(),
        filters,
        standard_output,
        Limits::Counted(&readership, &mut limited),
        |_| (),
    )
    .await?;
    store.close().await;
    if limited > 0 {
        eprintln!(
            "note: this output has {} that strangers may not read, and an import could make them public; \
             to move events together with their limits, use `esker export`",
            events(limited)
        );
    }
    Ok(exit)
}
