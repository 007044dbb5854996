//! `esker room adopt`: makes a room for *orphaned* events, whose `h` tag names a room that does not exist here.

use anyhow::bail;
use esker_nostr::{PublicKey, nip19};
use serde_json::json;

use super::{describe, note_outsiders, to_json};
use crate::{
    administration::{Settings, events},
    exit::Usage,
    filters,
    output::{self, printable},
};

#[derive(Debug, clap::Args)]
pub(super) struct Adopt {
    /// The room's id, as in the events' `h` tags
    id: String,
    /// The room's admin and first member
    #[arg(long, value_name = "KEY", value_parser = filters::public_key)]
    pub(super) admin: Option<PublicKey>,
    /// Let anybody read, write and join; by default, the room is private and closed
    #[arg(long, requires = "admin")]
    public: bool,
    /// Take members, roles and flags from the stored lists that this key of the former relay has signed
    #[arg(long, value_name = "KEY", value_parser = filters::public_key, conflicts_with = "admin")]
    relay_key: Option<PublicKey>,
}

pub(super) async fn list_orphaned(settings: &Settings) -> anyhow::Result<()> {
    let rooms = settings.relay.orphaned_rooms().await?;
    let to_json = |(id, count): &(String, u64)| json!({ "id": id, "events": count });
    let to_line = |(id, count): &(String, u64)| format!("{}\t{}", printable(id), events(*count));
    settings.print_list(&rooms, to_json, to_line, "no event names a missing room")
}

/// Makes a room for stored events. If the arguments name neither an admin nor a former relay, it suggests keys.
pub(super) async fn adopt(settings: &Settings, args: &Adopt) -> anyhow::Result<()> {
    let relay = &settings.relay;
    let id = args.id.as_str();
    let room = match (args.admin, args.relay_key) {
        (Some(admin), _) => relay.adopt(id, admin, args.public).await?,
        (_, Some(origin)) => relay.adopt_from(id, origin).await?,
        _ => {
            // The keys that have signed stored metadata of this room are the candidates for `--relay-key`.
            let keys = relay.describers(id).await?;
            let keys: Vec<_> = keys.into_iter().take(5).map(nip19::npub).collect();
            bail!(Usage(match &keys[..] {
                [] => "name the room's admin with --admin".to_owned(),
                keys => format!(
                    "name the room's admin with --admin, or its former relay with --relay-key; the store has lists by {}",
                    keys.join(", ")
                ),
            }))
        }
    };
    for (event, author) in relay.unapplied_deletions(id).await? {
        eprintln!(
            "warning: a deletion by {} was not applied, because that key is not a known moderator; \
             to apply it, run `esker delete --id {event}`",
            nip19::npub(author)
        );
    }

    output::result(settings.json, json!({ "room": to_json(&room) }), describe(&room))?;
    if args.admin.is_some() && !args.public {
        eprintln!(
            "only the admin reads the room so far, and can add its members in a client or with `esker room add`"
        );
    }
    note_outsiders(settings, &room);
    Ok(())
}
