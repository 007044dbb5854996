//! `esker compact`: gives the space of deleted events back to the disk.

use serde_json::json;

use crate::{
    context::Context,
    exit::Exit,
    output, progress,
    store::{self, Access, Purpose, jobs_only},
    table,
};

/// Arguments of `compact`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
New events reuse the space of deleted ones, so you only need this to shrink the store after a large \
deletion, or to erase what is left of deleted events in a SQLite file. The relay can keep running, and other programs can keep writing.

On SQLite, this moves the last pages of the file into free space and truncates the file. A file created by \
an older version or by your application is rewritten in full the first time, so stop the relay, workers and \
your application for that run. The rewrite needs up to twice the size of the events on disk and blocks other \
writers. If it needs your application's own collations or functions, the error names the statement to run there.

On PostgreSQL, this vacuums the tables and rebuilds their indexes. Free space in the middle of a table is \
kept for new events; VACUUM FULL reclaims it, but locks the table.

Examples:
  esker compact
  esker compact --json | jq '.before - .after'")]
pub(crate) struct Compact {}

pub(crate) async fn run(context: Context, Compact {}: Compact) -> anyhow::Result<Exit> {
    let store = store::open(&context.config, Purpose::Events, Access::Change).await?;

    let bar = progress::count(Some(0), context.json);
    let mut report = |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    };
    let compacting = async {
        // `jobs_only::compact` opens the database by itself.
        if store.is_job_database {
            store.close().await;
            return jobs_only::compact(&context.config, &mut report).await;
        }
        Ok(store.events().compact(&mut report).await?)
    };

    let done = context.unless_interrupted(compacting).await;
    bar.finish_and_clear();
    let Some((before, after)) = done? else {
        return Ok(Exit::Interrupted);
    };
    store.close().await;

    let text = format!("before {}, after {}", table::bytes(before), table::bytes(after));
    output::result(context.json, json!({ "before": before, "after": after }), text)?;
    Ok(Exit::Done)
}
