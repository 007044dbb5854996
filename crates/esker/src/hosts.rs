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
            return Err(Usage(format!("{path}: a relay beside another needs `{name}`")));
        }
        if config.tables("host").next().is_some() {
            return Err(Usage(format!(
                "{path}: only the first file can have a `[[host]]`"
            )));
        }
        let store = store::configured(&config)?;
        if store != Location::Memory && stores.contains(&store) {
            return Err(Usage(format!(
                "{path}: another relay of this process has the same `store`"
            )));
        }
        stores.push(store);
        Ok((config, sources))
    };
    first.tables("host").map(&mut load).collect()
}
