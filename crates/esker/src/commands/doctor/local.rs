//! Checks the relay on its own port: whether it runs, has this configuration, and can store events.

use std::net::SocketAddr;

use esker_external::Connector;
use serde_json::Value;

use super::{Check, Finding, Status, http::Server};
use crate::{commands::admin::reachable, config::Config, package, public_url::PublicUrl};

const RELAY: Check = Check("relay");

/// The relay at its listening address. Requests name the host of `url`, as those from a proxy would.
fn server(address: SocketAddr, url: Option<PublicUrl>) -> Server {
    Server {
        url: url.unwrap_or_else(|| PublicUrl {
            is_encrypted: false,
            host: "localhost".to_owned(),
            port: address.port(),
            path: String::new(),
        }),
        address: Some(address),
        connector: Connector::default(),
    }
}

/// The health report of the relay on this machine.
pub(crate) async fn health_report(listen: SocketAddr, url: Option<PublicUrl>) -> Option<Vec<Finding>> {
    let response = server(reachable(listen), url).get("/admin/health").await.ok()?;
    serde_json::from_value(response.json()["checks"].take()).ok()
}

/// Adds the findings of the relay's own health report.
///
/// Where `doctor` has a check of the same name, the relay's finding replaces it if it needs attention, unless `doctor`
/// has found a problem itself.
pub(super) async fn add_report(findings: &mut Vec<Finding>, listen: SocketAddr, url: Option<PublicUrl>) {
    let Some(report) = health_report(listen, url).await else {
        return findings
            .push(Check("health").skipped("the relay gives its report only to a private address"));
    };

    for reported in report {
        match findings.iter_mut().find(|own| own.check == reported.check) {
            Some(own) if reported.needs_attention() && own.status != Status::Problem => {
                *own = reported;
            }
            Some(_) => {}
            None => findings.push(reported),
        }
    }
}

/// Checks that a relay answers at `listen`, runs with this configuration, and is ready. Returns the finding, and the
/// relay's information document (NIP-11) if it answers.
pub(super) async fn check(
    config: &Config,
    listen: SocketAddr,
    url: Option<PublicUrl>,
) -> (Finding, Option<Value>) {
    if listen.port() == 0 {
        let finding = RELAY.skipped("`listen` has port 0, so the relay's port is unknown");
        return (finding.remedy("pass `--set listen=ADDRESS:PORT`"), None);
    }

    let address = reachable(listen);
    let has_url = url.is_some();
    let server = server(address, url);
    let start_command = package::start(config.file());
    let response = match server.document().await {
        Ok(response) => response,
        Err(error) => {
            let finding = RELAY.problem(format!("no relay answers at {address}: {error:#}"));
            return (
                finding.remedy(format!("start it with `{start_command}`, and read its log")),
                None,
            );
        }
    };

    let restart = format!("restart the relay with `{start_command}`");
    let Some(document) = response.document() else {
        let found = format!(
            "{address} answers {}, without an information document",
            response.status
        );
        let remedy = format!("{restart}; if another program has this port, change `listen`");
        return (RELAY.problem(found).remedy(remedy), None);
    };

    // A relay that has another operator key, or does not know the URL's host, was started with another configuration.
    let stale = |key| {
        let found = format!("the relay at {address} runs with another `{key}` than this configuration");
        RELAY.problem(found).remedy(&restart)
    };
    let finding = if document["pubkey"].as_str().unwrap_or_default() != config.info().pubkey {
        stale("relay.pubkey")
    } else if has_url
        && server
            .proxy_check()
            .await
            .is_ok_and(|seen| seen.json()["knows_host"] == false)
    {
        stale("relay.url")
    } else if server
        .get("/readyz")
        .await
        .is_ok_and(|ready| ready.status.is_success())
    {
        RELAY.ok(format!("it runs at {address}, and can store events"))
    } else {
        RELAY
            .problem(format!(
                "the relay at {address} cannot store events, or is shutting down"
            ))
            .remedy("its log names the cause; with the package, run `journalctl -u esker`")
    };

    (finding, Some(document))
}
