//! `esker room move-in`: copies a group from another relay, and makes it a room of this one (RELAY-60).
//!
//! The group is first downloaded into a temporary store. Its events enter the relay's store only after the room that
//! guards them exists there, so a private group is never readable by others.
//!
//! A reply or a reaction may name only its parent and not the group. An event is *held back*, and
//! not copied, if its author had no right to send it to the group.

use std::{collections::HashSet, sync::Arc};

use anyhow::anyhow;
use esker_events_api::EventStore;
use esker_events_memory::MemoryStore;
use esker_events_sqlite::{Settings as SqliteSettings, SqliteStore};
use esker_events_sync::{Connection, Direction, Synchronisation};
use esker_nostr::{Event, Filter, Keys, PublicKey};
use esker_relay::internal::Administration;
use serde_json::json;
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use super::{describe, to_json};
use crate::{
    administration::{self, Settings, events},
    commands::sync::check_url,
    context::Context,
    exit::{Exit, Usage},
    filters, key_file,
    output::{self, printable},
};

const WOULD_PUBLISH: &str = "nothing was moved, because the other relay hides this group from strangers, and this relay would \
    show it to them; set `policy.readers = \"allowed\"`, or add --include-private";

#[derive(Debug, clap::Args)]
pub(super) struct MoveIn {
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
    /// Also copy the events whose authors had no right to send them to the group
    #[arg(long = "all")]
    takes_all: bool,
    /// Move the group although the other relay is closed to strangers, and this one is not
    #[arg(long)]
    include_private: bool,
}

pub(super) async fn run(context: &Context, args: &MoveIn) -> anyhow::Result<Exit> {
    check_url(&args.url)?;
    if !context.config.rooms.enabled {
        return Err(Usage("this relay hosts no rooms; set `rooms.enabled = true`".into()).into());
    }
    let keys = key_file::read_optional(args.key_file.as_deref()).map_err(Usage)?;
    let folder = tempfile::tempdir()?;
    // The queries of the temporary store get practically no time limit.
    let options = esker_events_api::Options {
        query_budget: std::time::Duration::from_hours(24),
        ..Default::default()
    };
    let downloaded: Arc<dyn EventStore> = Arc::new(SqliteStore::open(
        &folder.path().join("room.db"),
        options,
        SqliteSettings::small(),
    )?);

    let moved = async {
        let Some(has_all_replies) = context
            .unless_interrupted(download(&downloaded, args, keys.clone()))
            .await?
        else {
            return Ok(Exit::Interrupted);
        };
        let needs_limit = keys.is_some() && !args.include_private && is_closed(&*downloaded, args).await?;
        let check_readers = |relay: &Administration| {
            anyhow::ensure!(!needs_limit || relay.limits_readers(), WOULD_PUBLISH);
            Ok(())
        };

        // A refused move must create no store.
        let trial = async |empty: &Administration| {
            check_readers(empty)?;
            try_move(empty, &*downloaded, args).await
        };
        let access = administration::access_after_trial(&context.config, trial).await?;
        let mut held_back = 0;
        let exit = administration::run(context, access, async |settings| {
            check_readers(&settings.relay)?;
            held_back = copy(settings, &*downloaded, args).await?;
            Ok(())
        })
        .await?;

        if held_back == 0 {
            return Ok(if has_all_replies { exit } else { Exit::Partly });
        }
        eprintln!(
            "held back {} whose authors were no members, or no moderators; to copy these too, add --all",
            events(held_back)
        );
        Ok(Exit::Partly)
    };

    let moved = Box::pin(moved).await;
    downloaded.close().await;
    moved
}

/// True if the other relay keeps a part of the group from a stranger, although no flag of the group does (RELAY-60).
async fn is_closed(downloaded: &dyn EventStore, args: &MoveIn) -> anyhow::Result<bool> {
    for filter in Administration::filters_for_strangers(downloaded, &args.id).await? {
        let served: Arc<dyn EventStore> = Arc::new(MemoryStore::open(esker_events_api::Options::default()));
        // A refusal of this random key is expected, and not worth a warning.
        let probe = fetch(&served, args, Some(Keys::generate()), vec![filter.clone()]);
        let _may_be_refused = probe.with_subscriber(NoSubscriber::new()).await?;
        if served.count([filter].into()).await? == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Tries the move on an empty relay in memory. It copies only the group's lists, because the group's messages might
/// not fit into memory.
async fn try_move(relay: &Administration, downloaded: &dyn EventStore, args: &MoveIn) -> anyhow::Result<()> {
    // The first filter finds the lists, and the second the messages.
    let filters = Administration::filters_of_room(&args.id);
    let found = downloaded.query(filters[..1].into()).await?;
    let events = found.into_iter().flat_map(Event::from_canonical);
    let lists = MemoryStore::open(esker_events_api::Options::default());
    lists.insert_batch(events.map(Arc::new).collect()).await;

    relay.move_in(&lists, &args.id, args.relay_key).await?;
    Ok(())
}

/// Moves the downloaded group in, and prints the result. Returns the number of events that were held back.
async fn copy(settings: &Settings, downloaded: &dyn EventStore, args: &MoveIn) -> anyhow::Result<u64> {
    let moved = settings
        .relay
        .move_in_with(downloaded, &args.id, args.relay_key, args.takes_all)
        .await?;

    if settings.json {
        output::line(
            json!({ "room": to_json(&moved.room), "copied": moved.copied, "held_back": moved.held_back }),
        )?;
    } else {
        output::line(describe(&moved.room))?;
        output::line(format_args!(
            "copied {}; invites and subgroups stay behind, and so may deletion requests and replies to deleted events that have no `h` tag",
            events(moved.copied)
        ))?;
    }
    super::note_outsiders(settings, &moved.room);
    Ok(moved.held_back)
}

/// Downloads the group. Returns `false` if replies and reactions without an `h` tag may be missing.
async fn download(
    downloaded: &Arc<dyn EventStore>,
    args: &MoveIn,
    keys: Option<Keys>,
) -> anyhow::Result<bool> {
    let hint =
        "nothing was moved; check the id, and note that a private group needs a member's key in --key-file";
    let fetched = fetch(
        downloaded,
        args,
        keys.clone(),
        Administration::filters_of_room(&args.id),
    )
    .await?;
    fetched.map_err(|reason| anyhow!("{reason}; {hint}"))?;

    // Replies and reactions may have replies of their own, so ask until no new event turns up.
    let mut parents_asked_for = HashSet::new();
    loop {
        let filters =
            Administration::filters_of_answers(&**downloaded, &args.id, &mut parents_asked_for).await?;
        if filters.is_empty() {
            return Ok(true);
        }
        if let Err(reason) = fetch(downloaded, args, keys.clone(), filters).await? {
            eprintln!("replies and reactions without an `h` tag may be missing: {reason}");
            return Ok(false);
        }
    }
}

/// Downloads the events that match the filters into `downloaded`.
///
/// The inner error says why the other relay may not have sent all of them.
async fn fetch(
    downloaded: &Arc<dyn EventStore>,
    args: &MoveIn,
    keys: Option<Keys>,
    filters: Vec<Filter>,
) -> anyhow::Result<Result<(), String>> {
    let connection = Connection::open(&args.url).await?;
    let mut sync = Synchronisation::new(connection, Arc::clone(downloaded), Direction::Down);
    if let Some(keys) = keys {
        sync = sync.authenticating(keys);
    }

    let done = Box::pin(sync.run(filters)).await;
    sync.finish().await?;

    Ok(match done {
        Err(error) => Err(error.to_string()),
        Ok(()) if sync.status().is_up_to_date() => Ok(()),
        Ok(()) => Err(format!(
            "the relay may have withheld events ({})",
            printable(&sync.status().to_string())
        )),
    })
}
