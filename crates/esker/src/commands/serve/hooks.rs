//! The hooks that the configuration asks for.

use std::time::Duration;

use esker_relay::Hook;

use crate::{config::Config, exit::Usage, filters, key_file};

/// The hook of one table, without its key.
pub(crate) fn of(config: &Config, table: &Config) -> Hook {
    let parsed = filters::parse(&[table.text("filter")])
        .ok()
        .and_then(|mut filters| filters.pop());
    let (name, filter) = (
        table.text("name"),
        config.indexes().apply(parsed.unwrap_or_default()),
    );
    let hook = match (table.some_text("exec"), table.some_text("url")) {
        (Some(command), _) => Hook::program(name, filter, command),
        (_, Some(url)) => Hook::web(name, filter, &url, table.text("secret")),
        _ => Hook::queue(name, filter, table.text("queue")),
    };
    hook.concurrency(table.integer("concurrency").try_into().unwrap_or(usize::MAX))
        .timeout(Duration::from_secs(table.integer("timeout_secs")))
        .attempts(table.integer("attempts").try_into().unwrap_or(u32::MAX))
}

pub(super) fn configured(config: &Config) -> Result<Vec<Hook>, Usage> {
    let hook = |table: &Config| {
        let keys = table
            .some_text("key_file")
            .map(|path| key_file::read(&path))
            .transpose();
        let keys = keys.map_err(|error| Usage(format!("hook.key_file: {error}")))?;
        Ok(keys.into_iter().fold(of(config, table), Hook::signing))
    };
    config.tables("hook").map(hook).collect()
}

/// True if a configured hook puts its jobs into this queue, which may have had none yet.
pub(crate) fn has_queue(config: &Config, queue: &str) -> bool {
    config
        .tables("hook")
        .any(|table| of(config, table).queue_name() == queue)
}
