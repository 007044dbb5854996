//! `esker bench ban`: the latency of a well-behaved client while a ban hides many events, and while its undo restores them.
//!
//! `esker ban` moves an author's events out of sight, and `esker undo` brings them back. Meanwhile `visit` runs a
//! client that publishes and queries on its own thread.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use esker_nostr::Keys;
use esker_support::table;
use serde_json::json;

use super::{percentiles_cell, percentiles_json, publish, visit};
use crate::{
    Program, measure,
    relay::{Relay, Target},
};

/// The time for the row without a command.
const IDLE: Duration = Duration::from_secs(2);

/// Arguments of `bench ban`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Publishes the events of one author, then runs `esker ban` and `esker undo`. Times are in milliseconds: p50 / p99 / max of \
another client's EVENT to OK, and REQ to EOSE.

Examples:
  esker bench ban
  esker bench ban --events 1000000 --store postgres://user@host/scratch")]
pub(crate) struct BanArgs {
    /// Number of the author's events
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    events: usize,
    /// Write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(crate) async fn run(program: &dyn Program, args: BanArgs) -> anyhow::Result<()> {
    let relay = Relay::start(program, &Target { url: None, out: None }, &[], None).await?;
    let author = Keys::from_seed(fastrand::u64(..));
    publish(&relay.url, &author, args.events).await?;

    let mut rows = table::new(["", "seconds", "publish", "query", "failed"]);
    let mut figures = Vec::new();
    // The argument of the next command: the author's key for `ban`, and then the number of that change for `undo`.
    let mut argument = author.public().to_string();
    for phase in ["idle", "ban", "undo"] {
        // The client runs until `running` is dropped.
        let running = Arc::new(());
        let began = Instant::now();
        let watched = Arc::downgrade(&running);
        let has_health_page = false;
        let visiting = visit(relay.url.clone(), has_health_page, move || {
            watched.strong_count() > 0
        })?;

        if phase == "idle" {
            tokio::time::sleep(IDLE).await;
        } else {
            let made = relay.command(program, &[phase, &argument]).await?;
            ensure!(
                made["events"] == args.events,
                "`{phase}` moved {} of {} events",
                made["events"],
                args.events
            );
            argument = made["change"].to_string();
        }
        drop(running);

        let seconds = measure::round(began.elapsed().as_secs_f64());
        let client = visiting.await.context("the well-behaved client panicked")??;
        rows.add_row([
            phase,
            &format!("{seconds:.1}"),
            &percentiles_cell(&client.publish),
            &percentiles_cell(&client.query),
            &client.failed.to_string(),
        ]);
        figures.push(json!({
            "phase": phase,
            "seconds": seconds,
            "publish_ms": percentiles_json(&client.publish),
            "query_ms": percentiles_json(&client.query),
            "failed": client.failed,
        }));
    }

    relay.stop().await?;
    let figures = json!({ "bench": "ban", "events": args.events, "phases": figures });
    measure::report(program, args.out.as_deref(), &figures, &rows)
}
