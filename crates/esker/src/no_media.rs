//! Stands in for `media.rs` in a build without it.

use std::{
    future::ready,
    path::{Path, PathBuf},
};

use esker_events_api::{Check, EventStore};
use esker_relay::{
    Builder,
    internal::{Administration, Problem},
};

use crate::{
    config::Config,
    exit::Usage,
    store::{FileCounts, Transfer},
};

const LACKING: &str = "this build cannot store files; rebuild with `--features media`";

pub(crate) fn add(builder: Builder, config: &Config, _first: &Config) -> Result<Builder, Usage> {
    (!config.media.enabled)
        .then_some(builder)
        .ok_or_else(|| Usage(LACKING.into()))
}

pub(crate) async fn mirror(
    store: &dyn EventStore,
    _sources: &[PathBuf],
    _folder: &Path,
    _user: Option<u32>,
    _transfer: Transfer,
) -> anyhow::Result<FileCounts> {
    let files = store
        .log()
        .states_after("media.file.".into(), String::new())
        .await?;
    anyhow::ensure!(files.is_empty(), "the store has uploaded files, but {LACKING}");
    Ok(FileCounts::default())
}

pub(crate) fn check(
    _: &Config,
    _: &Administration,
    _: Check,
    _: bool,
) -> impl Future<Output = anyhow::Result<Vec<Problem>>> + use<> {
    ready(Ok(Vec::new()))
}
