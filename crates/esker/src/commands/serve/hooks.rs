//! Converts each `[[hook]]` of the configuration to a hook of the relay.

use std::time::Duration;

use esker_relay::Hook;

use crate::{
    config::{Config, sections},
    exit::Usage,
    filters, key_file,
};

/// Converts one `[[hook]]` table to a hook, without the signing key from its `key_file`.
pub(crate) fn of(config: &Config, table: &sections::Hook) -> Hook {
    // Loading the configuration has validated the filter, so the default below is never used.
    let parsed = filters::parse(&[&table.filter])
        .ok()
        .and_then(|mut filters| filters.pop());
    let name = &table.name;
    let filter = config.indexes().apply(parsed.unwrap_or_default());
    let hook = match (&table.exec, &table.url) {
        (Some(command), _) => Hook::program(name, filter, command),
        (_, Some(url)) => Hook::web(name, filter, url, table.secret.as_deref().unwrap_or_default()),
        _ => Hook::queue(name, filter, table.queue.as_deref().unwrap_or_default()),
    };
    hook.concurrency(table.concurrency)
        .timeout(Duration::from_secs(table.timeout_secs))
        .attempts(table.attempts)
        .max_chain(table.max_chain)
}

/// All hooks, with their keys. Fails if a key file cannot be read.
pub(super) fn configured(config: &Config) -> Result<Vec<Hook>, Usage> {
    let hook = |table: &sections::Hook| {
        let keys = key_file::read_optional(table.key_file.as_deref());
        let keys = keys.map_err(|error| Usage(format!("hook.key_file: {error}")))?;
        let hook = of(config, table);
        Ok(match keys {
            Some(keys) => hook.signing(keys),
            None => hook,
        })
    };
    config.hooks.iter().map(hook).collect()
}
