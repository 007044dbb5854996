//! `esker delete`: removes events. Clients may publish them again.

use esker_events_api::{EventStore, Filters, Query};
use esker_nostr::{EventId, Filter, kind};
use esker_relay::internal::{DeletedEvents, without_kinds, without_records};
use esker_support::time::ensure_seconds;
use serde_json::json;

use crate::{
    administration::has_room_records,
    context::Context,
    exit::{Exit, Usage},
    filters, output, quarantine,
    store::{self, Access, Purpose},
};

/// Arguments of `delete`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Clients can publish deleted events again, but mirrors do not bring them back. A filter without conditions, or with a time in milliseconds or a smaller unit, is refused. A filter with a limit \
deletes only the newest matching events. Other filters, except searches, also delete events that a ban hides, and old versions. \
Deletion requests and requests to vanish are deleted only by their ids or kinds. The state of rooms (kind 9029) is never deleted.

Examples:
  esker delete --dry-run '{\"kinds\":[4]}'            only counts the matches
  esker delete '{\"kinds\":[4]}'
  esker delete --id <64 hex digits> --id <64 hex digits>
  esker delete '{\"authors\":[\"<64 hex digits>\"],\"until\":1700000000}'")]
pub(crate) struct Delete {
    /// Filters as in a REQ; an event must match one of them
    #[arg(value_name = "FILTER", required_unless_present = "id")]
    filters: Vec<String>,
    /// The id of an event to delete; may be repeated
    #[arg(long, value_name = "HEX", value_parser = filters::event_id)]
    id: Vec<EventId>,
    /// Only count the events that would be deleted
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(context: Context, args: Delete) -> anyhow::Result<Exit> {
    let filters = filters_of(&context, &args)?;
    let access = Access::read_if(args.dry_run);
    let store = store::open(&context.config, Purpose::Events, access).await?;

    let outcome = context
        .unless_interrupted(delete(store.events().as_ref(), filters, args.dry_run))
        .await?;
    let Some(count) = outcome else {
        return Ok(Exit::Interrupted);
    };
    store.close().await;

    let verb = if args.dry_run { "would delete" } else { "deleted" };
    let figures = json!({ verb.replace(' ', "_"): count });
    output::result(context.json, figures, format!("{verb} {count}"))?;
    Ok(Exit::Done)
}

/// The filters that the arguments give, including one for the ids.
///
/// A filter without a condition, or with a time that is not in seconds, is refused as a probable mistake.
fn filters_of(context: &Context, args: &Delete) -> Result<Filters, Usage> {
    let mut filters = context.filters(&args.filters)?;
    for (filter, text) in filters.iter().zip(&args.filters) {
        for time in filter.since.into_iter().chain(filter.until) {
            let refuse = |error| {
                Usage(format!(
                    "nothing was deleted, because a filter has the time {time}: {error}"
                ))
            };
            ensure_seconds(time).map_err(refuse)?;
        }
        if !Query::may_delete(filter) {
            return Err(Usage(format!(
                "the filter {text} has no condition, so nothing was deleted; add one, such as `kinds`"
            )));
        }
    }

    if !args.id.is_empty() {
        filters.push(Filter::default().ids(args.id.iter().copied()));
    }
    Ok(filters.into())
}

/// Deletes the matching events, or only counts them. Returns their number.
async fn delete(store: &dyn EventStore, filters: Filters, dry_run: bool) -> anyhow::Result<u64> {
    // The records of rooms are spared, because a private room would be public without them.
    let filters = if has_room_records(store).await? {
        filters.iter().cloned().map(without_records).collect()
    } else {
        filters
    };

    let filters: Filters = filters.iter().cloned().map(without_withdrawals).collect();

    // Events in the quarantine are deleted too, because undoing the ban would bring them back.
    let hidden = quarantine::delete(store, &filters, dry_run).await?;
    if dry_run {
        return Ok(hidden + store.count(filters).await?);
    }

    // Mirrors must know of the deletion before it happens. A full store has room for that only afterwards.
    let deleted = DeletedEvents::find(store, &filters).await?;
    let is_saved = deleted.save(store).await.is_ok();
    let stored = store.delete(filters).await?;
    if !is_saved && let Err(error) = deleted.save(store).await {
        eprintln!("warning: a mirror may bring these events back: {error}");
    }
    Ok(hidden + stored)
}

/// Spares deletion requests and requests to vanish, unless the filter names kinds or ids. Without them, the relay would
/// accept again what they have withdrawn (RELAY-36).
fn without_withdrawals(filter: Filter) -> Filter {
    if filter.kinds.is_some() || filter.ids.is_some() {
        return filter;
    }
    without_kinds(filter, &[kind::DELETION, kind::VANISH])
}
