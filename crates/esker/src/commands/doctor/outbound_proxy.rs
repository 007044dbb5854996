//! Checks the proxy for outgoing connections (RELAY-91).

use esker_external::Connector;

use super::{Check, Finding, http::in_time};
use crate::{config::Config, outbound};

const PROXY: Check = Check("outbound proxy");

/// Opens a connection to the proxy, if there is one, and sends no request.
pub(super) async fn check(config: &Config) -> Option<Finding> {
    outbound::warn_of_unused_variable(config);
    let (_scheme, server) = config.outbound.proxy.as_ref()?.split_once("://")?;

    // Any proxy, even a SOCKS one, is addressed as `http://`, because only the TCP connection is tested.
    let url = format!("http://{server}");
    let connected = in_time(async { Ok(Connector::default().connect(&url).await?) }).await;
    Some(match connected {
        Ok(_) => PROXY.ok("it accepts connections"),
        Err(error) => PROXY
            .problem(format!(
                "cannot reach it, so mirrors, web hooks and sync fail: {error:#}"
            ))
            .remedy("start that proxy, or correct `outbound.proxy`"),
    })
}
