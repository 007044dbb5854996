//! `esker room`: the relay's rooms, which NIP-29 calls groups.
//!
//! A *code* is an invite to one room. A room's *place* is its count towards `rooms.max`. A room that its admin has
//! deleted in a client is only hidden: it can be brought back for some days, and keeps its place until an operator
//! frees it. The id of a deleted room is never reused. To *adopt* an id is to make a room for the stored events that
//! name it.

mod adopt;
mod members;
mod move_in;
pub(super) mod replies;

use anyhow::bail;
use esker_nostr::nip19;
use esker_relay::internal::{ListedCode, ListedRoom};
use serde_json::json;

use self::{
    adopt::{Adopt, adopt, list_orphaned},
    move_in::MoveIn,
};
use crate::{
    administration::{self, Settings, events},
    context::Context,
    exit::{Exit, Usage},
    output::{self, printable},
    store::Access,
    table,
};

/// Arguments of `room`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Rooms need rooms.enabled. People create and moderate them in their clients, and the relay's admins are admins of every room.

Examples:
  esker room list
  esker room add gardening npub1… --role moderator
  esker room remove gardening npub1…
  esker room codes gardening
  esker room revoke gardening sesame
  esker room delete gardening --yes
  esker room undelete gardening
  esker room adopt gardening --admin npub1…
  esker room move-in wss://old.example.com gardening --key-file member.key")]
pub(crate) struct RoomArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the rooms
    List {
        /// List those that their admins have deleted, and that can be brought back or still count among rooms.max
        #[arg(long)]
        deleted: bool,
        /// List the ids for `adopt`: those that stored events name, but no room has
        #[arg(long, conflicts_with = "deleted")]
        orphaned: bool,
    },
    /// List a room's members with their roles
    Members {
        /// The room's id
        id: String,
    },
    /// Add a member to a room, or change a member's role
    Add {
        #[command(flatten)]
        member: members::Member,
        /// The role in the room; without it, a member keeps theirs
        #[arg(long, value_parser = ["member", "moderator", "admin"])]
        role: Option<String>,
    },
    /// Remove a member from a room
    Remove(members::Member),
    /// List the codes that admit people to a room
    Codes {
        /// The room's id
        id: String,
    },
    /// End a code; those who have used it stay members
    Revoke {
        /// The room's id
        id: String,
        /// The code
        #[arg(allow_hyphen_values = true)]
        code: String,
    },
    /// Delete a room with its events, and free its place among rooms.max
    Delete {
        /// The room's id
        id: String,
        /// Confirm; this cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// Bring back a room that was deleted in a client in the last days
    Undelete {
        /// The room's id
        id: String,
    },
    /// Delete the hidden events of a deleted room now, and free its place
    Purge {
        /// The room's id
        id: String,
        /// Confirm; this cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// Make a room for stored events that name it: from an import, or from before rooms were on
    Adopt(Adopt),
    /// Copy a group from another relay, with its members, roles and events; a second run adds new events
    MoveIn(MoveIn),
    /// List the replies that are held because their parent is missing and may be private
    Held,
    /// Make held replies public; this cannot be undone
    Release(replies::HeldReplySelection),
    /// Delete held replies; this cannot be undone
    Discard(replies::HeldReplySelection),
}

impl Command {
    fn access(&self) -> Access {
        match self {
            // `list --orphaned` is missing here because it writes: before it counts, it gives the stored events their
            // audiences, in case no relay has done that yet.
            Self::List { orphaned: false, .. } | Self::Members { .. } | Self::Codes { .. } | Self::Held => {
                Access::Inspect
            }
            _ => Access::Change,
        }
    }
}

pub(crate) async fn run(context: Context, args: RoomArgs) -> anyhow::Result<Exit> {
    // `move-in` may have to create the store, and so opens it by itself.
    if let Command::MoveIn(args) = &args.command {
        return move_in::run(&context, args).await;
    }

    let work = async |settings: &Settings| match &args.command {
        Command::List { orphaned: true, .. } => list_orphaned(settings).await,
        Command::List { deleted, .. } => list(settings, *deleted).await,
        Command::Members { id } => members::list(settings, id).await,
        Command::Add { member, role } => members::add(settings, member, role.as_deref()).await,
        Command::Remove(member) => members::remove(settings, member).await,
        Command::Codes { id } => codes(settings, id).await,
        Command::Revoke { id, code } => revoke(settings, id, code).await,
        Command::Delete { id, yes } => delete(settings, id, *yes).await,
        Command::Undelete { id } => undelete(settings, id).await,
        Command::Purge { id, yes } => purge(settings, id, *yes).await,
        Command::Adopt(args) => adopt(settings, args).await,
        Command::Held => replies::list(settings).await,
        Command::Release(selection) => replies::release(settings, selection).await,
        Command::Discard(selection) => replies::discard(settings, selection).await,
        Command::MoveIn(_) => unreachable!("`move-in` has returned above"),
    };

    let access = args.command.access();
    // For a job database, the other commands get an empty relay in memory. `adopt --admin` makes a room even where
    // there are no events yet, so it needs the real store.
    let needs_real_store =
        matches!(args.command, Command::Adopt(Adopt { admin: Some(_), .. })) && context.config.rooms.enabled;
    if needs_real_store {
        Box::pin(administration::run(&context, access, work)).await
    } else {
        Box::pin(administration::run_on_existing_community(&context, access, work)).await
    }
}

async fn list(settings: &Settings, deleted: bool) -> anyhow::Result<()> {
    let rooms = if deleted {
        settings.relay.deleted_rooms().await?
    } else {
        settings.relay.rooms().await?
    };
    let if_empty = format!("there are no {}rooms", if deleted { "such " } else { "" });
    settings.print_list(&rooms, to_json, describe, &if_empty)
}

async fn codes(settings: &Settings, id: &str) -> anyhow::Result<()> {
    let codes = settings.relay.codes(id).await?;
    let to_json = |code: &ListedCode| json!({ "code": code.code, "by": code.by.to_string(), "created_at": code.created_at, "expires": code.expires });
    let to_line = |code: &ListedCode| {
        let end = code
            .expires
            .map_or_default(|end| format!(", until {}", table::time(end)));
        let made = table::time(code.created_at);
        let by = nip19::npub(code.by);
        format!("{}\tmade {made} by {by}{end}", printable(&code.code))
    };
    settings.print_list(&codes, to_json, to_line, "the room has no codes")
}

async fn revoke(settings: &Settings, id: &str, code: &str) -> anyhow::Result<()> {
    settings.relay.revoke_code(id, code).await?;
    let text = "revoked the code; those who have used it stay members";
    Ok(output::result(settings.json, json!({ "revoked": code }), text)?)
}

/// Deletes a room with its events. For a room that was already deleted in a client, it only frees the room's place.
async fn delete(settings: &Settings, id: &str, is_confirmed: bool) -> anyhow::Result<()> {
    let relay = &settings.relay;
    let count = relay.events_of_room(id).await?;
    let rooms = relay.rooms().await?;
    let is_live = rooms.iter().any(|room| room.id == id);

    if is_live && !is_confirmed {
        bail!(Usage(format!(
            "this would delete the room and its {} for ever; to confirm, add --yes",
            events(count)
        )));
    }
    relay.delete_room(id).await?;

    if settings.json {
        return Ok(output::line(json!({ "deleted": id }))?);
    }
    if is_live {
        output::line(format_args!(
            "deleted the room; its {} are hidden, and the relay removes them",
            events(count)
        ))?;
    }
    Ok(output::line("its place is free, and its id stays taken")?)
}

async fn undelete(settings: &Settings, id: &str) -> anyhow::Result<()> {
    settings.relay.undelete_room(id).await?;
    let text = "brought back the room, with its members and events";
    Ok(output::result(settings.json, json!({ "undeleted": id }), text)?)
}

async fn purge(settings: &Settings, id: &str, is_confirmed: bool) -> anyhow::Result<()> {
    if !is_confirmed {
        bail!(Usage(
            "this would delete the room's events forever; to confirm, add --yes".into()
        ));
    }
    settings.relay.purge_room(id).await?;
    let text = "purged the room; the relay removes its events, and its id stays taken";
    Ok(output::result(settings.json, json!({ "purged": id }), text)?)
}

/// Warns if some of the room's members are not allowed to use the relay.
fn note_outsiders(settings: &Settings, room: &ListedRoom) {
    if room.outsiders > 0 && !settings.json {
        eprintln!(
            "{} of the room's members may not use this relay yet; invite them, or add them with `esker allow`",
            room.outsiders
        );
    }
}

/// One line of the list of rooms, with tabs between its columns.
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
        .chain(
            room.undoable_since
                .map(|at| format!("deleted {} (can be undone)", table::time(at))),
        )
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
    let mut object = json!({ "id": room.id, "name": room.name, "flags": room.flags, "parent": room.parent, "members": room.members, "admins": admins });
    if let Some(at) = room.undoable_since {
        object["undoable_since"] = at.into();
    }
    object
}
