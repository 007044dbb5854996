//! Fetches the owners' history for a command (RELAY-252).

use std::sync::Arc;

use esker_external::Connector;

use super::{Administration, CommandError};
use crate::{
    community,
    handlers::Handlers,
    mirrors::{self, HistoryReport},
    policy::Policies,
};

impl Administration {
    /// Fetches once what a relay with `Personal::fetch_history` mirrors, under the relay's built-in policies.
    pub async fn fetch_history(&self, connector: &Connector) -> Result<HistoryReport, CommandError> {
        let node = &self.node;
        node.refresh().await?;
        self.readership().await?.record().await?;

        let handlers = Handlers::new(node, community::handlers(), Vec::new());
        let added = [vec![handlers.policy()], community::policies(node)].concat();
        let policies = Arc::new(Policies::new(node, added));
        Ok(mirrors::fetch_history(node, &policies, connector).await?)
    }
}
