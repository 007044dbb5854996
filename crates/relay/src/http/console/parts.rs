//! The frame, the forms and the errors that the pages of the console share.

use axum::response::{IntoResponse, Response};
use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use maud::{Markup, html};

use crate::{
    http::{
        html::{self, foreign},
        look::short,
    },
    node::Node,
    settings::{Subject, author},
    text::excerpt,
};

/// The result of a page.
pub(super) type Page = Result<Response, Failed>;

/// An error of a store.
pub(super) struct Failed(String);

impl<E: std::error::Error> From<E> for Failed {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        tracing::warn!(error = self.0, "an admin page failed");
        html::problem(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("The store reported an error: {}", self.0),
        )
    }
}

/// A page with the navigation above it.
pub(super) fn framed(node: &Node, title: &str, body: &Markup) -> Response {
    let info = node.settings().info();
    let page = html! {
        nav {
            a href="/admin" { "Overview" }
            a href="/admin/settings" { "Settings" }
            a href="/admin/changes" { "Changes" }
            a href="/admin/work" { "Work" }
            form method="post" action="/admin/session/end" { button { "Sign out" } }
        }
        form.line action="/admin/find" role="search" {
            input type="search" name="q" required aria-label="Search by author, event or word"
                placeholder="npub1…, note1…, or a word";
            button { "Find" }
        }
        main { h1 { (foreign(title)) } (body) }
    };
    html::page(&format!("{title} – {}", info.name), &info.color, &page)
}

/// A list, or the word for an empty one.
pub(super) fn list(items: impl IntoIterator<Item = Markup>) -> Markup {
    let items: Vec<_> = items.into_iter().collect();
    html! {
        @if items.is_empty() { p { "None." } } @else { ul.list { @for item in items { li { (item) } } } }
    }
}

/// The entry of a subject, with a link to its page if it has one.
pub(super) fn link(subject: Subject, entry: &str) -> Markup {
    html! {
        @match (subject, author(entry), entry.split_once(' ')) {
            (Subject::Author, Ok(key), _) => a href={ "/admin/author/" (key) } { (short(key)) },
            (Subject::Event, ..) => a href={ "/admin/event/" (entry) } { (excerpt(entry, 12)) },
            (Subject::Right, _, Some((holder, right))) => { (link(Subject::Author, holder)) " as " b { (foreign(right)) } },
            _ => (foreign(entry)),
        }
    }
}

pub(super) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A form that changes one setting, with these further fields and buttons. The browser then comes back to the same page.
pub(super) fn form(subject: Subject, entry: &str, decision: &str, fields: &Markup) -> Markup {
    html! {
        form.line method="post" action="/admin/change" {
            (hidden("subject", subject.name())) (hidden("entry", entry)) (hidden("decision", decision)) (fields)
        }
    }
}

/// Such a form with one button.
pub(super) fn decide(subject: Subject, entry: &str, decision: &str, label: &str) -> Markup {
    form(
        subject,
        entry,
        decision,
        &html! { button.danger[decision == "deny"] { (label) } },
    )
}

/// Sends the browser to another page after a change.
pub(super) fn see(path: &str) -> Response {
    let location = HeaderValue::from_str(path).unwrap_or(HeaderValue::from_static("/admin"));
    (StatusCode::SEE_OTHER, [(LOCATION, location)]).into_response()
}

/// The value of a field of a form or a query string. It is empty if there is none.
pub(super) fn field(fields: &[u8], name: &str) -> String {
    let found = form_urlencoded::parse(fields).find(|(own, _)| own == name);
    found.map(|(_, value)| value.into_owned()).unwrap_or_default()
}
