//! The connector that `[outbound]` describes (RELAY-91).
//!
//! A `Connector` opens Esker's connections to other servers, either directly or through the configured proxy.

use std::env;

use esker_external::Connector;

use crate::config::Config;

/// The environment variables that give other programs a proxy. Esker does not use their values.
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
    let exceptions = config.outbound.no_proxy.join(",");
    match config.outbound.proxy.as_deref() {
        None | Some("none") => Connector::default(),
        Some(url) => Connector::with_proxy(url, &exceptions).expect("the check of the key has accepted it"),
    }
}

/// The connector for a relay's mirrors (other relays that it syncs with) and web hooks.
///
/// A process runs a `main` relay, and another one for each `[[host]]` table. A relay without a proxy of its own takes
/// that of the main relay, so that it does not reveal the machine's address.
pub(crate) fn of_relay(config: &Config, main: &Config) -> Connector {
    let chosen = if config.outbound.proxy.is_none() {
        main
    } else {
        config
    };
    if !config.mirrors.is_empty() || config.hooks.iter().any(|hook| hook.url.is_some()) {
        warn_of_unused_variable(chosen);
    }
    connector(chosen)
}

/// Warns a user who may believe that connections go through a proxy.
pub(crate) fn warn_of_unused_variable(config: &Config) {
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    if config.outbound.proxy.is_none()
        && let Some(name) = VARIABLES.into_iter().find(is_set)
    {
        tracing::warn!(
            "{name} is set, but Esker connects directly; set `outbound.proxy` (ESKER_OUTBOUND_PROXY) to the \
             proxy's URL, or to `none` to silence this warning"
        );
    }
}
