//! The other relays of this process (`[[host]]`), each with a configuration file of its own.

use std::path::PathBuf;

use esker_coord::Location;

use crate::{
    config::{Config, Sources, sections::Host},
    exit::Usage,
    store,
};

/// Loads the configuration of each `[[host]]` in the main one. Each comes with its sources, from which it is reloaded.
pub(crate) fn load(main: &Config) -> Result<Vec<(Config, Sources)>, Usage> {
    let mut stores = vec![store::configured(main)?];
    let mut hosts = Vec::new();
    for Host { config: path } in &main.hosts {
        // Environment variables configure only the main relay.
        let sources = Sources {
            file: Some(PathBuf::from(path)),
            without_variables: true,
            ..Sources::default()
        };
        let config = Config::load(&sources)?;

        let required = [
            ("store", &config.origins.store),
            ("relay.url", &config.origins.relay_url),
        ];
        if let Some((name, _)) = required.iter().find(|(_, origin)| !origin.is_chosen()) {
            return Err(Usage(format!(
                "{path}: `{name}` must be set when a process serves several relays"
            )));
        }
        if !config.hosts.is_empty() {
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
        hosts.push((config, sources));
    }
    Ok(hosts)
}
