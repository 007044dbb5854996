//! The changes that operators make with the forms of the console.

use std::{sync::Arc, time::Duration};

use axum::{body::Bytes, extract::State, response::Response};
use hyper::{HeaderMap, StatusCode, Uri, header::REFERER, http::uri::PathAndQuery};
use maud::html;

use super::{
    parts::{Page, field, form, framed, hidden, link, see},
    session::SignedIn,
};
use crate::{
    http::{
        html::{self, counted, foreign},
        look::Look,
        site::Site,
    },
    node::ChangeError,
    services::moderation,
    settings::{Change, Operator, Subject, Target, Value},
};

/// The time for which a page waits for events to be hidden or restored, so that it can tell how many there were.
const PATIENCE: Duration = Duration::from_secs(2);

/// `POST /admin/change`: changes the setting of one entry.
pub(super) async fn change(
    State(site): State<Arc<Site>>,
    SignedIn(by): SignedIn,
    headers: HeaderMap,
    body: Bytes,
) -> Page {
    let field = |name| field(&body, name);
    let value = match &*field("decision") {
        "allow" => Some(Value::Allowed(field("reason"))),
        "deny" => Some(Value::Denied(field("reason"))),
        "text" => Some(Value::Text(field("reason"))),
        "clear" => None,
        _ => return Ok(refused("choose whether to allow or to ban")),
    };
    let change = match Subject::named(&field("subject")) {
        // The two parts have fields of their own in the form for a new one.
        Some(Subject::Right) => Change::new(
            Subject::Right,
            format!("{} {}", field("entry"), field("right")),
            value,
        ),
        Some(subject) => Change::new(subject, field("entry"), value),
        None => return Ok(refused("the form contains an unknown subject")),
    };
    // A form that does not show what a ban hides asks for a second look, and so does whatever cannot be undone.
    let asks = !field("ask").is_empty() && change.subject == Subject::Author
        || change.subject == Subject::Quarantine;
    if asks && change.denies() && field("confirmed").is_empty() {
        return match site.node.check(by, change).await {
            Ok(change) => confirmation(&site, by, &change).await,
            Err(error) => Ok(refused(&error.to_string())),
        };
    }
    let back = if asks {
        "/admin/changes".to_owned()
    } else {
        page_before(&headers)
    };
    Ok(answer(&site, site.node.change(by, change).await, &back).await)
}

/// The page that says what a change would do to events.
async fn confirmation(site: &Site, by: Operator, change: &Change) -> Page {
    let (title, text, button) = match Target::of(change) {
        Some(target @ Target::Author(key)) => {
            let events = counted(moderation::count(&site.node, target).await?, "event");
            let name = Look::new(&site.relay, by).author(key).await?.name;
            let days = counted(site.node.settings().rules.undo_days.into(), "day");
            let text = html! {
                "Banning " (foreign(&name)) " (" (link(Subject::Author, &change.entry)) ") hides " b { (events) } ". "
                "Undoing the ban within " (days) " brings them back."
            };
            ("Ban this author?", text, format!("Ban and hide {events}"))
        }
        _ => {
            let case = change.entry.parse().unwrap_or_default();
            let events = counted(moderation::count_held(&site.node, case).await?, "event");
            let text = html! { "This deletes the " b { (events) } " that change " (change.entry) " has hidden. It cannot be undone." };
            ("Delete forever?", text, format!("Delete {events} forever"))
        }
    };
    let fields = html! {
        (hidden("reason", change.value.as_ref().map_or("", Value::text))) (hidden("ask", "yes")) (hidden("confirmed", "yes"))
        button.danger { (button) }
    };
    let body = html! {
        p { (text) }
        (form(change.subject, &change.entry, "deny", &fields))
        p { a href="/admin/settings" { "Cancel" } }
    };
    Ok(framed(&site.node, title, &body))
}

/// `POST /admin/undo`: brings back what was there before a change.
pub(super) async fn undo(
    State(site): State<Arc<Site>>,
    SignedIn(by): SignedIn,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let offset = field(&body, "change").parse().unwrap_or_default();
    if let Err(reason) = site.node.settings().stored.undoable(offset) {
        return html::problem(StatusCode::NOT_FOUND, &format!("Nothing was changed: {reason}."));
    }
    answer(&site, site.node.undo(by, offset).await, &page_before(&headers)).await
}

async fn answer(site: &Site, changed: Result<i64, ChangeError>, back: &str) -> Response {
    match changed {
        Ok(offset) => {
            // Otherwise the page shows events that are about to go.
            let _ = tokio::time::timeout(PATIENCE, site.node.carried_out(offset)).await;
            see(back)
        }
        Err(error @ ChangeError::Invalid(_)) => refused(&error.to_string()),
        Err(error) => html::problem(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("{error}. See Changes for whether it was made."),
        ),
    }
}

fn refused(reason: &str) -> Response {
    html::problem(
        StatusCode::BAD_REQUEST,
        &format!("Nothing was changed: {reason}."),
    )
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
