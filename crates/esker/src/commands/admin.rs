//! `esker admin`: prints a link that signs an operator in to the relay's console.
//!
//! Without `--for`, the link signs in as [`Operator::Local`], which stands for the command line.

use anyhow::{Context as _, ensure};
use esker_events_api::Clock;
pub(crate) use esker_jobs::commands::dashboard::reachable;
use esker_nostr::PublicKey;
use esker_relay::internal::{Operator, Url, leader_address, sign_in_path_of};
use serde_json::json;

use crate::{
    administration,
    context::Context,
    exit::Exit,
    filters, output,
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
  esker admin --for npub1…      with only that operator's rights
  esker admin --url https://relay.example.com")]
pub(crate) struct Admin {
    /// The base URL of the relay's pages. Without it and `relay.url`, the link has the address of the leader
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Sign in as the operator with this key
    #[arg(long = "for", value_name = "KEY", value_parser = filters::public_key)]
    key: Option<PublicKey>,
}

pub(crate) async fn run(context: Context, Admin { url, key }: Admin) -> anyhow::Result<Exit> {
    let config = &context.config;
    let base_url = url.or_else(|| config.relay.url.clone()).map(|url| {
        let invalid =
            format!("`{url}` is not a valid URL; pass one such as `https://relay.example.com` with --url");
        Url::parse(&url).context(invalid)
    });
    let base_url = base_url.transpose()?;

    if let Some(key) = key {
        let (store, relay) = administration::open_for(config, Access::Read).await?;
        store.close().await;
        ensure!(
            relay.may_sign_in(key),
            "this key is no operator; give it a role with `esker role grant`"
        );
    }

    let store = store::open(config, Purpose::Coordination, Access::Change).await?;
    let coordination = store.coordination()?;
    let reading = async {
        let operator = key.map_or(Operator::Local, Operator::Key);
        let path = sign_in_path_of(coordination, Clock::system(), operator).await?;
        anyhow::Ok((path, leader_address(coordination).await?))
    };
    let Some((path, running_leader)) = context.unless_interrupted(reading).await? else {
        return Ok(Exit::Interrupted);
    };
    store.close().await;

    // The console is at the root, even if clients connect at another path.
    let pages = match (base_url, running_leader.or_else(|| config.listen.parse().ok())) {
        (Some(url), _) => url.pages().to_string(),
        (None, Some(listen)) => format!("http://{}", reachable(listen)),
        (None, None) => format!("http://{}", config.listen),
    };
    if running_leader.is_none() {
        eprintln!("warning: no relay is running on this store; the link works for ten minutes, once one is");
    }

    let address = format!("{pages}{path}");
    output::result(context.json, json!({ "address": address }), address)?;
    Ok(Exit::Done)
}
