//! Another copy of the store, which a restore only reads.

use std::sync::Arc;

use anyhow::Context as _;
use esker_coord::Location;
use esker_db_sqlite::Error;
use esker_relay::internal::Relay;

use super::files::Staged;
use crate::{
    administration,
    commands::serve::policies,
    config::Config,
    store::{self, Access, OpenStore, Purpose},
};

pub(super) struct Source {
    pub(super) relay: Relay,
    store: OpenStore,
    /// The file of an older version is upgraded in a copy.
    _copy: Option<Staged>,
}

impl Source {
    pub(super) async fn open(config: &Config, location: Location) -> anyhow::Result<Self> {
        let Location::Sqlite { path, .. } = &location else {
            let store = store::open_at(config, &location, Purpose::Administration, Access::Read).await?;
            return Self::of(config, store, None);
        };
        let failed = || format!("cannot open {}", path.display());
        let error = match store::inspect_file(config, path, Purpose::Administration) {
            Ok(store) => return Self::of(config, store, None),
            Err(error) => error,
        };
        match (
            error.downcast_ref(),
            store::inspect_file(config, path, Purpose::Events),
        ) {
            (Some(Error::NoTables(_)), Ok(store)) => {
                let relay = Relay(
                    Arc::clone(store.events()),
                    esker_coord::open("memory:").await?,
                    policies::rules(config),
                );
                Ok(Self {
                    relay,
                    store,
                    _copy: None,
                })
            }
            (Some(Error::NoTables(_) | Error::OldTables { .. }), _) => {
                let beside = store::file(config).unwrap_or_else(|| std::env::temp_dir().join("esker.db"));
                let copy = Staged::copy(config, location.clone(), &beside).await?;
                copy.has_events(config).with_context(failed)?;
                let store =
                    store::open_at(config, &copy.location(), Purpose::Administration, Access::Change).await?;
                Self::of(config, store, Some(copy))
            }
            _ => Err(error.context(failed())),
        }
    }

    fn of(config: &Config, store: OpenStore, copy: Option<Staged>) -> anyhow::Result<Self> {
        Ok(Self {
            relay: administration::relay(config, &store)?,
            store,
            _copy: copy,
        })
    }

    pub(super) async fn close(self) {
        self.store.close().await;
    }
}
