//! The page of the operators' web console with the open reports (NIP-56), grouped by their *target*, the event or
//! person that they are about (RELAY-63). A report is *open* until an operator dismisses it or decides about its
//! target. A *room* is a NIP-29 group.

use std::collections::{BTreeMap, BTreeSet};

use esker_nostr::{Event, EventFields};
use maud::{Markup, html};

use super::{
    events,
    forms::{decide, form, hidden, paged},
    frame::{Console, Failed, Page},
};
use crate::{
    http::{
        html::{counted, foreign, number},
        people::People,
        queries::{REPORTS, Reported},
    },
    node::TOGETHER,
    settings::{Subject, Target, Value},
};

/// A dismissal is stored as a decision that allows the report's own event, with this text as its reason.
pub(crate) const DISMISSED: &str = "dismissed report";

/// The number of targets on a page.
const TARGETS: usize = 20;

/// The number of a target's reports that are visible before its list is expanded.
const PREVIEWED: usize = 3;

/// The number of a target's reports that are listed at all.
const LISTED: usize = 25;

/// Returns a notice if private rooms have open reports that the operator cannot read. It is only for an admin who has
/// signed in without a key, through the link from `esker admin`. Other operators learn nothing about those rooms
/// (RELAY-171).
pub(crate) async fn private_reports(console: &Console) -> Result<Option<Markup>, Failed> {
    if console.by.key().is_some() {
        return Ok(None);
    }
    let count = console.queries().count_private_reports().await?;
    Ok((count > 0).then(|| html! {
        p.notice.warning {
            "Private rooms have " b { (counted(count, "open report")) } ", which only their moderators and the relay's admins can read. "
            "Sign in with an admin's key, or with the link from " code { "esker admin --for npub1…" } "."
        }
    }))
}

/// `GET /admin/reports`.
pub(super) async fn page(console: Console) -> Page {
    let queries = console.queries();
    let all = queries.reports().await?;
    let private = private_reports(&console).await?;
    let (shown, pages) = paged(&console, "page", &all, TARGETS);

    let events = queries
        .events(
            shown
                .iter()
                .filter_map(|reported| reported.target.event())
                .collect(),
        )
        .await?;
    let mut keys = events::people_in(&events);
    for reported in shown {
        keys.extend(reported.target.author());
        keys.extend(reported.reports.iter().take(LISTED).map(|report| report.by));
    }
    let people = queries.people(keys).await?;

    let event = |target: Target| events.iter().find(|event| target == Target::Event(event.id()));
    let body = html! {
        p.small #page { "The events and people that clients have named in their latest " (number(REPORTS)) " reports. Those with the most reporters come first." }
        @if let Some(notice) = &private { (notice) }
        @if console.settings.rules.has_rooms && !console.is_admin() {
            p.small { "Reports in private rooms that you have not joined are not shown. Their moderators and the relay's admins can read them." }
        }
        @for reported in shown { (card(&console, &people, reported, event(reported.target))) }
        @if shown.is_empty() && private.is_none() { p.card.none { "No reports are open." } }
        (pages)
    };
    console.page("Reports", "Reports", body).await
}

/// Shows a reported event or person, the reports about it, and the buttons that settle them.
///
/// `foreign` isolates text that a client wrote. `console.may` with an empty entry asks whether the operator may make
/// that kind of decision in general.
fn card(console: &Console, people: &People, reported: &Reported, event: Option<&Event>) -> Markup {
    // The keys that have given each reason. Up to eight reasons become badges, each with its number of keys.
    let mut reasons: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
    for report in reported.reports.iter().filter(|report| !report.reason.is_empty()) {
        reasons.entry(&report.reason).or_default().insert(report.by);
    }

    let lines = |skipped, taken| {
        html! {
            @for report in reported.reports.iter().skip(skipped).take(taken) {
                p { (people.link(report.by)) " " span.small { (foreign(&report.reason)) } @if !report.comment.is_empty() { " “" (foreign(&report.comment)) "”" } }
            }
        }
    };
    // One form can make at most `TOGETHER` changes. The field `confirmed` skips the confirmation page.
    let dismissal = html! {
        @for report in reported.reports.iter().take(TOGETHER) { (hidden("entry", &report.id.to_string())) }
        (hidden("reason", DISMISSED)) (hidden("confirmed", "yes"))
        button { "Dismiss" }
    };
    let count = reported.reports.len();
    let author = reported.target.author().or(event.map(Event::pubkey));

    html! {
        section.card {
            div.row {
                h2 { @if event.is_some() { "An event" } @else { "A person" } ", reported by " (counted(reported.reporters as u64, "key")) }
                span { @for (reason, keys) in reasons.iter().take(8) { span.badge.warn { (foreign(&crate::text::excerpt(reason, 20))) " × " (keys.len()) } " " } }
            }
            ul.list {
                li {
                    @if let Some(event) = event { (events::item(console, people, event, "")) } @else if let Some(key) = author { (people.link(key)) }
                }
                li {
                    (lines(0, PREVIEWED))
                    @if count > PREVIEWED {
                        details {
                            summary { (counted((count - PREVIEWED) as u64, "more report")) }
                            (lines(PREVIEWED, LISTED - PREVIEWED))
                            @if count > LISTED { p.small { "and " (number((count - LISTED) as u64)) " earlier ones" } }
                        }
                    }
                }
            }
            div.bar {
                @if let Some(event) = event.filter(|_| console.may(Subject::Event, "", Value::Denied)) {
                    (decide(Subject::Event, &event.id().to_string(), "deny", "Remove the event"))
                }
                @if let Some(key) = author.filter(|_| console.may(Subject::Author, "", Value::Denied)) {
                    (decide(Subject::Author, &key.to_string(), "deny", "Ban the author…"))
                }
                @if console.may(Subject::Event, "", Value::Allowed) { (form(Subject::Event, "allow", &dismissal)) }
            }
        }
    }
}
