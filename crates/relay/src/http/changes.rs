//! `/changes`: the changes of the store as server-sent events (RELAY-15).
//!
//! Each server-sent event is called a *record* here, to tell it from a Nostr event. A record's id has the form
//! `OFFSET@EPOCH`.
//!
//! The request is translated into the `CHANGES` message of the WebSocket protocol, so the same limits and read policies
//! apply.

use std::sync::Arc;

use axum::{body::Body, response::Response};
use esker_events_api::ReasonPrefix;
use hyper::{
    StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
    http::request::Parts,
};
use serde_json::{Map, Value};

use super::{
    response::{allow_all_origins, plain},
    site::{Peer, Site},
};
use crate::{
    net::transport::event_stream::{EventStream, EventStreamOptions},
    protocol::{Relay, connection},
    reason::PrefixedReason,
};

/// The header in which a reconnecting browser sends the id of the last record that it got.
const LAST_RECORD: &str = "last-event-id";

/// Answers with the events that have arrived since a record, and then with each new one.
pub(super) async fn stream(site: &Site, peer: Peer, request: &Parts) -> Response {
    let last_record = request.headers.get(LAST_RECORD).and_then(|id| id.to_str().ok());
    let query = request.uri.query().unwrap_or_default();

    let mut response = match begin(Arc::clone(&site.relay), peer, query, last_record).await {
        Ok(response) => response,
        Err(reason) => {
            let status = match reason.prefix {
                Some(ReasonPrefix::BadRequest) => StatusCode::BAD_REQUEST,
                Some(ReasonPrefix::RateLimited) => StatusCode::TOO_MANY_REQUESTS,
                Some(ReasonPrefix::Error) => StatusCode::SERVICE_UNAVAILABLE,
                // `auth-required:`, `restricted:`, or the words of a read policy.
                _ => StatusCode::FORBIDDEN,
            };
            plain(status, format!("{reason}\n"))
        }
    };

    allow_all_origins(&mut response);
    response
}

/// Runs a `CHANGES` request in a task of its own, as if a WebSocket client had sent it. Returns the response once the
/// request is admitted.
async fn begin(
    relay: Arc<Relay>,
    peer: Peer,
    query: &str,
    last_record: Option<&str>,
) -> Result<Response, PrefixedReason> {
    let changes_request = changes_request(query, last_record)?;
    let end = relay.node.store.log().end().await;
    let settings = EventStreamOptions {
        epoch: end.map_err(|error| PrefixedReason::failure(&error))?.epoch(),
        is_live: changes_request["live"] == true,
        stall: relay.limits.stall_timeout(),
    };

    // The stream stands in for a WebSocket: its `source` yields the request, and its `sink` writes the relay's replies
    // into `body`. Its memory is charged to the connection's account.
    let stream = EventStream::new(&changes_request, settings, peer.permit.account());
    tokio::spawn(async move {
        // The stream has its own stall timeout, so the HTTP connection's time limit is suspended while it runs.
        peer.progress.suspend();
        let account = peer.permit.account();
        connection::serve(
            relay,
            Arc::clone(&peer.client),
            account,
            stream.source,
            stream.sink,
        )
        .await;
        peer.progress.note();
    });

    // The outer error means that the task ended without a reply. The inner one is the relay's refusal.
    let begun = stream.begun.await;
    begun.map_err(|_| PrefixedReason::error("the relay is shutting down"))??;

    let mut response = Response::new(Body::new(stream.body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Without this header, nginx would hold the events back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Builds the object of a `CHANGES` message from a query string. The id of the last record overrides `since`, because a
/// browser repeats its first URL when it reconnects.
fn changes_request(query: &str, last_record: Option<&str>) -> Result<Value, PrefixedReason> {
    let mut changes_request = Map::new();
    let mut since = None;
    let mut is_live = true;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match &*name {
            "filter" => {
                changes_request = serde_json::from_str(&value).map_err(|error| {
                    PrefixedReason::invalid(format!("`filter` is not a valid JSON filter: {error}"))
                })?;
            }
            "since" => since = Some(value.into_owned()),
            "live" => {
                is_live = value
                    .parse()
                    .map_err(|_| PrefixedReason::invalid("`live` must be true or false"))?;
            }
            _ => {
                return Err(PrefixedReason::invalid(format!(
                    "unknown parameter `{name}`; expected `filter`, `since` or `live`"
                )));
            }
        }
    }

    changes_request.insert("live".into(), is_live.into());
    if let Some(record) = last_record.map(str::to_owned).or(since) {
        let (offset, epoch) = match record.split_once('@') {
            Some((offset, epoch)) => (offset, Some(epoch)),
            None => (&*record, None),
        };
        let offset: u64 = offset
            .parse()
            .map_err(|_| PrefixedReason::invalid("`since` must be an offset, or the id of a record"))?;
        changes_request.insert("since".into(), offset.into());
        changes_request.extend(epoch.map(|epoch| ("epoch".into(), epoch.into())));
    }
    Ok(changes_request.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::changes_request;

    #[test]
    fn relay_15_a_request_names_a_filter_and_a_place() {
        for (query, last_record, expected) in [
            ("", None, json!({"live":true})),
            (
                "filter=%7B%22kinds%22%3A%5B1%5D%7D&since=7&live=false",
                None,
                json!({"kinds":[1],"since":7,"live":false}),
            ),
            (
                "since=7@00ff",
                None,
                json!({"since":7,"epoch":"00ff","live":true}),
            ),
            (
                "since=7",
                Some("9@00ff"),
                json!({"since":9,"epoch":"00ff","live":true}),
            ),
        ] {
            assert_eq!(changes_request(query, last_record), Ok(expected), "{query}");
        }
        for (query, reason) in [
            ("since=-1", "since"),
            ("since=x", "since"),
            ("filter=[]", "filter"),
            ("live=1", "live"),
            ("kinds=1", "kinds"),
        ] {
            let error = changes_request(query, None).unwrap_err().to_string();
            assert!(
                error.starts_with("invalid: ") && error.contains(reason),
                "{error}"
            );
        }
    }
}
