//! The changes that operators make with the forms of their pages.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::{body::Bytes, extract::State, response::Response};
use hyper::{HeaderMap, StatusCode, Uri, header::REFERER, http::uri::PathAndQuery};

use super::session::{Operator, see};
use crate::{
    administration::{Change, Subject, Value},
    http::html,
    relay::Relay,
};

/// The time for which a page waits for the removal of events, so that it can tell how many there were.
const REMOVAL: Duration = Duration::from_secs(2);

fn fields(body: &Bytes) -> HashMap<String, String> {
    form_urlencoded::parse(body).into_owned().collect()
}

/// `POST /admin/change`: changes the setting of one entry.
pub(super) async fn change(
    State(relay): State<Arc<Relay>>,
    Operator(by): Operator,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut fields = fields(&body);
    let mut field = |name| fields.remove(name).unwrap_or_default();
    let (subject, decision, reason) = (field("subject"), field("decision"), field("reason"));
    let value = match &*decision {
        "allow" => Some(Value::Allowed(reason)),
        "deny" => Some(Value::Denied(reason)),
        "text" => Some(Value::Text(reason)),
        "clear" => None,
        _ => return html::problem(StatusCode::BAD_REQUEST, "The form contains an unknown decision."),
    };
    let Some(subject) = Subject::named(&subject) else {
        return html::problem(StatusCode::BAD_REQUEST, "The form contains an unknown subject.");
    };
    let entry = match subject {
        // The two parts have fields of their own in the form for a new one.
        Subject::Right => format!("{} {}", field("entry"), field("right")),
        _ => field("entry"),
    };
    let change = Change {
        subject,
        entry,
        value,
    };
    make(&relay, by, change, &headers).await
}

/// `POST /admin/undo`: brings the setting back that was there before a change.
pub(super) async fn undo(
    State(relay): State<Arc<Relay>>,
    Operator(by): Operator,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let offset = fields(&body).get("change").and_then(|offset| offset.parse().ok());
    let undoing = offset.and_then(|offset| relay.administration.undoing(offset));
    match undoing {
        Some(change) => make(&relay, by, change, &headers).await,
        None => html::problem(StatusCode::NOT_FOUND, "This change is no longer in the list."),
    }
}

async fn make(relay: &Relay, by: esker_nostr::PublicKey, change: Change, headers: &HeaderMap) -> Response {
    match relay.administration.change(by, change).await {
        Ok(offset) => {
            // Otherwise the page shows events that are about to go.
            let _ = tokio::time::timeout(REMOVAL, relay.administration.removed(offset)).await;
            see(&page_before(headers))
        }
        Err(error) => html::problem(StatusCode::BAD_REQUEST, &format!("Nothing was changed: {error}.")),
    }
}

/// The path of the page with the form.
fn page_before(headers: &HeaderMap) -> String {
    let referer = headers.get(REFERER).and_then(|value| value.to_str().ok());
    let uri = referer.and_then(|referer| referer.parse::<Uri>().ok());
    let path = uri
        .as_ref()
        .and_then(|uri| uri.path_and_query())
        .map(PathAndQuery::as_str);
    path.filter(|path| path.starts_with("/admin"))
        .unwrap_or("/admin")
        .to_owned()
}
