//! `esker count`: the number of events that match filters.

use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    output,
    store::{self, Access, Purpose},
};

/// Arguments of `count`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  esker count                        all events
  esker count '{\"kinds\":[7]}'
  esker count --json '{\"#t\":[\"nostr\"]}' '{\"#t\":[\"bitcoin\"]}'")]
pub(crate) struct Count {
    /// Filters as in a REQ; an event that matches several counts once
    #[arg(value_name = "FILTER", default_value = "{}")]
    filters: Vec<String>,
}

pub(crate) async fn run(context: Context, args: Count) -> anyhow::Result<Exit> {
    let filters = context.filters(&args.filters)?;
    let store = store::open(&context.config, Purpose::Events, Access::Read).await?;
    let count = context
        .unless_interrupted(store.events().count(filters.into()))
        .await?;
    let Some(count) = count else {
        return Ok(Exit::Interrupted);
    };

    store.close().await;
    output::result(context.json, json!({ "count": count }), count)?;
    Ok(Exit::Done)
}
