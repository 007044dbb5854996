//! The connector that `[outbound]` describes (RELAY-91).

use std::env;

use esker_external::Connector;

use crate::{config::Config, exit::Usage};

/// The environment variables that name a proxy. The first that is set stands in for `outbound.proxy`.
const VARIABLES: [&str; 6] = [
    "ALL_PROXY",
    "all_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
];

/// The name and the value of the first of these variables that is not empty.
fn first_set(names: &[&'static str]) -> Option<(&'static str, String)> {
    let read = |name: &&'static str| Some((*name, env::var_os(name)?.to_string_lossy().into_owned()));
    names.iter().filter_map(read).find(|(_, value)| !value.is_empty())
}

/// The key or the variable that names the proxy, and the proxy's URL.
pub(crate) fn proxy(config: &Config) -> Option<(&'static str, String)> {
    match config.outbound.proxy.as_deref() {
        Some("none") => None,
        Some(url) => Some(("`outbound.proxy`", url.to_owned())),
        None => first_set(&VARIABLES),
    }
}

/// The connector for connections to other servers.
pub(crate) fn connector(config: &Config) -> Result<Connector, Usage> {
    let Some((source, url)) = proxy(config) else {
        return Ok(Connector::default());
    };
    let mut exceptions = config.outbound.no_proxy.clone();
    if config.outbound.proxy.is_none() {
        exceptions.extend(first_set(&["NO_PROXY", "no_proxy"]).map(|(_, hosts)| hosts));
    }
    Connector::with_proxy(&url, &exceptions.join(",")).map_err(|why| {
        Usage(format!(
            "{source}: {why}; to connect directly, set `outbound.proxy = \"none\"`"
        ))
    })
}

/// The connector for a relay's mirrors and web hooks. A relay without a proxy of its own takes that
/// of the main relay, so that it does not reveal the machine's address.
pub(crate) fn of_relay(config: &Config, main: &Config) -> Result<Connector, Usage> {
    connector(if config.outbound.proxy.is_none() {
        main
    } else {
        config
    })
}
