//! The status of each service, on whichever node it runs (RELAY-66).
//!
//! The leader saves the statuses of its own services in the store, so that the console of every node can show
//! them.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Service, Services};
use crate::node::Node;

/// The name of the leader's statuses among the states of the event store.
pub(crate) const STATE: &str = "relay.services";

/// The pause between two checks for a changed status.
const PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Health {
    Working,
    /// The service runs, but is behind with its work.
    Lagging,
    /// The service runs again after a recent failure.
    Unsteady,
    /// The service cannot do its work at the moment.
    Failing,
    Finished,
    /// The service does not run on this node.
    Elsewhere,
}

/// The line that the console shows for one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) name: String,
    pub(crate) health: Health,
    pub(crate) text: String,
}

/// The leader's name, and the statuses of the services that only it runs.
type SavedStatuses = (String, Vec<Status>);

impl Services {
    /// Saves the statuses for the other nodes whenever they change. It never returns.
    pub(super) async fn share_statuses(&self, node: &Node) {
        let mut saved = Vec::new();
        loop {
            sleep(PAUSE).await;
            let own = self.list.iter().filter(|service| service.is_for_leader);
            let statuses: Vec<_> = own.map(|service| service.report()).collect();
            if statuses != saved {
                let state = serde_json::to_vec(&(self.leadership.name(), &statuses)).ok();
                match node.store.log().save_state(STATE.to_owned(), state).await {
                    Ok(()) => saved = statuses,
                    Err(error) => tracing::debug!(%error, "cannot save the statuses of the services"),
                }
            }
        }
    }

    /// Returns the status of every service. `leader` is the name of the node that leads now.
    pub(crate) async fn statuses(
        &self,
        node: &Node,
        leader: Option<&str>,
    ) -> Result<Vec<Status>, esker_events_api::Error> {
        // The statuses that a former leader has saved are ignored.
        let state = node.store.log().state_of(STATE.to_owned()).await?;
        let saved = state.and_then(|state| serde_json::from_slice::<SavedStatuses>(&state).ok());
        let mut saved = saved
            .filter(|(name, _)| Some(&**name) == leader)
            .unwrap_or_default()
            .1;

        let status = |service: &Arc<Service>| {
            let own = service.report();
            if own.health != Health::Elsewhere {
                return own;
            }

            // Two services may have the same name, such as two that sync with the same remote relay. So each saved
            // status is used once.
            if let Some(index) = saved.iter().position(|status| status.name == own.name) {
                return saved.remove(index);
            }

            let text = match leader {
                Some(_) => "the leader has not reported on it",
                None => "waits until a node becomes the leader",
            };
            Status {
                text: text.into(),
                ..own
            }
        };

        Ok(self.list.iter().map(status).collect())
    }
}
