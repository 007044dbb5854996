//! `esker room held`, `release` and `discard`: the replies that wait for a missing parent (RELAY-157).
//!
//! A reply belongs to the room of its parent. An operator can release held replies to all readers,
//! or delete them.

use std::collections::BTreeSet;

use esker_events_api::{
    EventStore,
    audience::{self, held},
};
use esker_nostr::{EventFields as _, EventId, nip19};
use serde_json::json;

use crate::{
    administration::{self, Settings},
    filters,
    output::{self, printable},
    table,
};

/// The replies that a command applies to.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct HeldReplySelection {
    /// The ids of held replies
    #[arg(value_name = "ID", value_parser = filters::event_id)]
    ids: Vec<EventId>,
    /// Select all held replies
    #[arg(long)]
    all: bool,
}

impl HeldReplySelection {
    /// The chosen ids, or `None` for all held replies.
    fn ids(&self) -> Option<&[EventId]> {
        (!self.all).then_some(self.ids.as_slice())
    }
}

/// A count with its noun, such as `2 replies`.
fn replies(count: u64) -> String {
    let noun = if count == 1 { "reply" } else { "replies" };
    format!("{} {noun}", table::number(count))
}

/// Lists the held replies, each with the missing parents that it waits for.
pub(super) async fn list(settings: &Settings) -> anyhow::Result<()> {
    let mut pages = settings.relay.held_replies().await?;
    let mut objects = Vec::new();
    let mut is_empty = true;
    while let Some(page) = pages.next_page().await? {
        is_empty &= page.is_empty();
        for reply in &page {
            let parents: BTreeSet<_> = audience::parent_references(reply)
                .map(|(_tag_name, id_or_address)| id_or_address)
                .collect();
            if settings.json {
                objects.push(json!({
                    "id": reply.id().to_string(),
                    "pubkey": reply.pubkey().to_string(),
                    "kind": reply.kind(),
                    "created_at": reply.created_at(),
                    "parents": parents,
                }));
            } else {
                let parents: Vec<_> = parents.into_iter().map(printable).collect();
                output::line(format_args!(
                    "{}\t{}\tkind {} by {}\tanswers {}",
                    reply.id(),
                    table::time(reply.created_at()),
                    reply.kind(),
                    nip19::npub(reply.pubkey()),
                    parents.join(" ")
                ))?;
            }
        }
    }

    if settings.json {
        return administration::print_array(objects.into_iter());
    }
    if is_empty {
        eprintln!("no reply is held");
    }
    Ok(())
}

pub(super) async fn release(settings: &Settings, selection: &HeldReplySelection) -> anyhow::Result<()> {
    let count = settings.relay.release_replies(selection.ids()).await?;
    let text = format!("released {} to all readers", replies(count));
    Ok(output::result(settings.json, json!({ "released": count }), text)?)
}

pub(super) async fn discard(settings: &Settings, selection: &HeldReplySelection) -> anyhow::Result<()> {
    let count = settings.relay.discard_replies(selection.ids()).await?;
    let text = format!("deleted {}", replies(count));
    Ok(output::result(settings.json, json!({ "deleted": count }), text)?)
}

/// Handles the held replies whose parents a command has just stored: each becomes public, or joins its parent's room.
/// Returns a note about those still held.
pub(crate) async fn settle(store: &dyn EventStore) -> anyhow::Result<Option<String>> {
    Ok(held_note(held::settle(store).await?))
}

/// The note about a number of held replies, if there are any.
pub(crate) fn held_note(count: u64) -> Option<String> {
    (count > 0).then(|| {
        format!(
            "note: the relay stores but hides {} whose parent is missing and may be private; see `esker room held`",
            replies(count)
        )
    })
}
