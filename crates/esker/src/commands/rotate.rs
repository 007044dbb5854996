//! `esker rotate`: replaces a secret that somebody else may have (RELAY-108).
//!
//! The store has two secrets. One authenticates the sessions and sign-in links of the web console. The other is the
//! relay's own Nostr key, with which it signs its lists of members and rooms.

use esker_nostr::nip19::npub;
use esker_relay::internal::{rotate_key, rotate_sessions};
use serde_json::json;

use crate::{
    administration,
    context::Context,
    exit::Exit,
    output,
    store::{self, Access, Purpose},
};

/// Arguments of `rotate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Whoever has a copy of the store has both secrets, so replace both after a backup has leaked.

Examples:
  esker rotate sessions
  esker rotate key")]
pub(crate) struct Rotate {
    /// The secret to replace
    secret: Secret,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Secret {
    /// Ends all sessions and sign-in links of the console, at once and on every node
    Sessions,
    /// Gives the relay a new key, signs its lists again, and bans the old key; stop the relay first
    Key,
}

/// Ignores Ctrl-C, because it takes only moments.
pub(crate) async fn run(context: Context, Rotate { secret }: Rotate) -> anyhow::Result<Exit> {
    let config = &context.config;
    let (text, figures) = match secret {
        Secret::Sessions => {
            let store = store::open(config, Purpose::Coordination, Access::Change).await?;
            let is_rotated = rotate_sessions(store.coordination()?).await;
            store.close().await;

            let is_rotated = is_rotated?;
            let text = if is_rotated {
                "all sessions and sign-in links have ended; `esker admin` prints a new link"
            } else {
                "nobody has ever signed in, so there is no secret to replace"
            };
            (text.to_owned(), json!({ "rotated": is_rotated }))
        }
        Secret::Key => {
            let store = store::open_settings(config, Access::Change).await?;
            let keys = rotate_key(&administration::relay(config, &store)?).await;
            store.close().await;

            let [former, key] = keys?;
            let text = format!(
                "the relay's key is now {}\nthe former key, {}, is banned; tell the relays that allow it for your mirrors",
                npub(key),
                npub(former)
            );
            (
                text,
                json!({ "key": key.to_string(), "former": former.to_string() }),
            )
        }
    };

    output::result(context.json, figures, text)?;
    Ok(Exit::Done)
}
