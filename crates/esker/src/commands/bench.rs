//! `esker bench`: runs the benchmarks of `esker-bench` with this program's configuration.
//!
//! `esker-bench` cannot depend on this crate, so it reaches the configuration and opens stores through its trait
//! `Program`.

use std::{path::Path, sync::Arc};

pub(crate) use esker_bench::Bench;
use esker_bench::Program;
use esker_coord::Store;
use esker_events_api::EventStore;
use futures_util::future::LocalBoxFuture;

use crate::{
    context::Context,
    exit::Exit,
    location,
    store::{self, Access, Purpose},
    system,
};

pub(crate) async fn run(context: Context, args: Bench) -> anyhow::Result<Exit> {
    system::raise_file_limit();
    context.unless_interrupted(args.run(&context)).await?;
    Ok(if context.is_interrupted() {
        Exit::Interrupted
    } else {
        Exit::Done
    })
}

impl Program for Context {
    fn json(&self) -> bool {
        self.json
    }

    fn is_interrupted(&self) -> bool {
        self.interrupt.is_set()
    }

    fn chosen_store(&self) -> Option<&str> {
        let config = &self.config;
        config.origins.store.is_chosen().then_some(&config.store)
    }

    fn config_file(&self) -> Option<&Path> {
        self.config.file()
    }

    fn set_by_flags(&self) -> Vec<String> {
        self.config.set_by_flags().collect()
    }

    fn open_coordination<'a>(&'a self, store: &'a str) -> LocalBoxFuture<'a, anyhow::Result<Store>> {
        Box::pin(async move {
            let location = location::parse(store)?;
            let store =
                store::open_at(&self.config, &location, Purpose::Coordination, Access::Create).await?;
            Ok(store.coordination()?.clone())
        })
    }

    fn open_events<'a>(&'a self, file: &'a Path) -> LocalBoxFuture<'a, anyhow::Result<Arc<dyn EventStore>>> {
        Box::pin(async move {
            let location = esker_coord::Location::Sqlite {
                path: file.to_owned(),
                options: String::new(),
            };
            let store = store::open_at(&self.config, &location, Purpose::Events, Access::Create).await?;
            Ok(Arc::clone(store.events()))
        })
    }
}
