//! Checks the proxy for outgoing connections (RELAY-91).

use esker_external::Connector;

use super::{Check, Finding, http::with_timeout};
use crate::{config::Config, exit::Usage, outbound};

const PROXY: Check = Check("outbound proxy");

/// Opens a connection to the proxy, if there is one, and sends no request.
pub(super) async fn check(config: &Config) -> Option<Finding> {
    let (source, url) = outbound::proxy(config)?;
    if let Err(Usage(why)) = outbound::connector(config) {
        return Some(PROXY.problem(why).remedy(format!("correct {source}")));
    }
    let (_scheme, server) = url.split_once("://")?;

    // Any proxy, even a SOCKS one, is addressed as `http://`, because only the TCP connection is tested.
    let url = format!("http://{server}");
    let connected = with_timeout(async { Ok(Connector::default().connect(&url).await?) }).await;
    Some(match connected {
        Ok(_) => PROXY.ok("it accepts connections"),
        Err(error) => PROXY
            .problem(format!(
                "cannot reach it, so mirrors, web hooks and sync fail: {error:#}"
            ))
            .remedy(format!("start that proxy, or correct {source}")),
    })
}
