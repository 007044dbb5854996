//! `esker room`: the groups of NIP-29 that the relay hosts.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use esker_events_api::EventStore;
use esker_events_memory::MemoryStore;
use esker_events_sqlite::{Settings as Usual, SqliteStore};
use esker_events_sync::{Connection, Direction, Synchronisation};
use esker_nostr::{Event, PublicKey, nip19};
use esker_relay::internal::{Administration, ListedRoom};
use serde_json::json;

use crate::{
    administration::{self, Settings, events},
    context::Context,
    exit::{Exit, Usage},
    filters, key_file,
    output::{self, printable},
    store::Access,
};

/// Arguments of `room`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Rooms need rooms.enabled. People create and moderate them in their clients, and the relay's admins are admins of every room.

Examples:
  esker room list
  esker room move-in wss://old.example.com gardening --key-file member.key")]
pub(crate) struct RoomArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the rooms
    List,
    /// Copy a group from another relay, with its members, roles and events; a second run adds new events
    MoveIn(MoveIn),
}

#[derive(Debug, clap::Args)]
struct MoveIn {
    /// The other relay, as ws://… or wss://…
    url: String,
    /// The group's id
    id: String,
    /// Authenticate (NIP-42) with the secret key in this file, as a private group needs
    #[arg(long, value_name = "FILE")]
    key_file: Option<String>,
    /// The other relay's own key, if several keys describe the group
    #[arg(long, value_name = "KEY", value_parser = filters::public_key)]
    relay_key: Option<PublicKey>,
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: RoomArgs) -> anyhow::Result<Exit> {
    match args.command {
        Command::List => administration::run(&context, Access::Change, list).await,
        Command::MoveIn(args) => {
            super::sync::check_url(&args.url)?;
            if !context.config.rooms.enabled {
                return Err(Usage("this relay hosts no rooms; set `rooms.enabled = true`".into()).into());
            }
            move_in(&context, &args).await
        }
    }
}

async fn list(settings: &Settings) -> anyhow::Result<()> {
    let rooms = settings.relay.rooms().await.map_err(|error| anyhow!(error))?;
    if settings.json {
        return Ok(output::line(format_args!(
            "{:#}",
            rooms.iter().map(to_json).collect::<serde_json::Value>()
        ))?);
    }
    if rooms.is_empty() {
        eprintln!("there are no rooms");
    }
    Ok(rooms.iter().try_for_each(|room| output::line(describe(room)))?)
}

async fn move_in(context: &Context, args: &MoveIn) -> anyhow::Result<Exit> {
    let keys = args
        .key_file
        .as_deref()
        .map(key_file::read)
        .transpose()
        .map_err(Usage)?;
    // The events wait in a store of their own, until the room exists that guards them.
    let folder = tempfile::tempdir()?;
    let options = esker_events_api::Options {
        query_budget: std::time::Duration::from_hours(24),
        ..Default::default()
    };
    let source: Arc<dyn EventStore> = Arc::new(SqliteStore::open(
        &folder.path().join("room.db"),
        options,
        Usual::small(),
    )?);
    let moved = async {
        let Some(()) = context.unless_interrupted(download(&source, args, keys)).await? else {
            return Ok(Exit::Interrupted);
        };
        let trial = async |empty: &Administration| try_state(empty, &*source, args).await;
        let access = administration::access_after(&context.config, trial).await?;
        administration::run(context, access, async |settings| {
            copy(settings, &*source, args).await
        })
        .await
    };
    let moved = Box::pin(moved).await;
    source.close().await;
    moved
}

/// Moves in the group's state without its messages, which may not fit into memory.
async fn try_state(relay: &Administration, source: &dyn EventStore, args: &MoveIn) -> anyhow::Result<()> {
    let filters = Administration::filters_of_room(&args.id);
    let found = source.query(filters[..1].into()).await?;
    let events = found.into_iter().flat_map(Event::from_canonical);
    let state = MemoryStore::open(esker_events_api::Options::default());
    state.insert_batch(events.map(Arc::new).collect()).await;
    let moved = relay.move_in(&state, &args.id, args.relay_key).await;
    moved.map(drop).map_err(|error| anyhow!(error))
}

async fn copy(settings: &Settings, source: &dyn EventStore, args: &MoveIn) -> anyhow::Result<()> {
    let moved = settings.relay.move_in(source, &args.id, args.relay_key).await;
    let moved = moved.map_err(|error| anyhow!(error))?;
    if settings.json {
        return Ok(output::line(
            json!({ "room": to_json(&moved.room), "copied": moved.copied }),
        )?);
    }
    output::line(describe(&moved.room))?;
    Ok(output::line(format_args!(
        "copied {}; invites and subgroups stay behind",
        events(moved.copied)
    ))?)
}

async fn download(
    source: &Arc<dyn EventStore>,
    args: &MoveIn,
    keys: Option<esker_nostr::Keys>,
) -> anyhow::Result<()> {
    let mut sync = Synchronisation::new(
        Connection::open(&args.url).await?,
        Arc::clone(source),
        Direction::Down,
    );
    if let Some(keys) = keys {
        sync = sync.authenticating(keys);
    }
    let hint =
        "nothing was moved; check the id, and note that a private group needs a member's key in --key-file";
    let done = Box::pin(sync.run(Administration::filters_of_room(&args.id))).await;
    sync.finish().await?;
    done.map_err(|error| anyhow!("{error}; {hint}"))?;
    if !sync.status().is_up_to_date() {
        bail!(
            "the relay may have withheld events ({}); {hint}",
            printable(&sync.status().to_string())
        );
    }
    Ok(())
}

fn describe(room: &ListedRoom) -> String {
    let admins: Vec<_> = room.admins.iter().copied().map(nip19::npub).collect();
    let members = format!(
        "{} member{}",
        room.members,
        if room.members == 1 { "" } else { "s" }
    );
    let parent = room
        .parent
        .iter()
        .map(|parent| format!("in {}", printable(parent)));
    let facts: Vec<_> = [members]
        .into_iter()
        .chain(room.flags.iter().map(|flag| (*flag).to_owned()))
        .chain(parent)
        .collect();
    format!(
        "{}\t{}\t{}\tadmins: {}",
        printable(&room.id),
        printable(&room.name),
        facts.join(", "),
        admins.join(" ")
    )
}

fn to_json(room: &ListedRoom) -> serde_json::Value {
    let admins: Vec<_> = room.admins.iter().map(ToString::to_string).collect();
    json!({ "id": room.id, "name": room.name, "flags": room.flags, "parent": room.parent, "members": room.members, "admins": admins })
}
