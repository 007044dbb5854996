//! `esker reindex`: builds the search index again.

use anyhow::Context as _;
use esker_coord::Location;
use serde_json::json;

use crate::{
    context::Context,
    exit::{Exit, Usage},
    output, progress,
    store::{self, Access, Purpose},
};

pub(crate) async fn run(context: Context) -> anyhow::Result<Exit> {
    let location = store::configured(&context.config)?;
    if matches!(location, Location::Memory) {
        return Err(Usage("an in-memory store has no search index on disk to rebuild".into()).into());
    }

    let store = store::open(&context.config, Purpose::Events, Access::Read).await?;
    let folder = store::search_folder(&context.config, &location).context("the store's URL is invalid")?;
    if store.is_job_database {
        store.close().await;
        if context.json {
            output::line(json!({ "index": null }))?;
        }
        return Ok(Exit::Done);
    }

    let bar = progress::count(Some(0), context.json);
    let report = |done: i64, total: i64| {
        bar.set_length(total.unsigned_abs());
        bar.set_position(done.unsigned_abs());
    };
    let rebuilt = esker_events::internal::rebuild_search(store.events().as_ref(), &folder, report);
    let rebuilt = context.unless_interrupted(rebuilt).await;
    bar.finish_and_clear();
    let Some(had_exclusive_access) = rebuilt? else {
        eprintln!("stopped; `esker reindex` or `esker serve` will resume the rebuild");
        return Ok(Exit::Interrupted);
    };
    store.close().await;

    anyhow::ensure!(
        had_exclusive_access,
        "another process is using the search index in {}; stop the relay first",
        folder.display()
    );
    let text = format!("the search index in {} is complete", folder.display());
    output::result(context.json, json!({ "index": folder.to_string_lossy() }), text)?;
    Ok(Exit::Done)
}
