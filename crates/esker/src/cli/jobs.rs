//! Runs the commands of `esker-jobs` with the relay's configuration.
//!
//! `esker-jobs` has the commands for queues, streams, locks and schedules, and knows nothing of relays. Through the
//! trait `RelayStore`, it calls back into this program for what depends on the relay.

use esker_coord::Location;
use esker_jobs::context::{Context as JobContext, RelayStore};
use futures_util::future::LocalBoxFuture;

use crate::{
    commands::serve::hooks,
    config::Config,
    context::Context,
    exit::Usage,
    service,
    store::{self, Access, Purpose},
};

/// The context for a command of `esker-jobs`.
pub(crate) fn context(context: &Context) -> Result<JobContext, Usage> {
    let config = &context.config;
    Ok(JobContext {
        location: store::configured(config)?,
        sqlite: store::options::database(config, Purpose::Coordination),
        missing_hint: store::missing_hint(config),
        json: context.json,
        interrupt: context.interrupt.clone(),
        relay: Some(Box::new(config.clone())),
    })
}

impl RelayStore for Config {
    fn has_queue(&self, queue: &str) -> bool {
        // A `[[hook]]` turns matching events into jobs. Its queue counts as known even before its first job.
        let mut hooks = self.hooks.iter().map(|table| hooks::of(self, table));
        hooks.any(|hook| hook.queue_name() == queue)
    }

    fn waiting(&self, reason: Option<&str>) {
        service::report_wait(reason);
    }

    fn opened(&self, location: &Location) {
        // If root runs the command, give the files that it has created to the store's owner.
        store::note_owner(location, store::search_folder(self, location));
        store::restore_owners();
    }

    fn migrate(&self, location: Location) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            // Opening the store for administration creates or upgrades the tables of both events and coordination.
            let store =
                store::open_engine(self, &location, Purpose::Administration, Access::Announce).await?;
            store.close().await;
            self.opened(&location);
            #[cfg(feature = "postgres")]
            if let Location::Postgres(url) = &location {
                // Build the indexes that an upgrade has left for later.
                let migrator = esker_db_postgres::Migrator::open(url).await?;
                let granted_roles = [];
                migrator
                    .finish(&[esker_events_postgres::SCHEMA], &granted_roles)
                    .await?;
            }
            Ok(())
        })
    }
}
