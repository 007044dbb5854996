//! Collects the lines of the health report about hidden events of rooms: orphans, held replies, and the events of
//! deleted rooms.

use crate::{finding::Finding, node::Node, services::ServiceError};

pub(super) async fn findings(node: &Node) -> Result<Vec<Finding>, ServiceError> {
    let mut findings = Vec::new();
    findings.extend(super::orphans::finding(node));
    findings.extend(super::held::finding(node).await?);
    findings.extend(super::deletion::finding(node).await?);
    Ok(findings)
}
