//! The management of the relay by programs (NIP-86, RELAY-10).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use axum::{
    body::{Body, to_bytes},
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use esker_nostr::{EventFields as _, EventId, Filter, PublicKey};
use hyper::{
    Method, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::{admin::look, authorization, pages};
use crate::{
    administration::{Call, Change, METHODS, Subject, Value},
    relay::Relay,
    text::excerpt,
};

const RPC: &str = "application/nostr+json+rpc";

/// The most bytes of a call.
const CALL_MAX: usize = 64 << 10;

/// The kind of reports (NIP-56).
const REPORT: u16 = 1984;

/// The newest reports that are looked at, and the events that count of each.
const REPORTS: u64 = 1000;
const REPORTED: usize = 5;

#[derive(Deserialize)]
struct Question {
    method: String,
    #[serde(default)]
    params: Vec<Json>,
}

/// True for a call, signed or not.
pub(super) fn is_call(request: &Request) -> bool {
    let media = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    request.method() == Method::POST && media.is_some_and(|media| media.starts_with(RPC.as_bytes()))
}

/// Answers a call at the relay's endpoint, and passes on every other request.
pub(super) async fn calls(State(relay): State<Arc<Relay>>, request: Request, next: Next) -> Response {
    if !is_call(&request) {
        return next.run(request).await;
    }
    if !relay.endpoint.is_at(request.uri().path()) {
        return pages::no_relay_here(&relay);
    }
    let (status, answer) = match answer(&relay, request).await {
        Ok(result) => (StatusCode::OK, json!({ "result": result })),
        Err((status, error)) => (status, json!({ "error": error })),
    };
    let mut response = Response::new(Body::from(answer.to_string()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    pages::allow_all_origins(&mut response);
    response
}

async fn answer(relay: &Relay, request: Request) -> Result<Json, (StatusCode, String)> {
    let (parts, body) = request.into_parts();
    let refuse = |status| move |error: String| (status, error);
    let body = to_bytes(body, CALL_MAX).await;
    let body = body.map_err(|_| format!("the request is too large: the limit is {CALL_MAX} bytes"));
    let body = body.map_err(refuse(StatusCode::PAYLOAD_TOO_LARGE))?;
    let target = (&parts.method, parts.uri.path());
    let by = authorization::signer(relay, target, &parts.headers, &body);
    let by = by.map_err(refuse(StatusCode::UNAUTHORIZED))?;
    if !relay.administration.is_operator(&by) {
        let error = "this key is not an operator of this relay; ask an admin to give it a role";
        return Err((StatusCode::FORBIDDEN, error.into()));
    }
    let question: Question = serde_json::from_slice(&body)
        .map_err(|error| {
            format!("the request must have the form `{{\"method\":\"…\",\"params\":[…]}}`: {error}")
        })
        .map_err(refuse(StatusCode::BAD_REQUEST))?;
    // A refused call is an answer too.
    call(relay, by, &question).await.map_err(refuse(StatusCode::OK))
}

async fn call(relay: &Relay, by: PublicKey, question: &Question) -> Result<Json, String> {
    let Question { method, params } = question;
    let known = METHODS.iter().find(|(name, _)| name == method);
    let (_, call) =
        known.ok_or_else(|| format!("unknown method `{method}`; call `supportedmethods` for a list"))?;
    let parameter = |index: usize| match params.get(index) {
        Some(Json::String(text)) => Some(text.clone()),
        Some(Json::Number(number)) => Some(number.to_string()),
        _ => None,
    };
    let needed = |index| parameter(index).ok_or_else(|| format!("`{method}` needs {} parameters", index + 1));
    let entry = || needed(0);
    let right = || Ok::<_, String>(format!("{} {}", needed(0)?, needed(1)?));
    let reason = parameter(1).unwrap_or_default();
    let set = async |subject, entry, value| {
        let change = Change {
            subject,
            entry,
            value,
        };
        let changed = relay.administration.change(by, change).await;
        changed.map(|_| json!(true)).map_err(|error| error.to_string())
    };
    let list = |subject, field: &str, is_listed: fn(&Value) -> bool| {
        let state = relay.administration.state();
        let entries = state.entries(subject).filter(|(_, value)| is_listed(value));
        let object = |(entry, value): (&str, &Value)| json!({ field: entry, "reason": value.text() });
        Ok(entries.map(object).collect())
    };
    // Only what was allowed is taken back by `unallow…`, and only what was denied by `un…`.
    let is_now = |subject, entry: &str, is: fn(&Value) -> bool| {
        let change = Change {
            subject,
            entry: entry.to_owned(),
            value: None,
        }
        .checked()?;
        Ok::<_, String>(
            relay
                .administration
                .state()
                .get(subject, &change.entry)
                .is_some_and(is),
        )
    };
    match *call {
        Call::Methods => Ok(relay.administration.methods_of(&by).into()),
        Call::Allow(subject) => set(subject, entry()?, Some(Value::Allowed(reason))).await,
        Call::Deny(subject) => set(subject, entry()?, Some(Value::Denied(reason))).await,
        Call::Unallow(subject) if is_now(subject, &entry()?, is_allowed)? => {
            set(subject, entry()?, None).await
        }
        Call::Undeny(subject) if is_now(subject, &entry()?, is_denied)? => set(subject, entry()?, None).await,
        Call::Unallow(_) | Call::Undeny(_) => Ok(json!(true)),
        Call::Allowed(subject, field) => list(subject, field, is_allowed),
        Call::Denied(subject, field) => list(subject, field, is_denied),
        Call::AllowedKinds => Ok(relay.administration.kinds(true).into()),
        Call::DeniedKinds => Ok(relay.administration.kinds(false).into()),
        Call::Reported => reported(relay).await,
        Call::Describe(name) => set(Subject::Relay, name.into(), Some(Value::Text(entry()?))).await,
        Call::Role => {
            let texts = [1, 2].map(|index| parameter(index).unwrap_or_default());
            let text = texts.join(": ");
            let text = text.trim_matches([':', ' ']).to_owned();
            set(Subject::Role, entry()?, Some(Value::Text(text))).await
        }
        Call::DeleteRole => set(Subject::Role, entry()?, None).await,
        Call::Give => set(Subject::Right, right()?, Some(Value::Allowed(String::new()))).await,
        Call::Take => set(Subject::Right, right()?, None).await,
        Call::Given => Ok(given(relay)),
    }
}

fn is_allowed(value: &Value) -> bool {
    matches!(value, Value::Allowed(_))
}

fn is_denied(value: &Value) -> bool {
    matches!(value, Value::Denied(_))
}

/// The keys with the methods that were given to them.
fn given(relay: &Relay) -> Json {
    let mut methods: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let state = relay.administration.state();
    for (right, _) in state.entries(Subject::Right) {
        if let Some((key, method)) = right.split_once(' ')
            && METHODS.iter().any(|(name, _)| *name == method)
        {
            methods.entry(key.to_owned()).or_default().push(method.to_owned());
        }
    }
    let object = |(key, methods)| json!({ "pubkey": key, "methods": methods });
    methods.into_iter().map(object).collect()
}

async fn reported(relay: &Relay) -> Result<Json, String> {
    let reports = reports(relay).await.map_err(|error| error.to_string())?;
    let object = |report: Report| json!({ "id": report.event.to_string(), "reason": report.reason });
    Ok(reports.into_iter().map(object).collect())
}

/// An event that clients have reported.
pub(super) struct Report {
    pub(super) event: EventId,
    /// The reason in the latest report.
    pub(super) reason: String,
    reporters: HashSet<PublicKey>,
}

/// The stored events that clients have reported and no operator has decided about. Those with the most reporters come first.
pub(super) async fn reports(relay: &Relay) -> Result<Vec<Report>, esker_events_api::Error> {
    let filter = Filter {
        kinds: Some([REPORT].into_iter().collect()),
        limit: Some(REPORTS),
        ..Filter::default()
    };
    let mut reported: HashMap<EventId, Report> = HashMap::new();
    look::each(relay, filter, |report| {
        let tags = report.tags().filter(|tag| tag.name() == "e").take(REPORTED);
        for (event, tag) in tags.filter_map(|tag| Some((EventId::from_hex(tag.value()?)?, tag))) {
            let new = || Report {
                event,
                reason: excerpt(tag.get(2).unwrap_or_default(), 100),
                reporters: HashSet::new(),
            };
            reported
                .entry(event)
                .or_insert_with(new)
                .reporters
                .insert(report.pubkey());
        }
    })
    .await?;
    reported.retain(|id, _| relay.administration.state().event(id).is_none());
    let ids: Vec<EventId> = reported.keys().copied().collect();
    let stored = relay.store.contains(ids.clone()).await?;
    for (id, is_stored) in ids.iter().zip(stored) {
        if !is_stored {
            reported.remove(id);
        }
    }
    let mut reports: Vec<Report> = reported.into_values().collect();
    reports.sort_by_key(|report| (Reverse(report.reporters.len()), report.event));
    Ok(reports)
}
