//! The first page: the relay's figures, and what stands out among the latest arrivals (RELAY-62).

use esker_events_api::Stats;
use esker_nostr::Event;
use maud::{Markup, html};

use super::{
    arrivals::{self, Period},
    events,
    forms::{link, list},
    frame::{Console, Page},
};
use crate::{
    finding::{Finding, Level},
    http::{
        chart::{self, chart},
        health,
        html::{self, bytes, counted, number},
        people::People,
        queries::Tally,
    },
    settings::{Subject, Value},
};

/// The rows of each list.
const ROWS: usize = 5;

/// The fewest events that count as repeated.
const REPEATS: u64 = 3;

/// The figures at the top of the page, which update themselves.
pub(super) async fn figures(console: Console) -> Page {
    let figures = figures_of(&console, &console.site.node.store.stats().await?);
    Ok(html::part(html! { (health_of(&console).await) (figures) }))
}

/// A notice for each finding that needs attention, and a badge for each other one.
async fn health_of(console: &Console) -> Markup {
    let (urgent, others): (Vec<_>, Vec<_>) = health::report(&console.site)
        .await
        .into_iter()
        .partition(Finding::needs_attention);
    html! {
        @for finding in urgent {
            p.notice.problem[finding.status == Level::Problem] {
                b { (finding.check) ": " } (finding.found)
                @for (index, text) in finding.remedy.iter().flat_map(|remedy| remedy.split('`')).enumerate() {
                    @if index == 0 { "; " }
                    @if index % 2 == 1 { code { (text) } } @else { (text) }
                }
            }
        }
        p aria-label="Health" {
            @for finding in others {
                span.badge.good[finding.status == Level::Ok] title=(finding.found) {
                    (finding.check) @if finding.status == Level::Skipped { ": off" }
                } " "
            }
        }
    }
}

fn figures_of(console: &Console, stats: &Stats) -> Markup {
    let (hours, counters) = (
        console.site.activity.hours(console.now),
        &console.site.node.counters,
    );
    let figures = [
        (number(stats.events), "stored events"),
        (bytes(stats.disk_bytes), "on disk"),
        (number(hours.iter().sum()), "events in 24 hours"),
        (number(counters.sessions_open.get()), "connections"),
        (number(counters.subscriptions_open.get()), "subscriptions"),
        (number(counters.refused_in_all()), "refused since startup"),
    ];
    html! { (chart::figures(&figures)) (chart(&hours)) }
}

pub(super) async fn page(console: Console) -> Page {
    let (look, period) = (console.queries(), Period::of(&console));
    let (stats, reports) = tokio::try_join!(console.site.node.store.stats(), look.reports())?;
    let recent = period.recent(&console);
    let (new_keys, unknown) = recent.new_keys();
    let mut authors = recent.by(|arrival| Some(arrival.author));
    let mut newest: Vec<_> = authors
        .iter()
        .filter(|(key, _)| new_keys.contains(key))
        .map(|(key, tally)| (tally.latest.offset, *key))
        .collect();
    newest.sort_unstable_by(|a, b| b.cmp(a));
    let mut texts = recent.by(|arrival| arrival.text);
    texts.retain(|(_, tally)| tally.events >= REPEATS);
    let may_block = console.may(Subject::Address, "", Value::Denied);
    let mut addresses = if may_block {
        recent.by(recent.senders())
    } else {
        Vec::new()
    };
    addresses.sort_by_key(|(_, tally)| std::cmp::Reverse(tally.events));
    newest.truncate(ROWS);
    authors.truncate(ROWS);
    texts.truncate(ROWS);
    addresses.truncate(ROWS);

    let latest = authors
        .iter()
        .map(|(_, tally)| tally)
        .chain(texts.iter().map(|(_, tally)| tally));
    let offsets = latest
        .map(|tally| tally.latest.offset)
        .chain(newest.iter().map(|(offset, _)| *offset));
    let found = look.at(offsets.collect(), |_| true).await?;
    let people = look
        .people(events::people_in(found.iter().map(|(_, event)| event)))
        .await?;
    let sample = |offset: i64| sample(&people, &found, offset);
    let tallied = |name: &str, value: String, tally: &Tally| {
        html! { a href=(period.link(name, &value)) { (counted(tally.events, "event")) " by " (counted(tally.authors, "key")) } }
    };
    let reported = reports
        .iter()
        .filter(|reported| reported.target.event().is_some())
        .count() as u64;
    let body = html! {
        @if !reports.is_empty() {
            p.notice { a href="/admin/reports" { "Open reports" } ": " (counted(reported, "event")) " and " (counted(reports.len() as u64 - reported, "author")) }
        }
        div data-live="/admin/figures" { (health_of(&console).await) (figures_of(&console, &stats)) }
        div.row.heading { h2 { "Arrivals" } (period.switch(&console)) }
        (arrivals::coverage(&console, &recent))
        div.pair {
            section.card {
                div.row {
                    h3 { "New keys" }
                    @if !new_keys.is_empty() { a href=(period.link("keys", "new")) { "Review " (counted(new_keys.len() as u64, "new key")) } }
                }
                (list(newest.iter().map(|(offset, key)| html! { (people.link(*key)) (sample(*offset)) }), "No key has written here for the first time."))
                (arrivals::unknown(unknown))
            }
            section.card {
                h3 { "Repeated content" }
                (list(texts.iter().map(|(text, tally)| html! { (tallied("text", format!("{text:x}"), tally)) (sample(tally.latest.offset)) }), "No text has arrived three times."))
            }
            section.card {
                h3 { "Most active authors" }
                (list(authors.iter().map(|(key, tally)| html! {
                    div.row { (people.link(*key)) span { (counted(tally.events, "event")) } } (sample(tally.latest.offset))
                }), "No events have arrived."))
            }
            @if may_block {
                section.card {
                    h3 { "Busy addresses" }
                    (list(addresses.iter().map(|(address, tally)| html! {
                        div.row { span { (link(&people, Subject::Address, &address.to_string())) } (tallied("address", address.to_string(), tally)) }
                    }), "No client has sent an event."))
                    p.small { "Of this node's clients, since it started." }
                    @if addresses.first().is_some_and(|(address, _)| address.addr().is_loopback()) {
                        p.small { "If a proxy on this machine hides your clients' addresses, set " code { "proxy.trusted" } "." }
                    }
                }
            }
        }
        form method="post" action="/admin/session/link" { button { "Sign in on a phone" } }
    };
    console.page("Overview", "Overview", body).await
}

/// The beginning of the event at an offset.
fn sample(people: &People, found: &[(i64, Event)], offset: i64) -> Markup {
    html! {
        @if let Some((_, event)) = found.iter().find(|(own, _)| *own == offset) { div.text.small { (events::content(people, event, 100)) } }
    }
}
