//! What all pages have in common: the frame, links, forms and errors.

use std::fmt::Display;

use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use esker_coord_runtime::{Error, Job, Outbox};
pub(crate) use esker_support::format::{duration, number};
use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::notice::{Notice, status_bar};

/// Allows only inline styles and the dashboard's own script, requests and forms. Other sites cannot frame a page.
const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; img-src data:; \
    form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// The style of all pages, which the relay's console shares.
pub const STYLE: &str = include_str!("style.css");

/// The script with which a page refreshes itself and sends each form once. The relay's pages share it.
pub const SCRIPT: &str = concat!(
    include_str!("morph.js"),
    include_str!("forms.js"),
    include_str!("refresh.js")
);

/// The most bytes of a text in a table.
pub(crate) const SHORT: usize = 120;

/// The most bytes of a payload or an error on its own page.
pub(crate) const LONG: usize = 64 << 10;

/// The fields of a URL's query or of a form.
#[derive(Debug)]
pub(crate) struct Query(Vec<(String, String)>);

impl FromIterator<(String, String)> for Query {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(fields: I) -> Self {
        Self(fields.into_iter().collect())
    }
}

impl Query {
    pub(crate) fn new(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|field| field.0 == name)
            .map(|field| field.1.as_str())
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<i64>, Problem> {
        self.get(name)
            .map(|text| {
                text.parse()
                    .map_err(|_| Problem::bad(format!("`{name}` must be a number.")))
            })
            .transpose()
    }

    /// The relative link with these fields, except for the named ones.
    pub(crate) fn link_without(&self, names: &[&str]) -> String {
        let kept = self.0.iter().filter(|(name, _)| !names.contains(&name.as_str()));
        form_urlencoded::Serializer::for_suffix("?".to_owned(), 1)
            .extend_pairs(kept)
            .finish()
    }
}

/// The values of a request's cookies with this name. There may be several, because a neighbouring domain can add one.
pub fn cookies<'h>(headers: &'h HeaderMap, name: &'h str) -> impl Iterator<Item = &'h str> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    lines
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
        .filter_map(move |(own, value)| (own == name).then_some(value))
}

/// A request that cannot be served: the HTTP status, and the message to show.
#[derive(Debug)]
#[non_exhaustive]
pub struct Problem(pub StatusCode, pub String);

impl Problem {
    pub(crate) fn bad(reason: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, reason.into())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let is_down = matches!(error, Error::Database { .. } | Error::Conflict(_) | Error::Closed);
        if is_down {
            let reason = format!("The store reported an error: {}", error.report());
            return Self(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        Self::bad(error.report())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body =
            html! { p.notice.problem role="alert" { (self.1) } p { a href="?" { "To the overview" } } };
        let title = self.0.canonical_reason().unwrap_or_default();
        View::new(title, body).with_status(self.0).into_page(None)
    }
}

/// A page without its frame.
#[derive(Debug)]
#[non_exhaustive]
pub struct View {
    /// Its heading.
    pub title: String,
    /// The content below the heading.
    pub body: Markup,
    /// Its HTTP status.
    pub status: StatusCode,
}

impl View {
    pub(crate) fn new(title: impl Into<String>, body: Markup) -> Self {
        Self {
            title: title.into(),
            body,
            status: StatusCode::OK,
        }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// A page that keeps itself up to date.
    pub(crate) fn refreshing(title: impl Into<String>, body: &Markup) -> Self {
        Self::new(title, refreshing("", body))
    }

    /// Puts the page into the frame.
    pub(crate) fn into_page(self, notice: Option<&Notice>) -> Response {
        let body = html! { (self.body) (status_bar(notice)) };
        (self.status, page(&self.title, &body)).into_response()
    }
}

/// The part of a page that the script keeps up to date. It fetches the same part from `source`, or from the page's own
/// URL if that is empty. The page needs a [`status_bar`].
pub fn refreshing(source: &str, body: &Markup) -> Markup {
    html! { div data-refresh=(source) { (body) } }
}

fn page(title: &str, body: &Markup) -> Response {
    let all = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Esker" }
                style { (PreEscaped(STYLE)) }
                link rel="icon" href="data:,";
                script src="?script" defer {}
            }
            body {
                header.top { a.brand href="?" { span.mark aria-hidden="true" { "E" } "Esker" } }
                main.dashboard { h1 { (title) } (body) }
            }
        }
    };

    let headers = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    (headers, Html(all.into_string())).into_response()
}

/// A relative link with these fields as its query.
pub(crate) fn page_link(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::for_suffix("?".to_owned(), 1)
        .extend_pairs(fields)
        .finish()
}

/// The relative link to a queue's page, with more fields.
pub(crate) fn link(queue: &str, more: &[(&str, &dyn Display)]) -> String {
    // The 1 says that the query begins after the `?`.
    let mut query = form_urlencoded::Serializer::for_suffix("?".to_owned(), 1);
    query.append_pair("queue", queue);
    query
        .extend_pairs(more.iter().map(|(name, value)| (name, value.to_string())))
        .finish()
}

/// A button that posts an action, and then shows the same page. `name` is the queue or schedule that it acts on.
pub(crate) fn button(label: &str, action: &str, name: &str, job: Option<i64>) -> Markup {
    action_form(
        name,
        job,
        &html! { button name="action" value=(action) { (label) } },
    )
}

/// A [`button`] for a job that is dead or scheduled. `seen` is the time of that death or start, so that a repeated form
/// does not apply to a later one (CI-30).
pub(crate) fn button_once(label: &str, action: &str, job: &Job, seen: i64) -> Markup {
    let fields = html! {
        input type="hidden" name="seen" value=(seen);
        button name="action" value=(action) { (label) }
    };
    action_form(job.queue.as_str(), Some(job.id), &fields)
}

/// A form about a queue, a stream or a schedule, or about a job.
pub(crate) fn action_form(name: &str, job: Option<i64>, fields: &Markup) -> Markup {
    html! {
        form method="post" {
            input type="hidden" name="name" value=(name);
            @if let Some(job) = job { input type="hidden" name="job" value=(job); }
            (fields)
        }
    }
}

/// A page that asks before an action that cannot be undone. `what` explains the action, and `back` is the link that
/// leaves without it.
pub(crate) fn question(title: &str, what: &Markup, buttons: &Markup, back: &str) -> View {
    View::new(
        title,
        html! { (what) p { "This cannot be undone." } div.bar { (buttons) a href=(back) { "Back" } } },
    )
}

pub(crate) fn search_form(text: &str) -> Markup {
    html! {
        form.line role="search" aria-label="Jobs" {
            label { span { "Find a job by its id, key, tenant, payload or error" } input type="search" name="search" value=(text) required; }
            button { "Search" }
        }
    }
}

/// A table with these headings, or the sentence `none` if it has no rows. A leading `#` marks a column of numbers.
pub(crate) fn table(headings: &[&str], rows: &Markup, none: &str) -> Markup {
    html! {
        @if rows.0.is_empty() { p.none { (none) } } @else {
            div.table tabindex="0" role="region" aria-label=(headings[0]) { table {
                thead { tr {
                    @for heading in headings {
                        @if heading.is_empty() { td {} } @else {
                            th.number[heading.starts_with('#')] { (heading.trim_start_matches('#')) }
                        }
                    }
                } }
                tbody { (rows) }
            } }
        }
    }
}

/// A queue's name for display. An outbox is a queue whose name has a reserved prefix, and is shown as `NAME (outbox)`.
pub(crate) fn queue_name(queue: &str) -> String {
    Outbox::of_queue_name(queue).map_or_else(|| queue.to_owned(), |outbox| format!("{outbox} (outbox)"))
}

/// Formats unix seconds in UTC. `i64::MAX` is shown as "never", without a zone.
pub(crate) fn time(seconds: i64) -> String {
    let zone = if seconds == i64::MAX { "" } else { " UTC" };
    esker_support::format::time(seconds) + zone
}

/// Returns up to `most` bytes as text, followed by the full size if some are left out.
pub(crate) fn excerpt(bytes: &[u8], most: usize) -> String {
    let text = String::from_utf8_lossy(&bytes[..most.min(bytes.len())]);
    if bytes.len() > most {
        format!("{text}… ({} bytes)", bytes.len())
    } else {
        text.into_owned()
    }
}
