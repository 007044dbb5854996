//! `esker room members`, `add` and `remove`: the members of one room (RELAY-267).

use esker_nostr::{PublicKey, nip19};
use serde_json::json;

use super::note_outsiders;
use crate::{administration::Settings, filters, output};

#[derive(Debug, clap::Args)]
pub(super) struct Member {
    /// The room's id
    id: String,
    /// The person's public key (npub1… or hexadecimal)
    #[arg(value_parser = filters::public_key)]
    key: PublicKey,
}

pub(super) async fn list(settings: &Settings, id: &str) -> anyhow::Result<()> {
    let members = settings.relay.room_members(id).await?;
    let to_json = |(key, role): &(PublicKey, &str)| json!({ "key": key.to_string(), "role": role });
    let to_line = |(key, role): &(PublicKey, &str)| format!("{}\t{role}", nip19::npub(*key));
    settings.print_list(&members, to_json, to_line, "the room has no members")
}

pub(super) async fn add(
    settings: &Settings,
    Member { id, key }: &Member,
    role: Option<&str>,
) -> anyhow::Result<()> {
    let is_changed = settings.relay.add_to_room(id, *key, role).await?;
    let person = nip19::npub(*key);
    let text = match role {
        _ if is_changed => format!("{person} is now in the room as {}", role.unwrap_or("member")),
        Some(role) => format!("nothing was changed: {person} is in the room as {role} already"),
        None => format!("nothing was changed: {person} is in the room already"),
    };
    output::result(settings.json, json!({ "changed": is_changed }), text)?;

    if let Some(room) = settings.relay.rooms().await?.iter().find(|room| room.id == *id) {
        note_outsiders(settings, room);
    }
    Ok(())
}

pub(super) async fn remove(settings: &Settings, Member { id, key }: &Member) -> anyhow::Result<()> {
    let is_changed = settings.relay.remove_from_room(id, *key).await?;
    let person = nip19::npub(*key);
    let text = if is_changed {
        format!("removed {person} from the room")
    } else {
        format!("nothing was changed: {person} is not in the room")
    };
    Ok(output::result(
        settings.json,
        json!({ "changed": is_changed }),
        text,
    )?)
}
