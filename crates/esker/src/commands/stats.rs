//! `esker stats`: the number and size of the stored events.
//!
//! Events in the quarantine are counted separately.

mod jobs;

use std::fmt::Write as _;

use esker_events_api::Stats;
use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    output, quarantine,
    store::{self, Access, Purpose},
    table,
};

pub(crate) async fn run(context: Context) -> anyhow::Result<Exit> {
    let store = store::open(&context.config, Purpose::Events, Access::Read).await?;
    let stats = store.events().stats().await?;
    if store.is_job_database {
        let printed = jobs::print(&store, stats, context.json).await;
        store.close().await;
        return printed.map(|()| Exit::Done);
    }

    let quarantined = quarantine::count(&**store.events()).await?;
    store.close().await;
    let figures = format!("{:#}", to_json(&stats, quarantined));
    output::result(context.json, figures, to_text(&stats, quarantined))?;
    Ok(Exit::Done)
}

fn to_json(stats: &Stats, quarantined: u64) -> serde_json::Value {
    let kinds: Vec<_> = stats
        .kinds
        .iter()
        .map(|kind| json!({ "kind": kind.kind, "events": kind.events, "json_bytes": kind.json_bytes }))
        .collect();
    json!({
        "events": stats.events,
        "json_bytes": stats.json_bytes,
        "disk_bytes": stats.disk_bytes,
        "oldest": stats.oldest,
        "newest": stats.newest,
        "kinds": kinds,
        "quarantined": quarantined,
    })
}

fn to_text(stats: &Stats, quarantined: u64) -> String {
    let mut text = format!(
        "events    {}\nas JSON   {}\non disk   {}",
        table::number(stats.events),
        table::bytes(stats.json_bytes),
        table::bytes(stats.disk_bytes)
    );
    if quarantined > 0 {
        let _ = write!(
            text,
            "\nhidden    {} more, in the quarantine",
            table::number(quarantined)
        );
    }

    if let (Some(oldest), Some(newest)) = (stats.oldest, stats.newest) {
        let _ = write!(
            text,
            "\noldest    {}\nnewest    {}",
            table::time(oldest),
            table::time(newest)
        );
    }

    if !stats.kinds.is_empty() {
        let mut kinds = stats.kinds.clone();
        kinds.sort_by_key(|kind| std::cmp::Reverse(kind.events));
        let mut rows = table::new(["kind", "events", "JSON"]);
        for kind in kinds {
            rows.add_row([
                kind.kind.to_string(),
                table::number(kind.events),
                table::bytes(kind.json_bytes),
            ]);
        }
        let _ = write!(text, "\n\n{}", rows.trim_fmt());
    }
    text
}
