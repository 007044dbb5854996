//! Checks the standbys that a relay reads from.

use std::time::Duration;

use esker_db_postgres::Error;
use tokio::time::timeout;

use super::{Check, Finding, ServerState};

const REPLICA: Check = Check("read replica");

/// A frozen standby accepts connections, and would delay the report by two operation timeouts.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn check(read_urls: &[String], primary: Option<&ServerState>) -> Vec<Finding> {
    // The list may name all servers, so that it stays right after a fail-over. The primary is then no mistake.
    let listed_primary = primary.filter(|_| read_urls.len() > 1);
    let mut findings = Vec::new();
    for (number, url) in (1..).zip(read_urls) {
        let server = timeout(REPLICA_TIMEOUT, ServerState::read(url)).await;
        findings.push(replica(number, server.ok(), listed_primary));
    }
    findings
}

/// Checks one entry of `postgres.read_urls`. `server` is `None` if it has not answered in time.
fn replica(
    number: usize,
    server: Option<Result<ServerState, Error>>,
    listed_primary: Option<&ServerState>,
) -> Finding {
    const START_IT: &str = "start the standby, or remove the entry";
    let name = format!("entry {number} of `postgres.read_urls`");
    let Some(server) = server else {
        return REPLICA
            .warning(format!("{name} has not answered for {REPLICA_TIMEOUT:?}"))
            .remedy(START_IT);
    };

    match server {
        Err(error) => REPLICA.warning(format!("{name}: {error}")).remedy(START_IT),
        // The time of a server's start identifies it.
        Ok(server)
            if listed_primary.is_some_and(|primary| primary.text("started") == server.text("started")) =>
        {
            REPLICA.ok(format!("{name} is the primary, and is used once it is a standby"))
        }
        Ok(server) if !server.is_standby => REPLICA
            .warning(format!("{name} is not a standby"))
            .remedy("remove the entry"),
        Ok(server) if server.is_off("hot_standby_feedback") => REPLICA
            .warning(format!("{name} may cancel long queries"))
            .remedy(server.advice_to_turn_on("hot_standby_feedback")),
        Ok(_) => REPLICA.ok(format!("{name} is a standby, with `hot_standby_feedback` on")),
    }
}
