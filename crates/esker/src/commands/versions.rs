//! `esker versions`: the versions of an author's profile and lists (RELAY-242).

use esker_events_api::versions::KEPT;
use esker_nostr::{EventFields as _, EventId, PublicKey, nip19::npub, text::printable_json};
use esker_relay::internal::{Url, Version};
use serde_json::{Value, json};

use crate::{
    administration::{self, print_array},
    context::Context,
    exit::{Exit, Usage},
    filters,
    output::{self, printable},
    store::Access,
    table,
};

/// Arguments of `versions`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The relay keeps 20 old versions of each allowed author's profile, follows, mutes and relay lists. Only the author can \
restore one, because that takes a new signature: in a browser at the relay's page /versions, or with any tool that signs \
what --show prints.

Examples:
  esker versions                     those of relay.pubkey
  esker versions npub1…
  esker versions --show <64 hex digits>")]
pub(crate) struct Versions {
    /// The author [default: relay.pubkey]
    #[arg(value_name = "KEY", value_parser = filters::public_key)]
    author: Option<PublicKey>,
    /// Print the kind, tags and content of the version with this id
    #[arg(long, value_name = "ID", value_parser = filters::event_id)]
    show: Option<EventId>,
}

pub(crate) async fn run(context: Context, args: Versions) -> anyhow::Result<Exit> {
    let info = context.config.info();
    let author = args.author.or_else(|| PublicKey::from_hex(&info.pubkey));
    let author = author.ok_or_else(|| Usage("name an author (npub1…), or set `relay.pubkey`".into()))?;

    let (store, relay) = administration::open_for(&context.config, Access::Read).await?;
    let versions = relay.versions(author).await;
    store.close().await;
    let versions = versions?;

    if let Some(id) = args.show {
        let version = versions.iter().find(|version| version.event.id() == id);
        let version =
            version.ok_or_else(|| anyhow::anyhow!("{} has no version with the id {id}", npub(author)))?;
        let event = signed(version);
        let template = json!({ "kind": event["kind"], "tags": event["tags"], "content": event["content"] });
        output::line(printable_json(&template.to_string()))?;
    } else if context.json {
        let object = |version: &Version| json!({ "current": version.is_current, "summary": version.summary, "event": signed(version) });
        print_array(versions.iter().map(object))?;
    } else if versions.is_empty() {
        eprintln!(
            "the store has no profile and no list of {}; it keeps {KEPT} old versions for allowed authors",
            npub(author)
        );
    } else {
        print(&versions)?;
        if versions.iter().any(|version| !version.is_current) {
            let pages = Url::parse(&info.url).map_or_default(|url| url.pages().to_string());
            eprintln!("the author can restore a version at {pages}/versions");
        }
    }
    Ok(Exit::Done)
}

fn signed(version: &Version) -> Value {
    serde_json::from_slice(version.event.json()).unwrap_or_default()
}

fn print(versions: &[Version]) -> std::io::Result<()> {
    for of_kind in versions.chunk_by(|one, other| one.event.kind() == other.event.kind()) {
        output::line(of_kind[0].title())?;
        for Version {
            event,
            is_current,
            summary,
            ..
        } in of_kind
        {
            let time = table::time(event.created_at());
            let mark = if *is_current { " (current)" } else { "" };
            output::line(format_args!(
                "  {time}  {}  {}{mark}",
                event.id(),
                printable(summary)
            ))?;
        }
    }
    Ok(())
}
