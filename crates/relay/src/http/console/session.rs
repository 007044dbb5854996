//! The sessions of operators in a browser (RELAY-40).
//!
//! An operator signs in with a request that their key has signed, or with a link that works once. The browser then gets
//! a cookie. Links and cookies both carry a token (`token.rs`). Signing in with a link or signing out marks its token as
//! used, on all nodes.

mod token;

use std::sync::Arc;

use axum::{
    extract::{RawQuery, Request, State},
    response::{IntoResponse, Response},
};
use esker_coord_runtime::{Error, Store};
use esker_dashboard::internal::cookies;
use esker_events_api::Clock;
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{HeaderValue, ORIGIN, SET_COOKIE},
    http::request::Parts,
};
use maud::html;

use self::token::{ValidToken, check_token, new_token, signer};
use super::frame::{Console, Failed, Page};
use crate::{
    http::{
        authorization::{REPLAYED, SignedRequest},
        html::{self, field},
        response::plain,
        site::{FORWARDED_PROTO, Site},
    },
    identity::{SESSION_KEY, Signer},
    settings::{Action, Operator},
    url::Url,
};

/// The seconds for which an operator stays signed in.
const SESSION_SECONDS: i64 = 12 * 3600;

/// The seconds for which a link to sign in can be used.
const LINK_SECONDS: i64 = 600;

/// The name of the cookie, and the purpose of its token.
const SESSION_COOKIE: &str = "esker_session";

/// The parameter of a link to sign in, and the purpose of its token.
const LINK_PARAMETER: &str = "token";

/// Returns the operator who has sent a request. The error is the response for anybody else.
pub(super) async fn operator(site: &Site, parts: &Parts) -> Result<Operator, Box<Response>> {
    if parts.method != Method::GET && !is_from_own_page(&parts.headers) {
        let text = "This request came from another site and was refused.";
        return Err(html::problem(StatusCode::FORBIDDEN, text).into());
    }

    for token in cookies(&parts.headers, SESSION_COOKIE).collect::<Vec<_>>() {
        let checked = check_token(site, token, SESSION_COOKIE).await;
        if let Some(ValidToken { operator, .. }) =
            checked.map_err(|error| Failed::hidden(error).into_response())?
        {
            return Ok(operator);
        }
    }

    Err(sign_in_page(site).into())
}

/// Returns `true` if one of the relay's own pages has sent a request. The cookie does not prove that, because browsers
/// also send it for pages on other ports and on neighbouring domains.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => Url::parse(origin)
            .zip(Url::of_request(headers))
            .is_some_and(|(origin, host)| origin.has_server_of(&host)),
        // No browser leaves out both.
        (None, None) => true,
    }
}

/// Creates a sign-in link, as a path with a query string. It works once, on any node of a relay that uses this store,
/// and expires in ten minutes. It signs in as `Operator::Local`: somebody who can open the store, and needs no key.
pub async fn sign_in_path(store: &Store, clock: Clock) -> Result<String, Error> {
    sign_in_path_of(store, clock, Operator::Local).await
}

/// As [`sign_in_path`], but the link has only the rights that this operator has when it is used (RELAY-116).
pub async fn sign_in_path_of(store: &Store, clock: Clock, operator: Operator) -> Result<String, Error> {
    let until = clock.now().saturating_add(LINK_SECONDS);
    let signer = Signer::load(store, SESSION_KEY, clock).await?;
    Ok(format!(
        "/admin/session?{LINK_PARAMETER}={}",
        new_token(&signer, operator, LINK_PARAMETER, until)
    ))
}

/// `POST /admin/session/link`: shows a link with which the operator signs in on another device.
pub(super) async fn show_link(console: Console) -> Page {
    let node = &console.site.node;
    let Some(url) = console.site.url(&console.headers) else {
        return console
            .refuse("the relay does not know its address; set `relay.url`")
            .await;
    };
    let path = sign_in_path_of(&node.coordination, node.clock.clone(), console.by).await?;
    let link = format!("{}{path}", url.pages());

    let body = html! {
        section.card {
            p { "Scan this code with your phone. It signs you in with your own rights, works once, and expires in ten minutes." }
            (html::qr_code(&link))
            (html::copyable(&link, "the link"))
        }
    };
    console.page("", "Sign in on a phone", body).await
}

fn sign_in_page(site: &Site) -> Response {
    let body = html! {
        section.card {
            h2 { "Sign in" }
            p {
                "This page is for the relay's operators: anyone whose key is in " code { "relay.pubkey" } " or "
                code { "relay.operators" } ", or who has a role."
            }
            p { button.main data-sign-in { "Sign in with your Nostr key" } }
            p.notice.problem role="alert" data-problem hidden {}
            p.small {
                "If this browser has no key, run " code { "esker admin" } " on the relay's machine. It prints a sign-in link."
            }
        }
    };
    let mut page = html::public("Sign in", &site.node.settings().info(), &body);
    *page.status_mut() = StatusCode::UNAUTHORIZED;
    page
}

/// `POST /admin/session`: signs in with a link, or with a request that the key of an operator has signed.
pub(super) async fn sign_in(State(site): State<Arc<Site>>, request: Request) -> Page {
    let node = &site.node;
    let (parts, _) = request.into_parts();
    let token = field(parts.uri.query().unwrap_or_default().as_bytes(), LINK_PARAMETER);
    if !token.is_empty() {
        return use_link(&site, &token, &parts.headers).await;
    }

    let refuse = |error: &str| Ok(plain(StatusCode::FORBIDDEN, error.to_owned()));
    let signed = match SignedRequest::check(node, &parts, &[]) {
        Ok(signed) => signed,
        Err(error) => return refuse(&error),
    };

    let operator = Operator::Key(signed.key);
    node.read_changes().await.map_err(Failed::hidden)?;
    if let Err(error) = node.settings().may(operator, Action::Look) {
        return refuse(&error);
    }
    if !signed.mark_used(node).await? {
        return refuse(REPLAYED);
    }

    begin_session(&site, operator, &parts.headers).await
}

/// `GET /admin/session`: the page of a link from [`sign_in_path`]. Its script posts the link, so that a program that
/// only fetches it for a preview does not use it up (RELAY-263).
pub(super) async fn open_link(State(site): State<Arc<Site>>, RawQuery(query): RawQuery) -> Page {
    let token = field(query.unwrap_or_default().as_bytes(), LINK_PARAMETER);
    if check_token(&site, &token, LINK_PARAMETER)
        .await
        .map_err(Failed::hidden)?
        .is_none()
    {
        return Ok(invalid_link());
    }
    let body = html! { form.card method="post" data-sign-in-link { button.main { "Sign in" } } };
    Ok(html::public("Sign in", &site.node.settings().info(), &body))
}

async fn use_link(site: &Site, token: &str, headers: &HeaderMap) -> Page {
    match check_token(site, token, LINK_PARAMETER)
        .await
        .map_err(Failed::hidden)?
    {
        Some(ValidToken { operator, id }) if site.node.use_token(id.clone()).await? => {
            begin_session(site, operator, headers).await
        }
        _ => Ok(invalid_link()),
    }
}

fn invalid_link() -> Response {
    html::problem(
        StatusCode::FORBIDDEN,
        "This link works once and expires in ten minutes. To get a new one, run the same command on the relay's machine again.",
    )
}

async fn begin_session(site: &Site, operator: Operator, headers: &HeaderMap) -> Page {
    let token = new_token(
        &signer(site).await?,
        operator,
        SESSION_COOKIE,
        site.node.clock.now().saturating_add(SESSION_SECONDS),
    );

    let secure = if uses_https(site, headers) { "; Secure" } else { "" };
    Ok(with_cookie(&token, SESSION_SECONDS, secure))
}

/// Returns `true` if the browser uses HTTPS. The evidence is a proxy's header, the page's origin, or a configured URL.
fn uses_https(site: &Site, headers: &HeaderMap) -> bool {
    let origin = headers
        .get(ORIGIN)
        .and_then(|origin| Url::parse(origin.to_str().ok()?));
    let names_requested_host =
        |url: &&Url| Url::of_request(headers).is_some_and(|host| url.has_server_of(&host));
    headers
        .get(FORWARDED_PROTO)
        .is_some_and(|scheme| scheme == "https")
        || site
            .node
            .settings()
            .fixed
            .urls
            .all()
            .filter(names_requested_host)
            .chain(&origin)
            .any(Url::is_encrypted)
}

/// `POST /admin/session/end`: signs out, on every node.
pub(super) async fn end(Console { site, headers, .. }: Console) -> Page {
    for token in cookies(&headers, SESSION_COOKIE).collect::<Vec<_>>() {
        if let Some(ValidToken { id, .. }) = check_token(&site, token, SESSION_COOKIE).await? {
            site.node.use_token(id).await?;
        }
    }
    Ok(with_cookie("", 0, ""))
}

/// A page that sets the session cookie, and then opens the console.
fn with_cookie(token: &str, seconds: i64, secure: &str) -> Response {
    let cookie = format!(
        "{SESSION_COOKIE}={token}; Path=/admin; HttpOnly; SameSite=Strict; Max-Age={seconds}{secure}"
    );

    // A browser omits a strict cookie when it follows a redirect from another site's link. So this page navigates instead.
    let go_on = html! { meta http-equiv="refresh" content="0;url=/admin"; main.public { a href="/admin" { "Continue" } } };
    let mut response = html::page("Esker", "", &go_on);
    let cookie = HeaderValue::from_str(&cookie).expect("base64 is a header value");
    response.headers_mut().insert(SET_COOKIE, cookie);
    response
}
