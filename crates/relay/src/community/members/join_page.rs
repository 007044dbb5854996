//! `/join`: the page that the link of an invite opens (RELAY-65).
//!
//! The link has the code in the parameter `c`. The `data-` attributes are for the page's script, which sends the
//! request to join. Without a code, or if memberships are off, the visitor gets the relay's landing page.

use std::sync::Arc;

use axum::{
    extract::{RawQuery, State},
    response::Response,
};
use hyper::HeaderMap;
use maud::html;

use super::invites::code_in;
use crate::http::{
    Site,
    html::{self, copyable, field},
    landing, pages,
};

/// `GET /join`. The page does not check the code, because anybody could then guess codes without a limit.
pub(crate) async fn page(
    State(site): State<Arc<Site>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let settings = site.node.snapshot();
    let code = code_in(&field(query.unwrap_or_default().as_bytes(), "c"));
    let Some(url) = site
        .url(&headers)
        .filter(|_| settings.rules.has_members && !code.is_empty())
    else {
        return pages::landing(State(site)).await;
    };

    let info = settings.info();
    let body = html! {
        section.card {
            h2 { "You are invited" }
            p { "Join this Nostr relay with the key in your browser's extension." }
            p { button.main data-join=(code) data-path=(url.path()) { "Join with your Nostr key" } }
            p.notice.problem role="alert" data-problem hidden {}
            p.notice role="status" tabindex="-1" data-joined hidden { b {} " Now add the relay's URL, which is below, to your client." }
        }
        section.card {
            h2 { "Or join in your client" }
            p { "In a client that knows invites, such as Flotilla, enter the relay's URL:" }
            (copyable(&url.for_clients(), "the URL"))
            p { "and this code:" }
            (copyable(&code, "the code"))
            p.small { "If your client has no place for a code, send your public key (npub1…) to the person who invited you." }
        }
        (landing::policies(&info))
    };
    html::public(&format!("Join {}", info.name), &info, &body)
}
