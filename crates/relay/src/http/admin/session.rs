//! The sessions of operators in a browser. A session is a text that the relay has signed with its own key, so every node knows it.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, RawQuery, State},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use esker_coord_api::Store;
use esker_events_api::Clock;
use esker_nostr::{Event, EventFields as _, PublicKey};
use hyper::{
    HeaderMap, Method, StatusCode, Uri,
    header::{COOKIE, HOST, HeaderValue, LOCATION, ORIGIN, SET_COOKIE},
    http::request::Parts,
};

use super::failed;
use crate::{
    administration::{Administration, Rules},
    http::{
        authorization::{self, HTTP_AUTH},
        html, pages,
    },
    relay::Relay,
};

/// The seconds for which an operator stays signed in.
const LASTS: i64 = 12 * 3600;

/// The seconds for which an address to sign in can be used.
const LINK_LASTS: i64 = 600;

const NAME: &str = "esker_session";

/// The parameter of an address to sign in.
const TOKEN: &str = "token";

/// An operator who is signed in.
pub(super) struct Operator(pub(super) PublicKey);

impl FromRequestParts<Arc<Relay>> for Operator {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, relay: &Arc<Relay>) -> Result<Self, Response> {
        if parts.method != Method::GET && !is_from_own_page(&parts.headers) {
            return Err(html::problem(
                StatusCode::FORBIDDEN,
                "This request came from another site and was refused.",
            ));
        }
        let now = relay.clock.now();
        let mut keys =
            tokens(&parts.headers).filter_map(|token| check(&relay.administration, token, NAME, now));
        keys.next().map(Self).ok_or_else(sign_in_page)
    }
}

/// True for a request that one of the relay's own pages has caused. A cookie is sent for those of other ports and neighbouring domains too.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) == text("host"),
        // No browser leaves out both.
        (None, None) => true,
    }
}

/// The tokens of all cookies with the name. A neighbouring domain can add one.
fn tokens(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let cookies = headers
        .get_all(COOKIE)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    let cookies = cookies.flat_map(|value| value.split(';'));
    let cookies = cookies.filter_map(|cookie| cookie.trim().split_once('='));
    cookies.filter_map(|(name, token)| (name == NAME).then_some(token))
}

/// A text with which this key is signed in for a while.
fn token(administration: &Administration, key: PublicKey, purpose: &str, until: i64) -> Option<String> {
    let tags = [
        vec!["p".to_owned(), key.to_string()],
        vec!["expiration".to_owned(), until.to_string()],
    ];
    let event = administration.sign(HTTP_AUTH, &tags, purpose)?;
    Some(BASE64.encode(event.json()))
}

/// The event in a token.
fn event_of(token: &str) -> Option<Event> {
    Event::parse(&BASE64.decode(token).ok()?).ok()
}

/// The operator that a token signs in.
fn check(administration: &Administration, token: &str, purpose: &str, now: i64) -> Option<PublicKey> {
    let event = event_of(token)?;
    let is_valid = event.content() == purpose
        && event.expiration().is_some_and(|until| until > now)
        && !administration.has_used(&event.id().to_string())
        && administration.has_signed(&event);
    let mut tags = event.tags().filter(|tag| tag.name() == "p");
    let key = tags
        .next()
        .and_then(|tag| tag.value())
        .and_then(PublicKey::from_hex)?;
    (is_valid && administration.is_operator(&key)).then_some(key)
}

/// Creates a sign-in link, as a path with a query string. It works once, on any node of a relay that uses this
/// store, and expires in ten minutes.
pub async fn sign_in_path(store: &Store, clock: Clock) -> String {
    let until = clock.now().saturating_add(LINK_LASTS);
    let administration = Administration::start(store, clock, Rules::default(), Arc::default());
    administration.ready().await;
    let own = administration.own_key();
    let token = own.and_then(|key| token(&administration, key, TOKEN, until));
    format!(
        "/admin/session?{TOKEN}={}",
        token.expect("a relay that is ready has a key")
    )
}

fn sign_in_page() -> Response {
    let mut page = html::page(
        "Sign in",
        "",
        "<header><h1>Sign in</h1></header><main><p>This page is for the relay's operators: anyone whose key \
         is in <code>relay.pubkey</code> or <code>relay.operators</code>, or who has a role.</p><p>\
         <button class=main data-sign-in>Sign in with your Nostr key</button></p>\
         <p class=problem role=alert data-problem hidden></p><p class=small>If this browser has no key, run \
         <code>esker admin</code> on the relay's machine. It prints a sign-in link.</p></main>",
    );
    *page.status_mut() = StatusCode::UNAUTHORIZED;
    page
}

/// `POST /admin/session`: signs in with a request that the key of an operator has signed.
pub(super) async fn sign_in(
    State(relay): State<Arc<Relay>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let refuse = |error: String| pages::plain(StatusCode::FORBIDDEN, error);
    match authorization::signer(&relay, (&method, uri.path()), &headers, &[]) {
        Ok(key) if relay.administration.is_operator(&key) => begin(&relay, key, &headers),
        Ok(_) => refuse("This key is not an operator of this relay. Ask an admin to give it a role.".into()),
        Err(error) => refuse(error),
    }
}

/// `GET /admin/session`: signs in with an address from [`sign_in_path`].
pub(super) async fn open_link(
    State(relay): State<Arc<Relay>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let query = query.unwrap_or_default();
    let token = query.strip_prefix(TOKEN).and_then(|rest| rest.strip_prefix('='));
    let signed_in = token.and_then(|token| {
        let key = check(&relay.administration, token, TOKEN, relay.clock.now())?;
        Some((key, event_of(token)?.id().to_string()))
    });
    let Some((key, token)) = signed_in else {
        return outdated();
    };
    match relay.administration.use_token(token).await {
        Ok(true) => begin(&relay, key, &headers),
        Ok(false) => outdated(),
        Err(error) => failed(&error),
    }
}

fn outdated() -> Response {
    html::problem(
        StatusCode::FORBIDDEN,
        "This link works once and expires in ten minutes. Run `esker admin` on the relay's machine to get a \
         new one.",
    )
}

fn begin(relay: &Relay, key: PublicKey, headers: &HeaderMap) -> Response {
    let until = relay.clock.now().saturating_add(LASTS);
    let Some(token) = token(&relay.administration, key, NAME, until) else {
        return html::problem(
            StatusCode::SERVICE_UNAVAILABLE,
            "The relay has not loaded its settings yet. Try again in a moment.",
        );
    };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let is_encrypted = relay
        .info()
        .url
        .strip_prefix("wss://")
        .and_then(|rest| rest.split('/').next())
        == host
        || headers
            .get(ORIGIN)
            .is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let secure = if is_encrypted { "; Secure" } else { "" };
    to(
        "/admin",
        &format!("{NAME}={token}; Path=/admin; HttpOnly; SameSite=Strict; Max-Age={LASTS}{secure}"),
    )
}

/// `POST /admin/session/end`: signs out, on every node.
pub(super) async fn end(State(relay): State<Arc<Relay>>, _: Operator, headers: HeaderMap) -> Response {
    for event in tokens(&headers).filter_map(event_of) {
        if relay.administration.has_signed(&event)
            && let Err(error) = relay.administration.use_token(event.id().to_string()).await
        {
            return failed(&error);
        }
    }
    to(
        "/admin",
        &format!("{NAME}=; Path=/admin; HttpOnly; SameSite=Strict; Max-Age=0"),
    )
}

fn to(path: &'static str, cookie: &str) -> Response {
    let cookie = HeaderValue::from_str(cookie).expect("base64 is a header value");
    // A browser does not send a strict cookie with the answer to a link from elsewhere. So the page itself goes on.
    let go_on =
        format!("<meta http-equiv=refresh content=\"0;url={path}\"><main><a href={path}>Continue</a></main>");
    let mut response = html::page("Esker", "", &go_on);
    response.headers_mut().insert(SET_COOKIE, cookie);
    response
}

/// Sends the browser to another page after a change.
pub(super) fn see(path: &str) -> Response {
    let location = HeaderValue::from_str(path).unwrap_or(HeaderValue::from_static("/admin"));
    (StatusCode::SEE_OTHER, [(LOCATION, location)]).into_response()
}
