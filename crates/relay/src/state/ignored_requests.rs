//! Carries out the stored requests to vanish that name this relay, but are not in force (RELAY-225).
//!
//! A store decides about a request when it arrives, by the URLs that it knows then. The relay may have gained
//! a URL since, or the request may have come from a command without the relay's configuration.
//!
//! A request is *in force*, or *honoured*, once the store has acted on it.

use std::{collections::HashSet, sync::Arc};

use esker_events::TurnError;
use esker_events_api::{Outcome, vanish};
use esker_nostr::{Event, EventFields as _};

use super::vanish::stored_after;
use crate::{node::Node, services::ServiceError};

const REMEDY: &str =
    "give both stores one database handle, and set the store's `relay_urls` to `Info::all_urls`";

/// Stores each ignored request again, and warns of those that still have no effect.
pub(super) async fn carry_out(node: &Node) -> Result<(), ServiceError> {
    let ignored_requests = ignored(node).await?;
    if ignored_requests.is_empty() {
        return Ok(());
    }

    let mut carried_out = 0;
    for request in ignored_requests {
        match store_again(node, request).await {
            Ok(is_stored) => carried_out += u64::from(is_stored),
            // The event store and the coordination store were opened separately, so they cannot share a
            // transaction. The warning below gives the remedy.
            Err(TurnError::Separate) => break,
            Err(error) => return Err(error.into()),
        }
    }

    if carried_out > 0 {
        tracing::info!(
            requests = carried_out,
            "stored earlier requests to vanish again, because they name this relay"
        );
    }

    let requests = ignored(node).await?.len();
    if requests > 0 {
        tracing::warn!(
            requests,
            "requests to vanish name this relay, but are not in force; {REMEDY}"
        );
    }
    Ok(())
}

/// Returns the stored requests that name one of the relay's URLs, but are not in force.
async fn ignored(node: &Node) -> Result<Vec<Arc<Event>>, esker_events_api::Error> {
    let urls = node.settings().rules.info.all_urls();
    // The store's quarantine interface is needed only because it lists the requests that are in force.
    let Some(quarantine) = node.store.quarantine().filter(|_| !urls.is_empty()) else {
        return Ok(Vec::new());
    };

    // In this order, a request that arrives between the two reads is not taken for an ignored one.
    let mut requests = stored_after(node, 0).await?;
    let in_force: HashSet<_> = quarantine.honoured_requests().await?.into_iter().collect();

    // A request for all relays does not depend on the URLs, so storing it again would change nothing.
    requests.retain(|(offset, request)| {
        !in_force.contains(offset) && !vanish::names_all_relays(request) && vanish::honours(request, &urls)
    });
    Ok(requests.into_iter().map(|(_, request)| request).collect())
}

/// Removes a request and stores it again in one commit, so that it has every effect of a new one. Returns
/// `false` if the store no longer has or takes the request.
async fn store_again(node: &Node, request: Arc<Event>) -> Result<bool, TurnError> {
    let mut turn = node.begin_short().await?;
    if turn.delete([request.id()]).await? == 0 {
        return Ok(false);
    }

    // A request that is refused now has expired, or is covered by a newer one.
    let outcomes = turn.insert_verified(vec![request]).await?;
    turn.commit().await?;
    Ok(outcomes == [Outcome::Stored])
}
