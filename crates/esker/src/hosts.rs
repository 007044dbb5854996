//! The other relays of this process (`[[host]]`), each with a configuration file of its own.

use std::path::PathBuf;

use esker_coord::Location;

use crate::{
    config::{Config, Sources},
    exit::Usage,
    store,
};

/// Loads their configurations.
pub(crate) fn load(first: &Config) -> Result<Vec<(Config, Sources)>, Usage> {
    let mut stores = vec![store::configured(first)?];
    let mut load = |table: &Config| {
        let path = table.text("config");
        let sources = Sources {
            file: Some(PathBuf::from(path)),
            without_variables: true,
            ..Sources::default()
        };
        let config = Config::load(&sources)?;
        if let Some(name) = ["store", "relay.url"].iter().find(|name| !config.is_chosen(name)) {
            return Err(Usage(format!(
                "{path}: `{name}` must be set when a process serves several relays"
            )));
        }
        if config.tables("host").next().is_some() {
            return Err(Usage(format!(
                "{path}: `[[host]]` is only allowed in the main configuration file"
            )));
        }
        let store = store::configured(&config)?;
        if store != Location::Memory && stores.contains(&store) {
            return Err(Usage(format!(
                "{path}: another relay in this process has the same `store`; give each relay its own"
            )));
        }
        stores.push(store);
        Ok((config, sources))
    };
    first.tables("host").map(&mut load).collect()
}
