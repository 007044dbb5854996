//! `esker stats` on a job database (RELAY-150).

use esker_db_sqlite::Database;
use esker_events_api::Stats;
use serde_json::json;

use crate::{output, store::OpenStore, table};

/// Prints the store's size and the totals of its queues, streams, locks and schedules. The JSON also has every field that
/// it has for a relay's store.
pub(super) async fn print(store: &OpenStore, mut stats: Stats, in_json: bool) -> anyhow::Result<()> {
    let mut totals = Vec::new();
    // `stats` describes an empty stand-in for the event store, so the size must come from the database.
    stats.disk_bytes = store.database().map_or(0, Database::disk_bytes);
    // Tables of an older release are not opened, because that would upgrade them.
    if let Ok(coordination) = store.coordination() {
        let found = coordination.inspect().await?;
        stats.disk_bytes = found.size_bytes.unwrap_or(stats.disk_bytes);
        let queues = || found.queues.iter();
        totals = vec![
            ("queues", found.queues.len() as u64),
            ("ready", queues().map(|queue| queue.ready).sum()),
            ("scheduled", queues().map(|queue| queue.scheduled).sum()),
            ("running", queues().map(|queue| queue.running).sum()),
            ("dead", queues().map(|queue| queue.dead).sum()),
            ("streams", found.streams.len() as u64),
            ("locks", found.locks.len() as u64),
            ("schedules", found.schedules.len() as u64),
        ];
    } else {
        eprintln!(
            "note: its tables are of an older release, and were not counted; `esker queue list` shows the jobs"
        );
    }

    if in_json {
        // A job database has 0 events in the quarantine.
        let mut object = super::to_json(&stats, 0);
        for (name, total) in totals {
            object["coordination"][name] = json!(total);
        }
        return Ok(output::line(format_args!("{object:#}"))?);
    }

    for (name, total) in totals {
        output::line(format_args!("{name:10}{}", table::number(total)))?;
    }
    if stats.disk_bytes > 0 {
        output::line(format_args!("on disk   {}", table::bytes(stats.disk_bytes)))?;
    }
    Ok(())
}
