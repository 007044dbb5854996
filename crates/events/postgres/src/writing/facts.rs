//! Fetches the facts for a batch in one round trip (see `esker_events_api::facts`).

use std::sync::Arc;

use esker_db_postgres::{Error, HeldTransaction};
use esker_events_api::{
    Address, FactsRequest, Options,
    keys::{self, Secret, id_order},
};
use esker_nostr::{Event, EventFields};

use super::stored;
use crate::{
    parameters::Parameters,
    rows::{AT_ADDRESS, EVERYTHING, WITH_ID},
};

/// The number of requests that are read for an author and a target, newest first, because the newest decides. The others
/// stand in for requests that only share its key.
const REQUESTS: usize = 4;

/// The stored events that a [`FactsRequest`] for the batch includes, with their `seq`, and perhaps a few others that share a
/// key with them.
pub(crate) async fn fetch(
    transaction: &mut HeldTransaction,
    events: &[Arc<Event>],
    options: &Options,
    secret: Secret,
) -> Result<Vec<(i64, Arc<Event>)>, Error> {
    let FactsRequest { ids, addresses, .. } = FactsRequest::of(events);
    // The batch itself may remove requests.
    let requests = if options.revocable_deletions {
        REQUESTS + ids.len()
    } else {
        REQUESTS
    };
    let mut parameters = Parameters::default();
    let ids = parameters.bigints(ids.iter().map(|id| id_order(*id)).collect());
    let addresses = addresses.iter().map(|address| secret.address(address));
    let addresses = parameters.bigints(addresses.collect());
    let (authors, targets) = requests_about(events, secret).into_iter().unzip();
    let (authors, targets) = (parameters.bigints(authors), parameters.bigints(targets));
    let sql = format!(
        "SELECT e.seq, e.json FROM (\
           SELECT f.seq FROM unnest({ids}) AS p (value) CROSS JOIN LATERAL {WITH_ID} f \
           UNION SELECT f.seq FROM unnest({addresses}) AS p (value) CROSS JOIN LATERAL {AT_ADDRESS} f \
           UNION SELECT f.seq FROM unnest({authors}, {targets}) AS r (author, target) CROSS JOIN LATERAL (\
             SELECT seq FROM {{schema}}.event_requests x WHERE x.author = r.author AND x.target = r.target \
             ORDER BY x.time DESC LIMIT {requests}) f\
         ) found CROSS JOIN LATERAL (SELECT seq, json FROM {{schema}}.events x WHERE x.seq = found.seq LIMIT 1) e"
    );
    let rows = transaction.query(&sql, &parameters.list()).await?;
    stored::events(&rows)
}

/// The authors and targets of the requests that could keep the events out.
fn requests_about(events: &[Arc<Event>], secret: Secret) -> Vec<(i64, i64)> {
    let mut requests = Vec::with_capacity(events.len() * 2);
    for event in events {
        let owner = keys::author(event.owner());
        let address = Address::of(event).map(|address| secret.deleted_address(&address));
        let targets = [Some(secret.deleted_id(event.id())), address, Some(EVERYTHING)];
        requests.extend(targets.into_iter().flatten().map(|target| (owner, target)));
    }
    requests.sort_unstable();
    requests.dedup();
    requests
}
