//! The pages that show events and authors.

use std::sync::Arc;

use axum::extract::{Path, RawQuery, State};
use esker_events_api::Stats;
use esker_nostr::{
    Event, EventFields, nip19,
    text::{printable_json, without_secret_keys},
};
use hyper::StatusCode;
use maud::{Markup, html};

use super::{
    history,
    parts::{Page, decide, field, form, framed, link, list, see},
    session::SignedIn,
};
use crate::{
    http::{
        html::{self, ago, chart, counted, foreign, number},
        look::{Author, Look, Report, short},
        site::Site,
    },
    services::moderation,
    settings::{Action, Change, Subject, Target, Value, author, event},
    text::excerpt,
};

/// The reported events on the first page.
const REPORTED: usize = 50;

/// The figures at the top of the first page, which update themselves.
pub(super) async fn figures(State(site): State<Arc<Site>>, _: SignedIn) -> Page {
    Ok(html::part(figures_of(&site, &site.node.store.stats().await?)))
}

fn figures_of(site: &Site, stats: &Stats) -> Markup {
    let (hours, counters) = (site.activity.hours(), &site.node.counters);
    let figures = [
        (number(stats.events), "stored events"),
        (format!("{} MB", number(stats.disk_bytes / 1_000_000)), "on disk"),
        (number(counters.sessions_open.get()), "connections"),
        (number(counters.subscriptions_open.get()), "subscriptions"),
        (number(hours.iter().sum()), "events in the last 24 hours"),
        (number(counters.refused_in_all()), "refused since startup"),
    ];
    html! { (html::figures(&figures)) p { (chart(&hours)) } }
}

pub(super) async fn overview(State(site): State<Arc<Site>>, SignedIn(by): SignedIn) -> Page {
    let look = Look::new(&site.relay, by);
    let (stats, authors, mut reports) =
        tokio::try_join!(site.node.store.stats(), look.busiest(), look.reports())?;
    reports.truncate(REPORTED);
    let reported = look
        .events(reports.iter().map(|report| report.event).collect())
        .await?;
    let author = |author: &Author| {
        html! {
            div.row {
                span { a href={ "/admin/author/" (author.key) } { (foreign(&author.name)) } " " span.small { (short(author.key)) } }
                span { (counted(author.events, "event")) }
            }
            div.small { (foreign(&author.latest)) }
        }
    };
    let body = html! {
        div data-live="/admin/figures" { (figures_of(&site, &stats)) }
        h2 { "Most active authors today" }
        (list(authors.iter().map(author)))
        h2 { "Reported events" }
        (events_list(&site, &reported, &reports))
    };
    Ok(framed(&site.node, "Overview", &body))
}

/// Goes to the author or the event that a text names, and else shows the events that have these words.
pub(super) async fn find(
    State(site): State<Arc<Site>>,
    SignedIn(by): SignedIn,
    RawQuery(query): RawQuery,
) -> Page {
    let text = without_secret_keys(field(query.unwrap_or_default().as_bytes(), "q").trim());
    let look = Look::new(&site.relay, by);
    let path = match (author(&text), event(&text)) {
        // An id in hexadecimal looks like a key.
        (Ok(key), Ok(id)) if look.events(vec![id]).await?.is_empty() => format!("/admin/author/{key}"),
        (_, Ok(id)) => format!("/admin/event/{id}"),
        (Ok(key), _) => format!("/admin/author/{key}"),
        (Err(error), _)
            if ["npub1", "nprofile1", "nsec1"]
                .iter()
                .any(|prefix| text.starts_with(prefix)) =>
        {
            return Ok(html::problem(StatusCode::NOT_FOUND, &error));
        }
        _ if site.node.store.has_search() => {
            let found = events_list(&site, &look.with_words(&text).await?, &[]);
            return Ok(framed(&site.node, &format!("“{text}”"), &found));
        }
        _ => {
            let hint = "Text search is not available on this relay. Enter a public key (npub1…) or an event id (note1…).";
            return Ok(html::problem(StatusCode::NOT_FOUND, hint));
        }
    };
    Ok(see(&path))
}

/// Events with the reasons for which others have reported them.
fn events_list(site: &Site, events: &[Event], reports: &[Report]) -> Markup {
    let now = site.node.clock.now();
    list(events.iter().map(|event| {
        let id = event.id().to_string();
        html! {
            @if let Some(report) = reports.iter().find(|report| report.event == event.id()) {
                div { "Reported: " (foreign(&report.reason)) }
            }
            div { (foreign(&excerpt(&event.content(), 300))) }
            div.row {
                span.small {
                    a href={ "/admin/event/" (id) } { "kind " (event.kind()) ", " (ago(now - event.created_at())) }
                    " by " (link(Subject::Author, &event.pubkey().to_string()))
                }
                (decide(Subject::Event, &id, "deny", "Remove"))
            }
        }
    }))
}

pub(super) async fn of_author(
    State(site): State<Arc<Site>>,
    SignedIn(by): SignedIn,
    Path(key): Path<String>,
) -> Page {
    let key = match author(&key) {
        Ok(key) => key,
        Err(error) => return Ok(html::problem(StatusCode::NOT_FOUND, &error)),
    };
    let (look, entry, target) = (Look::new(&site.relay, by), key.to_string(), Target::Author(key));
    let (author, events, hidden) = tokio::try_join!(
        look.author(key),
        look.latest_of(key),
        moderation::count(&site.node, target)
    )?;
    let decision = history::decision(&site, by, Subject::Author, &entry).await?;
    let decided = site.node.settings().stored.allows(target);
    let change = Change::new(Subject::Author, &entry, Some(Value::Denied(String::new())));
    let may_ban = site
        .node
        .settings()
        .may(by, Action::Change(&change, None))
        .is_ok();
    let ban = html! {
        input.wide name="reason" maxlength="200" aria-label="Reason" placeholder="Reason for the ban, for your records";
        button.danger { "Ban and hide " (counted(hidden, "event")) }
    };
    let body = html! {
        p { code { (nip19::npub(key)) } }
        p { (counted(author.events, "event")) " stored" }
        (decision)
        @if may_ban && decided != Some(false) { (form(Subject::Author, &entry, "deny", &ban)) }
        @if decided.is_none() { (decide(Subject::Author, &entry, "allow", "Always allow this author")) }
        h2 { "Latest events" }
        (events_list(&site, &events, &[]))
    };
    Ok(framed(&site.node, &author.name, &body))
}

pub(super) async fn of_event(
    State(site): State<Arc<Site>>,
    SignedIn(by): SignedIn,
    Path(id): Path<String>,
) -> Page {
    let id = match event(&id) {
        Ok(id) => id,
        Err(error) => return Ok(html::problem(StatusCode::NOT_FOUND, &error)),
    };
    let (found, entry) = (
        Look::new(&site.relay, by).events(vec![id]).await?.pop(),
        id.to_string(),
    );
    let decision = history::decision(&site, by, Subject::Event, &entry).await?;
    let body = html! {
        p { code { (entry) } }
        (decision)
        @if let Some(event) = found {
            p.note { (foreign(&excerpt(&event.content(), 5000))) }
            p {
                "Kind " (event.kind()) ", " (ago(site.node.clock.now() - event.created_at())) ", by "
                (link(Subject::Author, &event.pubkey().to_string()))
            }
            div.row {
                (decide(Subject::Event, &entry, "deny", "Remove"))
                (decide(Subject::Event, &entry, "allow", "Keep despite reports"))
            }
            h2 { "JSON" }
            p { code { (excerpt(&printable_json(&String::from_utf8_lossy(event.json())), 20_000)) } }
        } @else {
            p { "The relay does not have this event, or it is private." }
        }
    };
    Ok(framed(&site.node, "Event", &body))
}
