//! `esker admin`: an address that signs an operator in to the pages of a relay.

use anyhow::bail;
use esker_events_api::Clock;
use esker_relay::internal::sign_in_path;
use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    output,
    store::{self, Access, Purpose},
};

/// Arguments of `admin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Anyone who can read the store can sign in this way. Operators with a Nostr key in their browser do not need \
a link: they open /admin and sign in with a key from relay.pubkey or relay.operators.

Examples:
  esker admin
  xdg-open \"$(esker admin)\"
  esker admin --url https://relay.example.com")]
pub(crate) struct Admin {
    /// The base URL of the relay's pages, if it differs from the configured one
    #[arg(long, value_name = "URL")]
    url: Option<String>,
}

/// Runs the command.
pub(crate) async fn run(context: Context, Admin { url }: Admin) -> anyhow::Result<Exit> {
    let config = &context.config;
    let store = store::open(config, Purpose::Coordination, Access::Change).await?;
    let coordination = store.coordination()?;
    let signing = async { anyhow::Ok(sign_in_path(coordination, Clock::system()).await) };
    let Some(path) = context.unless_interrupted(signing).await? else {
        return Ok(Exit::Interrupted);
    };
    store.close().await;
    let relay = match (url, config.some_text("relay.url")) {
        (Some(url), _) => url,
        (None, Some(url)) => url.replacen("ws", "http", 1),
        (None, None) => format!("http://{}", config.text("listen")),
    };
    let Some((scheme, rest)) = relay.split_once("://") else {
        bail!("`{relay}` is not a valid URL; pass one such as `https://relay.example.com` with --url");
    };
    // The pages are at the root, also if clients connect at another path.
    let host = rest.split('/').next().unwrap_or_default();
    let address = format!("{scheme}://{host}{path}");
    if context.json {
        output::line(json!({ "address": address }))?;
    } else {
        output::line(address)?;
    }
    Ok(Exit::Done)
}
