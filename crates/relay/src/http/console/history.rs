//! The changes that operators have made, with what each did to events, and the buttons that undo them.

use std::sync::Arc;

use axum::extract::State;
use esker_events_api::Error;
use maud::{Markup, html};

use super::{
    parts::{Page, decide, framed, hidden, link, list},
    session::SignedIn,
};
use crate::{
    http::{
        html::{ago, counted, foreign},
        look::{Look, short},
        site::Site,
    },
    services::moderation,
    settings::{Action, Effect, Hold, Made, Operator, Settings, Subject},
    text::{duration, excerpt},
};

/// The changes on one page.
const CHANGES: usize = 200;

pub(super) async fn page(State(site): State<Arc<Site>>, SignedIn(by): SignedIn) -> Page {
    let settings = site.node.snapshot();
    let latest: Vec<&Made> = settings
        .stored
        .made
        .iter()
        .rev()
        .take(CHANGES)
        .map(|made| &**made)
        .collect();
    Ok(framed(
        &site.node,
        "Changes",
        &describe(&site, &settings, by, &latest).await?,
    ))
}

/// The change that has given an entry its setting, if it has one.
pub(super) async fn decision(
    site: &Site,
    by: Operator,
    subject: Subject,
    entry: &str,
) -> Result<Markup, Error> {
    let settings = site.node.snapshot();
    match settings
        .stored
        .latest(subject, entry)
        .filter(|made| made.change.value.is_some())
    {
        Some(made) => describe(site, &settings, by, &[made]).await,
        None => Ok(html! {}),
    }
}

async fn describe(
    site: &Site,
    settings: &Settings,
    by: Operator,
    changes: &[&Made],
) -> Result<Markup, Error> {
    let (look, cases) = (Look::new(&site.relay, by), moderation::cases(&site.node).await?);
    let (now, mut items) = (site.node.clock.now(), Vec::new());
    for made in changes {
        let is_held = cases.iter().any(|case| case.number == made.offset);
        let held = match settings.hold(made.offset) {
            Hold::Until(end) if is_held => Some((end, look.examples(made.offset).await?)),
            _ => None,
        };
        let number = made.offset.to_string();
        items.push(html! {
            div.row {
                span { (sentence(made)) }
                @if settings.stored.undoable(made.offset).is_ok() {
                    form method="post" action="/admin/undo" { (hidden("change", &number)) button { "Undo" } }
                }
            }
            div.small {
                "Change " (number) ", " (ago(now - made.at)) (outcome(made))
                @if let Some((end, examples)) = &held {
                    ". They can be restored for " (duration((end - now).max(0))) "."
                    @for example in examples { div { "“" (foreign(example)) "”" } }
                } @else if settings.stored.bans.contains_key(&made.offset) && made.events > Some(0) {
                    ". They are deleted, so lifting the ban does not bring them back."
                }
            }
            @if held.is_some() && settings.may(by, Action::Inspect).is_ok() {
                (decide(Subject::Quarantine, &number, "deny", "Delete forever…"))
            }
        });
    }
    Ok(list(items))
}

/// Who did what.
fn sentence(made: &Made) -> Markup {
    let (subject, entry) = (made.change.subject, &*made.change.entry);
    let text = made.change.value.as_ref().map_or("", |value| value.text());
    html! {
        @match made.by { Operator::Key(key) => (short(key)), Operator::Local => "The server's admin" }
        " " (made.verb()) " "
        @match subject {
            Subject::Author | Subject::Right => {},
            Subject::Relay => "the relay's ",
            Subject::Quarantine => "the events of change ",
            _ => { (subject.name()) " " },
        }
        (link(subject, entry))
        @if !text.is_empty() { ": " (foreign(&excerpt(text, 200))) }
    }
}

/// What a change has done to events.
fn outcome(made: &Made) -> String {
    let (done, doing) = match made.effect {
        None => return String::new(),
        Some(Effect::Hide(_)) => ("hidden", "hiding"),
        Some(Effect::Restore(_)) => ("restored", "restoring"),
        Some(Effect::Purge(_)) => ("deleted", "deleting"),
    };
    match made.events {
        Some(events) => format!(", {} {done}", counted(events, "event")),
        None => format!(", still {doing} events"),
    }
}
