//! `PUT /report`: takes a report about files (BUD-09).

use std::sync::Arc;

use axum::{
    body::{Body, to_bytes},
    response::{IntoResponse as _, Response},
};
use esker_events_api::{Outcome, ReasonPrefix};
use esker_nostr::{Event, EventFields as _};
use hyper::{StatusCode, http::request::Parts};

use super::{FileRefusal, RefusalReason, routes::parse_hash};
use crate::{
    http::{Peer, Site},
    kinds::REPORT,
    policy::Verdict,
};

const REPORT_BYTES_MAX: usize = 16 << 10;

/// Stores a report as if its author had published it.
pub(super) async fn report(site: &Site, request: &Parts, body: Body) -> Result<Response, FileRefusal> {
    let wrong = |reason: String| FileRefusal::new(RefusalReason::Malformed, reason);
    let json = to_bytes(body, REPORT_BYTES_MAX)
        .await
        .map_err(|_| wrong(format!("a report has at most {REPORT_BYTES_MAX} bytes")))?;
    let event = Event::parse(&json).map_err(|error| wrong(format!("the report is invalid: {error}")))?;

    if event.kind() != REPORT || !crate::tags::values(&event, "x").any(|hash| parse_hash(hash).is_some()) {
        return Err(wrong(format!(
            "a report is an event of kind {REPORT} with the files' hashes in `x` tags"
        )));
    }
    event
        .verify()
        .map_err(|error| wrong(format!("the report is invalid: {error}")))?;
    // The rules of rooms apply only to events that arrive over the WebSocket.
    if event.tags().any(|tag| tag.name() == "h") {
        return Err(wrong("publish a report for a room to the relay itself".into()));
    }

    let client = request.extensions.get::<Peer>().map(|peer| &peer.client);
    if let Verdict::Refuse { message, .. } = site.relay.policies.decide(client, &event).await {
        let message = crate::reason::PrefixedReason::parse(message);
        let reason = match message.prefix {
            Some(ReasonPrefix::RateLimited) => RefusalReason::Rate,
            _ => RefusalReason::NotAllowed,
        };
        return Err(FileRefusal::new(reason, message));
    }

    match site
        .node
        .store
        .insert_batch(vec![site.node.mark_reply(Arc::new(event))])
        .await
        .remove(0)
    {
        Outcome::Stored | Outcome::Duplicate => Ok(StatusCode::OK.into_response()),
        Outcome::Failed(reason) => Err(esker_events_api::Error::Engine(reason.into()).into()),
        _ => Err(wrong("the report has expired, or was withdrawn".into())),
    }
}
