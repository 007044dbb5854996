//! Collects the lines of the health report about hidden events of rooms (NIP-29 groups).
//!
//! Events are hidden if they name a room that does not exist (`orphans`), if they are replies that wait for a
//! missing parent which may be private (`held`), or if their room is deleted (`deletion`).

use crate::{finding::Finding, node::Node, services::ServiceError};

pub(super) async fn findings(node: &Node) -> Result<Vec<Finding>, ServiceError> {
    let mut findings = Vec::new();
    findings.extend(super::orphans::finding(node));
    findings.extend(super::held::finding(node).await?);
    findings.extend(super::deletion::finding(node).await?);
    Ok(findings)
}
