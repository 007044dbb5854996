//! Tries a change on an empty store in memory, before a command creates the real one.

use std::sync::Arc;

use esker_events_api::Options;
use esker_events_memory::MemoryStore;
use esker_relay::internal::{Administration, ChangeError};

use crate::{
    commands::serve::policies,
    config::Config,
    exit::Usage,
    store::{self, Access, jobs_only::JobDatabase},
};

/// Chooses the access for a change that may be a relay's first, and so may have to create the
/// store.
///
/// A refused command must leave no new store behind (RELAY-80). So `trial` first makes the change
/// on an empty store in memory.
pub(crate) async fn access_after_trial(
    config: &Config,
    trial: impl AsyncFnOnce(&Administration) -> anyhow::Result<()>,
) -> anyhow::Result<Access> {
    let file = store::file(config);
    let is_job_database = JobDatabase::find(config, &store::configured(config)?)
        .await?
        .is_some();

    // The relay's file exists, so nothing will be created and no trial is needed.
    if !is_job_database && file.as_ref().is_some_and(|file| file.exists()) {
        return Ok(Access::Announce);
    }
    // The relative path names an existing store when it is resolved from the configuration's folder. The user probably
    // means that store, so a second one must not be created in the working folder.
    if !is_job_database && store::probably_meant_file(config).is_some() {
        return Ok(Access::Change);
    }

    let events = Arc::new(MemoryStore::open(Options::default()));
    let coordination = esker_coord::open("memory:").await?;
    let empty = Administration::open(events, coordination, policies::setup(config)).await?;
    // A store without a file, such as one on PostgreSQL, may exist and accept what the empty one has refused.
    match (trial(&empty).await, file) {
        (Ok(()), _) => Ok(Access::Announce),
        (Err(error), _) if is_job_database => Err(error),
        (Err(_), None) => Ok(Access::Change),
        (Err(error), Some(file)) => {
            let text = format!(
                "{error:#}\nnote: this was tried on an empty store, because there is no store at {}{}",
                file.display(),
                store::missing_hint(config)
            );
            let is_usage =
                error.is::<Usage>() || matches!(error.downcast_ref(), Some(ChangeError::Invalid(_)));
            Err(if is_usage {
                Usage(text).into()
            } else {
                anyhow::Error::msg(text)
            })
        }
    }
}
