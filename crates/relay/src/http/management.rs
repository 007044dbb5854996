//! The management of the relay by programs (NIP-86, RELAY-10).
//!
//! A *call* is one JSON-RPC request, signed with the caller's key (NIP-98). [`METHODS`] maps each method's name to a
//! [`Call`], which says what the method does. Most methods make one [`Change`] of the settings.
//!
//! - An operator may call every method that only reads, and make the changes that its rights cover.
//! - The methods for invites need memberships to be enabled, and their own right unless the caller is an admin. An
//!   ordinary member may have that right, and can then call only those methods and `supportedmethods`.

use std::collections::BTreeMap;

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    response::Response,
};
use hyper::{
    Method, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::{
    authorization::{REPLAYED, SignedRequest},
    queries::{ConsoleQueries, Reported},
    response,
    site::Site,
};
use crate::{
    node::ChangeError,
    reason::STORE_FAILED,
    settings::{Action, Call, Change, METHODS, Operator, Settings, Subject, Value},
};

/// The media type that marks a request as a call.
const RPC: &str = "application/nostr+json+rpc";

/// The most bytes of a call.
const CALL_MAX: usize = 64 << 10;

/// The body of a call.
#[derive(Deserialize)]
struct RpcRequest {
    method: String,
    #[serde(default)]
    params: Vec<Json>,
}

/// Returns `true` for a management call, whether or not it is signed.
pub(super) fn is_call(request: &Request) -> bool {
    let media = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    request.method() == Method::POST && media.is_some_and(|media| media.starts_with(RPC.as_bytes()))
}

/// Answers a call at the relay's endpoint.
pub(super) async fn call(site: &Site, request: Request) -> Response {
    if let Some(response) = response::refuse_wrong_path(&site.node, request.uri()) {
        return response;
    }

    let (status, answer) = match answer(site, request).await {
        Ok(result) => (StatusCode::OK, json!({ "result": result })),
        Err((status, error)) => (status, json!({ "error": error })),
    };

    let mut response = Response::new(Body::from(answer.to_string()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response::allow_all_origins(&mut response);
    response
}

/// Authenticates a call, checks the caller's rights, and runs it. The error is a status and a text for the client.
async fn answer(site: &Site, request: Request) -> Result<Json, (StatusCode, String)> {
    let node = &site.node;
    let (parts, body) = request.into_parts();
    let refuse = |status| move |error: String| (status, error);
    // The store can fail before the caller is known to be an operator, so the cause goes only to the log.
    let failed = |error: esker_coord_runtime::Error| {
        tracing::warn!(error = error.report(), "a management call failed");
        (StatusCode::SERVICE_UNAVAILABLE, STORE_FAILED.to_owned())
    };

    let body = to_bytes(body, CALL_MAX).await;
    let body = body.map_err(|_| format!("the request is too large: the limit is {CALL_MAX} bytes"));
    let body = body.map_err(refuse(StatusCode::PAYLOAD_TOO_LARGE))?;
    let signed = SignedRequest::check(node, &parts, &body).map_err(refuse(StatusCode::UNAUTHORIZED))?;
    let by = Operator::Key(signed.key);

    // Another node may have changed the operator's rights a moment ago.
    node.read_changes().await.map_err(failed)?;
    let settings = node.snapshot();
    // A caller who is not an operator is refused here, unless it may create invites.
    let as_operator = settings.may(by, Action::Look);
    if !settings.may_invite(by) {
        as_operator.clone().map_err(refuse(StatusCode::FORBIDDEN))?;
    }

    let rpc: RpcRequest = serde_json::from_slice(&body)
        .map_err(|error| {
            format!("the request must have the form `{{\"method\":\"…\",\"params\":[…]}}`: {error}")
        })
        .map_err(refuse(StatusCode::BAD_REQUEST))?;

    // NIP-86 reports an error of the call itself in the body, with status 200.
    let Some(method @ (name, call)) = METHODS.iter().find(|(name, _)| *name == rpc.method) else {
        let error = format!(
            "unknown method `{}`; call `supportedmethods` for a list",
            rpc.method
        );
        return Err((StatusCode::OK, error));
    };

    // Without the right to this method, a caller who is not an operator is refused, and so is any call for invites. An
    // operator's other calls continue, because making the change checks the operator's rights again, and gives the
    // reason for a refusal.
    if !settings.may_call(by, method) {
        as_operator.map_err(refuse(StatusCode::FORBIDDEN))?;
        if call.is_for_invites() {
            let error = format!("`{name}` needs `members.enabled = true`, and a role that has `createclaim`");
            return Err((StatusCode::OK, error));
        }
    }

    // The signature of a writing call works only once. It is used up even if the call changes nothing now, because a
    // replay could change something later.
    if !call.reads() && !signed.mark_used(node).await.map_err(failed)? {
        return Err((StatusCode::UNAUTHORIZED, REPLAYED.into()));
    }

    execute(site, by, *call, &rpc)
        .await
        .map_err(refuse(StatusCode::OK))
}

/// Executes a call. Most methods that write become one `Change` of the settings, which is made at the end. The other
/// methods return early.
async fn execute(
    site: &Site,
    by: Operator,
    call: Call,
    RpcRequest { method, params }: &RpcRequest,
) -> Result<Json, String> {
    let node = &site.node;
    let settings = node.snapshot();

    let parameter = |index: usize| match params.get(index) {
        Some(Json::String(text)) => Some(text.clone()),
        Some(Json::Number(number)) => Some(number.to_string()),
        _ => None,
    };
    let needed = |index| parameter(index).ok_or_else(|| format!("`{method}` needs {} parameters", index + 1));
    let right = || Ok::<_, String>(format!("{} {}", needed(0)?, needed(1)?));
    // The methods that allow or deny an entry take the reason as their second parameter.
    let reason = parameter(1).unwrap_or_default();
    // Lists a subject's allowed or denied entries. `field` is the JSON key under which each entry appears.
    let list = |subject, field: &str, allowed: bool| {
        let entries = settings.stored.entries(subject);
        let listed = entries.filter(|(_, value)| matches!(value, Value::Allowed(_)) == allowed);
        Ok(listed
            .map(|(entry, value)| json!({ field: entry, "reason": value.text() }))
            .collect())
    };

    let change = match call {
        Call::Methods => return Ok(settings.methods_of(by).into()),
        Call::Allowed(subject, field) => return list(subject, field, true),
        Call::Denied(subject, field) => return list(subject, field, false),
        // `decided_kinds` lists the allowed kinds for `true`, and the denied ones for `false`.
        Call::AllowedKinds => return Ok(settings.decided_kinds(true).into()),
        Call::DeniedKinds => return Ok(settings.decided_kinds(false).into()),
        Call::Given => return Ok(given(&settings)),
        Call::Invites | Call::Invite | Call::Uninvite => {
            let code = if matches!(call, Call::Invites) {
                String::new()
            } else {
                needed(0)?
            };
            let answer = node.extensions.membership.call(node, by, call, code).await;
            return answer.or_else(|error| done(Err::<(), _>(error)));
        }
        // Lists the events that users have reported, each with the reason of its first report. Reports whose target is
        // not an event are left out.
        Call::Reported => {
            let reports = ConsoleQueries::new(&site.relay, by)
                .reports()
                .await
                .map_err(|error| error.to_string())?;
            let object = |Reported { target, reports, .. }| {
                Some(json!({ "id": target.event()?.to_string(), "reason": reports.first()?.reason }))
            };
            return Ok(reports.into_iter().filter_map(object).collect());
        }
        // `unallow…` removes only an allowance, and `unban…` or `unblock…` only a ban.
        Call::Unallow(subject) | Call::Undeny(subject) => {
            let entry = Change::new(subject, needed(0)?, None);
            return done(node.lift(by, entry, matches!(call, Call::Unallow(_))).await);
        }
        Call::Allow(subject) => Change::new(subject, needed(0)?, Some(Value::Allowed(reason))),
        Call::Deny(subject) => Change::new(subject, needed(0)?, Some(Value::Denied(reason))),
        Call::Describe(name) => Change::new(Subject::Relay, name, Some(Value::Text(needed(0)?))),
        Call::Role => {
            // The parameters are the role's id, name, description, colour and order. The name and the description are
            // stored as one text.
            let text = [1, 2]
                .map(|index| parameter(index).unwrap_or_default())
                .join(": ");
            let text = text.trim_matches([':', ' ']).to_owned();
            let change = Change::new(Subject::Role, needed(0)?, Some(Value::Text(text)));

            // The colour and the order count only if they are integers. They are stored in a record of their own, which
            // commits together with the change.
            let style = [3, 4].map(|index| parameter(index).filter(|text| text.parse::<i32>().is_ok()));
            let style_records =
                |change: &Change, _| node.extensions.membership.style_role(&settings, change, style);
            return done(node.change_with(by, change, style_records).await);
        }
        Call::DeleteRole => Change::new(Subject::Role, needed(0)?, None),
        Call::Give => Change::new(Subject::Right, right()?, Some(Value::Allowed(String::new()))),
        Call::Take => Change::new(Subject::Right, right()?, None),
    };
    done(node.change(by, change).await)
}

/// The result of a call that changes something: `true`, or the error's text.
fn done<T>(result: Result<T, ChangeError>) -> Result<Json, String> {
    result.map(|_| true.into()).map_err(|error| error.to_string())
}

/// Lists each holder of rights with the methods that were given to it directly. Rights that are roles are left out.
fn given(settings: &Settings) -> Json {
    let mut methods: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (key, right) in settings.stored.grants() {
        if METHODS.iter().any(|(name, _)| *name == right) {
            methods.entry(key).or_default().push(right);
        }
    }
    let object = |(key, methods)| json!({ "pubkey": key, "methods": methods });
    methods.into_iter().map(object).collect()
}
