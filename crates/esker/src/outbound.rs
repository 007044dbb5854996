//! The connector that `[outbound]` describes (RELAY-91).

use std::env;

use esker_external::internal::Connector;

use crate::config::Config;

/// The variables that give other programs a proxy.
const VARIABLES: [&str; 6] = [
    "ALL_PROXY",
    "all_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
];

/// The connector for connections to other servers.
pub(crate) fn connector(config: &Config) -> Connector {
    let exceptions: Vec<_> = config.entries("outbound.no_proxy").collect();
    match config.text("outbound.proxy") {
        "" | "none" => Connector::default(),
        url => {
            Connector::with_proxy(url, &exceptions.join(",")).expect("the check of the key has accepted it")
        }
    }
}

/// The connector for a relay's mirrors and web hooks. A `[[host]]` without a proxy of its own takes that of
/// the process's first relay, so that it does not reveal the machine's address.
pub(crate) fn of_relay(config: &Config, first: &Config) -> Connector {
    let chosen = if config.text("outbound.proxy").is_empty() {
        first
    } else {
        config
    };
    let mut tables = config.tables("mirror").chain(config.tables("hook"));
    if tables.any(|table| !table.text("url").is_empty()) {
        warn_of_unused_variable(chosen);
    }
    connector(chosen)
}

/// Warns a user who may believe that connections go through a proxy.
pub(crate) fn warn_of_unused_variable(config: &Config) {
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    if config.text("outbound.proxy").is_empty()
        && let Some(name) = VARIABLES.into_iter().find(is_set)
    {
        tracing::warn!(
            "{name} is set, but Esker connects directly; set `outbound.proxy` (ESKER_OUTBOUND_PROXY) to the \
             proxy's URL, or to `none` to silence this warning"
        );
    }
}
