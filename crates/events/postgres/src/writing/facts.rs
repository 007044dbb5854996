//! Fetches the [facts](esker_events_api::facts) for a batch of incoming events. This usually takes one round trip.
//!
//! `event_requests` has an index row for each target of a request: the [lookup key](keys) of an id or an address, or
//! [`EVERYTHING`] for a request to vanish.

use std::sync::Arc;

use esker_db_postgres::{Error, OpenTransaction, Parameter};
use esker_events_api::{
    Address, FactsRequest,
    facts::UnreadableRequest,
    keys::{self, Secret, id_order},
    vanish,
};
use esker_nostr::{Event, EventFields, kind};
use tokio_postgres::{Row, types::Type};

use super::{SharedState, stored};
use crate::rows::{AT_ADDRESS, EVERYTHING, WITH_ID};

/// How many deletion requests are read for an author and a target, newest first. The newest decides, and the
/// others are read in case it only shares the key by collision.
const REQUESTS: usize = 4;

/// Selects the index rows of the requests whose `seq` is among `$2` and whose author is among `$1`.
const UNREADABLE: &str =
    "SELECT author, target, time FROM {schema}.event_requests WHERE author = ANY ($1) AND seq = ANY ($2)";

/// The statement that finds the stored events of a batch's [`FactsRequest`], and perhaps a few whose keys collide.
pub(crate) struct FactsQuery {
    sql: String,
    /// The statement's parameters: the keys of ids, of addresses, of the requests' authors, and of their targets.
    keys: [Vec<i64>; 4],
}

impl FactsQuery {
    pub(crate) fn new(events: &[Arc<Event>], shared: &SharedState) -> Self {
        let secret = shared.secret;
        let FactsRequest { ids, addresses, .. } = FactsRequest::of(events);

        // With revocable deletions, a request can itself be deleted. The batch may thus delete the newest requests, at
        // most one for each id that it names. Older requests then decide, so more of them are read.
        let requests = if shared.options.revocable_deletions {
            REQUESTS + ids.len()
        } else {
            REQUESTS
        };

        let ids = ids.iter().map(|id| id_order(*id)).collect();
        let addresses = addresses.iter().map(|address| secret.address(address)).collect();
        let (authors, targets) = requests_about(events, secret).into_iter().unzip();

        // The three branches find the `seq` of the events with the ids, of the events at the addresses, and of the
        // newest requests for each author and target. The left join adds each event's JSON, and keeps a `seq` whose
        // event is missing.
        let sql = format!(
            "SELECT found.seq, e.json, e.checksum FROM (\
               SELECT f.seq FROM unnest($1) AS p (value) CROSS JOIN LATERAL {WITH_ID} f \
               UNION SELECT f.seq FROM unnest($2) AS p (value) CROSS JOIN LATERAL {AT_ADDRESS} f \
               UNION SELECT f.seq FROM unnest($3, $4) AS r (author, target) CROSS JOIN LATERAL (\
                 SELECT seq FROM {{schema}}.event_requests x WHERE x.author = r.author AND x.target = r.target \
                 ORDER BY x.time DESC LIMIT {requests}) f\
             ) found LEFT JOIN LATERAL (SELECT json, checksum FROM {{schema}}.events x WHERE x.seq = found.seq LIMIT 1) e ON true"
        );
        Self {
            sql,
            keys: [ids, addresses, authors, targets],
        }
    }

    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 4] {
        self.keys.each_ref().map(|keys| (keys as _, Type::INT8_ARRAY))
    }
}

/// The result of a [`FactsQuery`].
pub(crate) struct FetchedFacts {
    /// The stored events, with their `seq`.
    pub(crate) stored: Vec<(i64, Arc<Event>)>,
    /// The requests that are known only by their index rows, and that still keep events out. These are damaged
    /// requests, and requests to vanish that were honoured when the store had another relay URL.
    pub(crate) unreadable: Vec<UnreadableRequest>,
}

/// Executes the [`FactsQuery`] for some events, unless the caller has its rows already.
pub(crate) async fn fetch(
    transaction: &mut OpenTransaction,
    events: &[Arc<Event>],
    shared: &SharedState,
    prefetched: Option<Vec<Row>>,
) -> Result<FetchedFacts, Error> {
    let options = &shared.options;
    let secret = shared.secret;
    let rows = if let Some(rows) = prefetched {
        rows
    } else {
        let query = FactsQuery::new(events, shared);
        transaction.query(query.sql(), &query.parameters()).await?
    };
    // This leaves out the damaged events, and records them in `shared.damage`.
    let stored = stored::events(&rows, &shared.damage)?;

    let relay_urls = &options.relay_urls;
    let names_other_url = |event: &Event| event.kind() == kind::VANISH && !vanish::honours(event, relay_urls);

    // Usually every row is intact, and no request names another URL.
    if stored.len() == rows.len() && !stored.iter().any(|(_, event)| names_other_url(event)) {
        return Ok(FetchedFacts {
            stored,
            unreadable: Vec::new(),
        });
    }

    // Damaged requests and those for another URL must still block events, so read their index rows. `seqs` keeps the
    // rows that are absent from `stored` or that name another URL.
    let mut seqs: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
    seqs.retain(|seq| {
        stored
            .iter()
            .all(|(other, event)| other != seq || names_other_url(event))
    });

    let owners: Vec<i64> = events.iter().map(|event| keys::author(event.owner())).collect();
    let parameters = [(&owners as _, Type::INT8_ARRAY), (&seqs as _, Type::INT8_ARRAY)];
    let request = |row: &Row| UnreadableRequest {
        secret,
        author: row.get(0),
        target: Some(row.get(1)).filter(|target| *target != EVERYTHING),
        time: row.get(2),
    };
    let unreadable = transaction.query(UNREADABLE, &parameters).await?;
    Ok(FetchedFacts {
        stored,
        unreadable: unreadable.iter().map(request).collect(),
    })
}

/// Returns the keys of the author and the target of each request that could keep one of the events out: a request by
/// its owner for its id, for its address, or to vanish.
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
