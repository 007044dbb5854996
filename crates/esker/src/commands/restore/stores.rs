//! Opens the stores of a restore or a merge with the configured options: the one that is read, and the one that is
//! changed.

use anyhow::Context as _;
use esker_coord::Location;
use esker_relay::internal::Relay;

use crate::{
    administration,
    backup::restore::{RestoreMode, Restorer, SourceStore},
    commands::serve::policies,
    config::Config,
    exit::Usage,
    store::{self, Access, OpenStore, Purpose, options},
};

/// The store that a merge or a restore in place changes.
pub(super) enum RestoreTarget {
    Store(Box<OpenStore>),
    DryRunCopy(Box<SourceStore>),
}

impl RestoreTarget {
    /// Opens the configured store for changes or, in a dry run, a temporary copy of it.
    pub(super) async fn open(config: &Config, mode: RestoreMode) -> anyhow::Result<Self> {
        if !mode.is_dry_run {
            let store = store::open(config, Purpose::Administration, Access::Change).await?;
            return Ok(Self::Store(Box::new(store)));
        }

        let restorer = restorer(config, mode)?;
        let copy = match store::configured(config)? {
            Location::Sqlite { .. } => {
                restorer
                    .copy_of_file(&restorer.file, &restorer.database_options)
                    .await
            }
            location => {
                let original = open_source(config, &location, mode).await?;
                let copy = Box::pin(restorer.copy_of_relay(&original.relay)).await;
                original.relay.close().await;
                copy
            }
        };
        Ok(Self::DryRunCopy(Box::new(
            copy.context("cannot copy the store for a dry run")?,
        )))
    }

    pub(super) fn relay(&self, config: &Config) -> anyhow::Result<Relay> {
        match self {
            Self::Store(store) => administration::relay(config, store),
            Self::DryRunCopy(copy) => Ok(copy.relay.clone()),
        }
    }

    pub(super) async fn close(self) {
        match self {
            Self::Store(store) => store.close().await,
            Self::DryRunCopy(copy) => copy.relay.close().await,
        }
    }
}

/// Opens the store that is read from: a backup, or the previous store.
pub(super) async fn open_source(
    config: &Config,
    location: &Location,
    mode: RestoreMode,
) -> anyhow::Result<SourceStore> {
    if let Location::Sqlite { path, .. } = location {
        let options = options::database_at(config, location, Purpose::Administration)?;
        return Ok(restorer(config, mode)?.open_source(path, &options).await?);
    }
    let store = store::open_at(config, location, Purpose::Administration, Access::Read).await?;
    Ok(administration::relay(config, &store)?.into())
}

/// A restorer for the configured store. For a store that is not a file, it works in the temporary folder.
pub(super) fn restorer(config: &Config, mode: RestoreMode) -> Result<Restorer, Usage> {
    let file = store::file(config).unwrap_or_else(|| std::env::temp_dir().join("esker.db"));
    let mut database = options::database_at(config, &store::configured(config)?, Purpose::Administration)?;
    // The copy of a backup may be larger than the store's limit.
    database.max_pages = None;

    Ok(Restorer {
        mode,
        database_options: database,
        event_options: options::events(config, Purpose::Administration),
        sqlite_settings: options::rows(config, Purpose::Administration),
        setup: policies::setup(config),
        media_folder: config.media_folder(),
        media_owner: store::user_of(&file),
        file: file.canonicalize().unwrap_or(file),
    })
}
