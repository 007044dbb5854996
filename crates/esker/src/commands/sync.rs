//! `esker sync`: finds out which events only one of two relays has (NIP-77), and transfers them.

mod report;

use std::sync::Arc;

use clap::ValueEnum;
use esker_events_sync::{Connection, Synchronisation};

use crate::{
    context::Context,
    exit::{Exit, Usage},
    store::{self, Access, Purpose},
};
use report::Report;

/// Arguments of `sync`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The two sides compare fingerprints of their events, so little data is sent if they are nearly in sync. The \
other relay must support NIP-77. Every event is verified before it is stored. If the connection drops, the \
command reconnects and resumes. It also works while a relay is serving the store. Encrypted messages are \
included only if a filter lists their kinds. The command does not authenticate (NIP-42), so it gets only \
the other relay's public events.

Examples:
  esker sync wss://relay.example.com             get what is missing here
  esker sync --direction both wss://relay.example.com
  esker sync --dry-run ws://127.0.0.1:7447       list the missing events
  esker sync wss://relay.example.com '{\"kinds\":[0,3,10002]}'
  esker sync wss://relay.example.com '{\"since\":1700000000}'")]
pub(crate) struct Sync {
    /// The other relay, as ws://… or wss://…
    #[arg(value_name = "URL")]
    url: String,
    /// Filters as in a REQ; each is synced separately
    #[arg(value_name = "FILTER", default_value = "{}")]
    filters: Vec<String>,
    /// Download events, upload them, or both
    #[arg(long, value_enum, default_value_t = Direction::Down)]
    direction: Direction,
    /// Only list the ids of the events that would be transferred
    #[arg(long)]
    dry_run: bool,
}

/// The ways that events take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Direction {
    /// From the other relay to this store
    Down,
    /// From this store to the other relay
    Up,
    /// Both ways
    Both,
}

impl From<Direction> for esker_events_sync::Direction {
    fn from(direction: Direction) -> Self {
        match direction {
            Direction::Down => Self::Down,
            Direction::Up => Self::Up,
            Direction::Both => Self::Both,
        }
    }
}

/// Runs the command.
pub(crate) async fn run(context: Context, args: Sync) -> anyhow::Result<Exit> {
    let filters = context.filters(&args.filters)?;
    if esker_relay::internal::Url::websocket(&args.url).is_none() {
        let url = &args.url;
        return Err(Usage(format!(
            "`{url}` is not a relay URL: it must start with wss:// or ws://"
        ))
        .into());
    }
    let only_reads = args.dry_run || args.direction == Direction::Up;
    // The first connection tells whether the URL is right, before a store is created.
    let Some(connection) = context.unless_interrupted(Connection::open(&args.url)).await? else {
        return Ok(Exit::Interrupted);
    };
    let access = if only_reads {
        Access::Read
    } else {
        Access::Announce
    };
    let store = store::open(&context.config, Purpose::Events, access).await?;
    let report = Report::new(context.json);
    let mut sync = Synchronisation::new(connection, Arc::clone(store.events()), args.direction.into())
        .without(context.config.kinds("events.private_kinds").into_iter().collect())
        .telling(|progress| report.show(&progress));
    if args.dry_run {
        sync = sync.only_compare();
    }
    let done = context.unless_interrupted(Box::pin(sync.run(filters))).await;
    // What has arrived is stored in any case.
    let stored = sync.finish().await;
    store.close().await;
    let interrupted = matches!(done, Ok(None));
    report.finish(sync.figures(), args.dry_run, interrupted)?;
    done?;
    stored?;
    Ok(match interrupted {
        true => Exit::Interrupted,
        false if sync.figures().invalid > 0 => Exit::Partly,
        false => Exit::Done,
    })
}
