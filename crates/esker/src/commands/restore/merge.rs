//! `esker restore --merge`: keeps the store, and adds what it lacks from a backup.

use anyhow::{Context as _, bail};
use esker_coord::Location;
use esker_relay::internal::{Relay, merge};

use super::{
    merge_report::print_merge,
    stores::{RestoreTarget, open_source},
};
use crate::backup::{restore::RestoreMode, uploads::fill_media_folder};
use crate::{
    administration::events,
    config::Config,
    exit::{Exit, Usage},
    store::{self, FileCounts, Transfer, jobs_only::JobDatabase},
};

/// Adds the backup's events and uploaded files that the store lacks, and prints the report.
pub(super) async fn merge_from(
    config: &Config,
    backup: &Location,
    mode: RestoreMode,
    in_json: bool,
) -> anyhow::Result<Exit> {
    if JobDatabase::find(config, backup).await?.is_some() {
        bail!(Usage("that is the backup of a job database, and --merge brings back only events and uploaded files; nothing was changed".into()));
    }

    let target = Box::pin(RestoreTarget::open(config, mode)).await?;
    let source = open_source(config, backup, mode).await?;
    let merged = merge(&source.relay, &target.relay(config)?, mode.takes_grants).await;
    source.relay.close().await;
    let files = merge_files(config, backup, &target).await;
    target.close().await;

    // Errors are returned only here, after both stores are closed.
    let merged = merged?;
    let (files, problems) =
        files.with_context(|| format!("brought back {}, but not all files", events(merged.merged)))?;
    print_merge(&merged, files.added, &problems, config, mode, in_json)
}

/// Copies from the backup the uploaded files that the store has a record of, but whose bytes are lost.
///
/// A deleted file has no record, so it stays deleted. Returns the counts, and the problems that remain.
async fn merge_files(
    config: &Config,
    backup: &Location,
    target: &RestoreTarget,
) -> anyhow::Result<(FileCounts, Vec<String>)> {
    // Only a SQLite backup has a folder of uploaded files, and only a store with such a folder can take them.
    let (Location::Sqlite { path, .. }, Some(folder)) = (backup, config.media_folder()) else {
        return Ok(Default::default());
    };
    let source = store::media_folder(path);
    let database = store::file(config);

    // New files go to the owner of the SQLite file. On PostgreSQL they go to the folder's owner, so it must exist.
    if database.is_none() && source.is_dir() && !folder.is_dir() {
        bail!(
            "there is no folder {}; mount it, or create it for the relay's user",
            folder.display()
        );
    }

    let store = match target {
        RestoreTarget::Store(store) => store,
        RestoreTarget::DryRunCopy(copy) => {
            let Relay(copied_events, ..) = &copy.relay;
            let files =
                fill_media_folder(&**copied_events, &[source], &folder, None, Transfer::DryRun).await?;
            return Ok((files, Vec::from_iter(files.problem())));
        }
    };
    store::fill_media(
        store,
        source,
        &folder,
        database.as_ref().unwrap_or(&folder),
        Transfer::Merge,
    )
    .await
}
