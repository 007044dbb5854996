//! `/admin`: the pages on which operators see what happens, and change the relay's settings (RELAY-10).

mod actions;
pub(super) mod look;
mod session;
mod settings;
mod work;

use std::{fmt::Write, sync::Arc};

use axum::{
    Router,
    extract::{Path, RawQuery, State},
    response::Response,
    routing::{get, post},
};
use esker_events_api::Stats;
use esker_nostr::{Event, EventFields, PublicKey, nip19};
use hyper::StatusCode;

pub use self::session::sign_in_path;
use self::{
    look::{Author, short},
    session::{Operator, see},
};
use super::{
    html::{self, Text, ago, chart, number},
    management::{self, Report},
};
use crate::{
    administration::{Made, State as Settings, Subject, Value, author, event},
    relay::Relay,
    text::excerpt,
};

/// The reported events on the first page.
const REPORTED: usize = 50;

/// The changes on one page.
const CHANGES: usize = 200;

/// The routes of the pages.
pub(super) fn routes() -> Router<Arc<Relay>> {
    Router::new()
        .route("/admin", get(overview))
        .route("/admin/figures", get(figures))
        .route("/admin/find", get(find))
        .route("/admin/author/{key}", get(of_author))
        .route("/admin/event/{id}", get(of_event))
        .route("/admin/settings", get(settings::page))
        .route("/admin/changes", get(changes))
        .route("/admin/work", get(work::page))
        .route("/admin/jobs", post(work::change_jobs))
        .route("/admin/change", post(actions::change))
        .route("/admin/undo", post(actions::undo))
        .route("/admin/session", get(session::open_link).post(session::sign_in))
        .route("/admin/session/end", post(session::end))
}

/// A page with the navigation above it.
fn framed(relay: &Relay, title: &str, body: &str) -> Response {
    let info = relay.info();
    html::page(
        &format!("{title} – {}", info.name),
        &info.color,
        &format!(
            "<nav><a href=/admin>Overview</a><a href=/admin/settings>Settings</a>\
             <a href=/admin/changes>Changes</a><a href=/admin/work>Work</a>\
             <form method=post action=/admin/session/end><button>Sign out</button></form></nav>\
             <form class=line action=/admin/find role=search><input type=search name=q required \
             aria-label=\"Search by author, event or word\" placeholder=\"npub1…, note1…, or a word\">\
             <button>Find</button></form><main><h1>{}</h1>{body}</main>",
            Text(title)
        ),
    )
}

fn failed(error: &dyn std::error::Error) -> Response {
    tracing::warn!(%error, "an admin page failed");
    html::problem(
        StatusCode::SERVICE_UNAVAILABLE,
        &format!("The store reported an error: {error}"),
    )
}

/// The figures at the top of the first page, which update themselves.
async fn figures(State(relay): State<Arc<Relay>>, _: Operator) -> Response {
    match relay.store.stats().await {
        Ok(stats) => html::part(&figures_of(&relay, &stats)),
        Err(error) => failed(&error),
    }
}

fn figures_of(relay: &Relay, stats: &Stats) -> String {
    let hours = relay.activity.hours();
    let counters = &relay.counters;
    let mut body = String::from("<div class=figures>");
    for (label, figure) in [
        ("stored events", number(stats.events)),
        ("on disk", format!("{} MB", number(stats.disk_bytes / 1_000_000))),
        ("connections", number(counters.sessions_open.get())),
        ("subscriptions", number(counters.subscriptions_open.get())),
        ("events in the last 24 hours", number(hours.iter().sum())),
        ("refused since startup", number(counters.refused_in_all())),
    ] {
        let _ = write!(body, "<div><b>{figure}</b>{label}</div>");
    }
    let chart = chart(&hours, "Events per hour in the last 24 hours");
    let _ = write!(body, "</div><p>{chart}</p>");
    body
}

async fn overview(State(relay): State<Arc<Relay>>, _: Operator) -> Response {
    let (stats, authors, reports) = tokio::join!(
        relay.store.stats(),
        look::busiest(&relay),
        management::reports(&relay)
    );
    let (stats, authors, reports) = match (stats, authors, reports) {
        (Ok(stats), Ok(authors), Ok(reports)) => (stats, authors, reports),
        (Err(error), ..) | (_, Err(error), _) | (.., Err(error)) => return failed(&error),
    };
    let mut body = format!(
        "<div data-live=/admin/figures>{}</div>",
        figures_of(&relay, &stats)
    );
    body.push_str("<h2>Most active authors today</h2>");
    authors_list(&mut body, &authors);
    body.push_str("<h2>Reported events</h2>");
    let shown = &reports[..reports.len().min(REPORTED)];
    match look::events(&relay, shown.iter().map(|report| report.event).collect()).await {
        Ok(events) => body.push_str(&events_list(&relay, &events, shown)),
        Err(error) => return failed(&error),
    }
    framed(&relay, "Overview", &body)
}

fn authors_list(body: &mut String, authors: &[Author]) {
    if authors.is_empty() {
        body.push_str("<p>None.</p>");
    }
    body.push_str("<ul class=list>");
    for Author {
        key,
        name,
        events,
        latest,
    } in authors
    {
        let _ = write!(
            body,
            "<li><div class=row><span><a href=/admin/author/{key}>{}</a> <span class=small>{}</span></span><span>{}</span></div>\
             <div class=small>{}</div></li>",
            Text(name),
            short(*key),
            count(*events),
            Text(latest)
        );
    }
    body.push_str("</ul>");
}

/// Goes to the author or the event that a text names, and else shows the events that have these words.
async fn find(State(relay): State<Arc<Relay>>, _: Operator, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let asked = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "q");
    let text = asked.map(|(_, text)| text.trim().to_owned()).unwrap_or_default();
    let as_event = event(&text).ok();
    // An id in hexadecimal looks like a key.
    if let Some(id) = as_event
        && !matches!(look::events(&relay, vec![id]).await.as_deref(), Ok([]))
    {
        return see(&format!("/admin/event/{id}"));
    }
    if let Ok(key) = author(&text) {
        return see(&format!("/admin/author/{key}"));
    }
    if let Some(id) = as_event {
        return see(&format!("/admin/event/{id}"));
    }
    if !relay.store.has_search() {
        return html::problem(
            StatusCode::NOT_FOUND,
            "Text search is not available on this relay. Enter a public key (npub1…) or an event id \
             (note1…).",
        );
    }
    match look::with_words(&relay, &text).await {
        Ok(found) => framed(&relay, &format!("“{text}”"), &events_list(&relay, &found, &[])),
        Err(error) => failed(&error),
    }
}

/// Events with the reasons for which others have reported them.
fn events_list(relay: &Relay, events: &[Event], reports: &[Report]) -> String {
    let mut body = String::from(if events.is_empty() {
        "<p>None.</p>"
    } else {
        "<ul class=list>"
    });
    for event in events {
        let (id, key) = (event.id(), event.pubkey());
        let report = reports.iter().find(|report| report.event == id);
        let report = report.map(|report| format!("Reported: {}", Text(&report.reason)));
        let _ = write!(
            body,
            "<li><div>{}</div><div>{}</div><div class=row><span class=small><a href=/admin/event/{id}>kind {}, {}</a> by \
             <a href=/admin/author/{key}>{}</a></span>{}</div></li>",
            report.unwrap_or_default(),
            Text(&excerpt(&event.content(), 300)),
            event.kind(),
            ago(relay.clock.now() - event.created_at()),
            short(key),
            decide(Subject::Event, &id.to_string(), "deny", "Remove")
        );
    }
    body + "</ul>"
}

fn count(events: u64) -> String {
    format!("{} event{}", number(events), if events == 1 { "" } else { "s" })
}

/// The entry of a subject, with a link to its page if it has one.
fn link(subject: Subject, entry: &str) -> String {
    match subject {
        Subject::Author => author(entry).map_or_else(
            |_| Text(entry).to_string(),
            |key| format!("<a href=/admin/author/{key}>{}</a>", short(key)),
        ),
        Subject::Event => format!(
            "<a href=/admin/event/{0}>{1}</a>",
            Text(entry),
            Text(&excerpt(entry, 12))
        ),
        Subject::Right => entry.split_once(' ').map_or_else(String::new, |(holder, right)| {
            format!("{} as <b>{}</b>", link(Subject::Author, holder), Text(right))
        }),
        _ => Text(entry).to_string(),
    }
}

/// The invisible fields of a form that changes one setting.
fn setting(subject: Subject, entry: &str, decision: &str) -> String {
    format!(
        "<input type=hidden name=subject value={}><input type=hidden name=entry value=\"{}\">\
         <input type=hidden name=decision value={decision}>",
        subject.name(),
        Text(entry)
    )
}

/// A form with one button, which changes one setting. The browser then comes back to the same page.
fn decide(subject: Subject, entry: &str, decision: &str, label: &str) -> String {
    let class = if decision == "deny" { "danger" } else { "" };
    format!(
        "<form method=post action=/admin/change>{}<button class=\"{class}\">{label}</button></form>",
        setting(subject, entry, decision)
    )
}

/// The last change of an entry, in words, with a button that undoes it.
fn decision(relay: &Relay, subject: Subject, entry: &str) -> Option<String> {
    let state = relay.administration.state();
    let made = state.latest(subject, entry)?;
    made.change.value.as_ref()?;
    Some(format!(
        "<ul class=list>{}</ul>",
        described(&state, made, relay.clock.now())
    ))
}

async fn of_author(State(relay): State<Arc<Relay>>, _: Operator, Path(key): Path<String>) -> Response {
    let key = match author(&key) {
        Ok(key) => key,
        Err(error) => return html::problem(StatusCode::NOT_FOUND, &error),
    };
    let (author, events) = match tokio::join!(look::author(&relay, key), look::latest_of(&relay, key)) {
        (Ok(author), Ok(events)) => (author, events),
        (Err(error), _) | (_, Err(error)) => return failed(&error),
    };
    let entry = key.to_string();
    let mut body = format!(
        "<p><code>{}</code></p><p>{} stored</p>",
        nip19::npub(key),
        count(author.events)
    );
    let decided = relay.administration.state().author(&key);
    body.extend(decision(&relay, Subject::Author, &entry));
    if decided != Some(false) {
        let _ = write!(
            body,
            "<form class=line method=post action=/admin/change>{}<input class=wide name=reason \
             maxlength=200 aria-label=Reason placeholder=\"Reason, for your records\">\
             <button class=danger>Ban and remove all events</button></form>",
            setting(Subject::Author, &entry, "deny")
        );
    }
    if decided.is_none() {
        body.push_str(&decide(
            Subject::Author,
            &entry,
            "allow",
            "Always allow this author",
        ));
    }
    body.push_str("<h2>Latest events</h2>");
    body.push_str(&events_list(&relay, &events, &[]));
    framed(&relay, &author.name, &body)
}

async fn of_event(State(relay): State<Arc<Relay>>, _: Operator, Path(id): Path<String>) -> Response {
    let id = match event(&id) {
        Ok(id) => id,
        Err(error) => return html::problem(StatusCode::NOT_FOUND, &error),
    };
    let found = match look::events(&relay, vec![id]).await {
        Ok(mut found) => found.pop(),
        Err(error) => return failed(&error),
    };
    let entry = id.to_string();
    let mut body = format!("<p><code>{entry}</code></p>");
    body.extend(decision(&relay, Subject::Event, &entry));
    match found {
        Some(event) => {
            let key = event.pubkey();
            let _ = write!(
                body,
                "<p class=note>{}</p><p>Kind {}, {}, by <a href=/admin/author/{key}>{}</a></p><div class=row>{}{}</div>\
                 <h2>JSON</h2><p><code>{}</code></p>",
                Text(&excerpt(&event.content(), 5000)),
                event.kind(),
                ago(relay.clock.now() - event.created_at()),
                short(key),
                decide(Subject::Event, &entry, "deny", "Remove"),
                decide(Subject::Event, &entry, "allow", "Keep despite reports"),
                Text(&excerpt(&String::from_utf8_lossy(event.json()), 20_000))
            );
        }
        None => body.push_str("<p>The relay does not have this event.</p>"),
    }
    framed(&relay, "Event", &body)
}

async fn changes(State(relay): State<Arc<Relay>>, _: Operator) -> Response {
    let now = relay.clock.now();
    let mut body = String::new();
    let state = relay.administration.state();
    if state.made.is_empty() {
        body.push_str("<p>None.</p>");
    }
    body.push_str("<ul class=list>");
    for made in state.made.iter().rev().take(CHANGES) {
        body.push_str(&described(&state, made, now));
    }
    drop(state);
    body.push_str("</ul>");
    framed(&relay, "Changes", &body)
}

/// A change in words, with what was removed for it, and a button that undoes it.
fn described(state: &Settings, made: &Made, now: i64) -> String {
    let entry = &made.change.entry;
    let subject = made.change.subject;
    let thing = match subject {
        Subject::Author | Subject::Right => link(subject, entry),
        Subject::Relay => format!("the relay's {}", Text(entry)),
        _ => format!("{} {}", subject.name(), link(subject, entry)),
    };
    let (verb, text) = match &made.change.value {
        Some(Value::Allowed(reason)) => ("allowed", reason.as_str()),
        Some(Value::Denied(reason)) => ("denied", reason.as_str()),
        Some(Value::Text(text)) => ("set", text.as_str()),
        None => ("cleared the decision on", ""),
    };
    let by = PublicKey::from_hex(&made.by).map_or_else(|| "The relay".to_owned(), short);
    let mut html = format!("<li><div class=row><span>{by} {verb} {thing}");
    if !text.is_empty() {
        let _ = write!(html, ": {}", Text(&excerpt(text, 200)));
    }
    html.push_str("</span>");
    if state.is_latest(made) {
        let _ = write!(
            html,
            "<form method=post action=/admin/undo><input type=hidden name=change value={}><button>Undo</button></form>",
            made.offset
        );
    }
    let _ = write!(html, "</div><div class=small>{}", ago(now - made.at));
    if let Some(removed) = &made.removed {
        let _ = write!(html, ", {} removed", count(removed.events));
        for example in &removed.examples {
            let _ = write!(html, "<div>“{}”</div>", Text(example));
        }
    }
    html + "</div></li>"
}
