//! The actions of operators, with what each did to events, and the buttons that undo them.

use esker_nostr::{Event, PublicKey};
use maud::{Markup, html};

use super::{
    audit_text::{deed, groups, sentence},
    events,
    forms::{form, hidden, list, paged},
    frame::{Console, Failed, Page, SPARED},
};
use crate::{
    http::html::{ago, counted},
    services::moderation,
    services::retention::Timeline,
    settings::{Effect, HistoryEntry, Hold, Subject, author},
    text::duration,
};

/// The actions on one page, the changes that are listed of each, and the hidden events that are shown.
const ACTIONS: usize = 30;
const LISTED: usize = 20;
const EXAMPLES: usize = 3;

pub(super) async fn page(console: Console) -> Page {
    let made: Vec<&HistoryEntry> = console.settings.stored.history.iter().collect();
    let actions: Vec<_> = made
        .chunk_by(|one, next| one.action == next.action)
        .rev()
        .collect();
    let (shown, pages) = paged(&console, "page", &actions, ACTIONS);
    let body = html! { div.card #page { (list(describe(&console, shown, true).await?, "No operator has changed anything.")) (pages) } };
    console.page("Changes", "Changes", body).await
}

/// A summary of the action that redirected to this page.
pub(super) async fn notice(console: &Console, action: i64) -> Result<Markup, Failed> {
    let made = console.settings.stored.history.action(action);
    Ok(html! {
        @if !made.is_empty() { div.notice role="status" { @for item in describe(console, &[&made], false).await? { (item) } } }
        @if let Ok(spared) = console.parameter(SPARED).parse() {
            p.notice.problem role="alert" {
                "This undo left " b { (counted(spared, "change")) } " in place. It spares entries that were changed since, and those that your role "
                "may not change. " a href="/admin/settings" { "Settings" } " shows what is in force."
            }
        }
    })
}

/// The change that has given an entry its setting, if it has one and no notice tells of it.
pub(super) async fn decision(console: &Console, subject: Subject, entry: &str) -> Result<Markup, Failed> {
    let latest = console.settings.stored.history.latest(subject, entry);
    let is_told = |made: &HistoryEntry| console.parameter(super::frame::DONE) == made.action.to_string();
    Ok(
        match latest.filter(|made| made.change.value.is_some() && !is_told(made)) {
            Some(made) => list(describe(console, &[&[made]], true).await?, ""),
            None => html! {},
        },
    )
}

/// The people whom a change names.
fn people_in(made: &HistoryEntry) -> impl Iterator<Item = PublicKey> {
    let is_about_key = matches!(made.change.subject, Subject::Author | Subject::Right);
    let holder = made.change.entry.split(' ').next().filter(|_| is_about_key);
    holder
        .and_then(|holder| author(holder).ok())
        .into_iter()
        .chain(made.by.key())
}

async fn describe(
    console: &Console,
    actions: &[&[&HistoryEntry]],
    in_full: bool,
) -> Result<Vec<Markup>, Failed> {
    let (look, settings) = (console.queries(), &console.settings);
    let cases = if in_full {
        moderation::cases(&console.site.node).await?
    } else {
        Vec::new()
    };
    let timeline = Timeline::read(&console.site.node).await?;
    let end_of = |made: &HistoryEntry| match settings.hold(made.number) {
        Hold::Since(since)
            if cases
                .binary_search_by_key(&made.number, |case| case.number)
                .is_ok() =>
        {
            Some(console.now + settings.undo_seconds() - timeline.elapsed(since))
        }
        _ => None,
    };
    let (mut keys, mut examples) = (Vec::new(), Vec::new());
    for action in actions {
        let mut hidden: Vec<Event> = Vec::new();
        for made in action.iter().filter(|made| end_of(made).is_some()).take(EXAMPLES) {
            hidden.extend(
                look.examples(made.number, EXAMPLES.div_ceil(action.len()))
                    .await?,
            );
        }
        hidden.truncate(EXAMPLES);
        keys.extend(
            action
                .iter()
                .take(LISTED)
                .copied()
                .chain(groups(action).iter().map(|group| group[0]))
                .flat_map(people_in),
        );
        keys.extend(events::people_in(&hidden));
        examples.push(hidden);
    }
    let people = look.people(keys).await?;
    let item = |(action, examples): (&&[&HistoryEntry], Vec<Event>)| {
        let held: Vec<_> = action
            .iter()
            .filter_map(|made| Some((made.number, end_of(made)?)))
            .collect();
        let is_lost =
            |made: &&HistoryEntry| settings.stored.bans.contains_key(&made.number) && made.events > Some(0);
        let purge = html! { @for (case, _) in &held { (hidden("entry", &case.to_string())) } button.danger { "Delete forever…" } };
        html! {
            div.row {
                div.grow {
                    (sentence(&people, action))
                    div.small {
                        @match action { [only] => { "Change " (only.number) }, _ => { "Changes " (action[0].number) " to " (action[action.len() - 1].number) } }
                        ", " (ago(console.now - action[0].at)) (outcome(action))
                        @if let Some(end) = held.iter().map(|(_, end)| end).min() {
                            ". They can be restored for " (duration((end - console.now).max(0))) "."
                        } @else if in_full && action.iter().any(is_lost) {
                            ". They are deleted, so lifting the ban does not bring them back."
                        }
                    }
                }
                div.line {
                    @if !held.is_empty() && console.is_admin() { (form(Subject::Quarantine, "deny", &purge)) }
                    (undo(console, action))
                }
            }
            @for event in &examples { div.text.small { (events::noun(event)) ": " (events::content(&people, event, 100)) } }
            @if in_full && action.len() > 1 {
                details {
                    summary { "The changes" }
                    @for made in action.iter().take(LISTED) { p { (deed(&people, made)) } }
                    @if action.len() > LISTED { p.small { "and " (action.len() - LISTED) " more, which " code { "esker changes" } " lists" } }
                }
            }
        }
    };
    Ok(actions.iter().zip(examples).map(item).collect())
}

/// The button for those changes of an action that the operator can undo.
fn undo(console: &Console, action: &[&HistoryEntry]) -> Markup {
    let settings = &console.settings;
    let may = |made: &HistoryEntry| settings.check_permission(console.by, &made.undoing()[0]).is_ok();
    let open: Vec<_> = action
        .iter()
        .copied()
        .filter(|made| settings.stored.history.undoable(made.number).is_ok() && may(made))
        .collect();
    let is_in = |list: &[&HistoryEntry], made: &HistoryEntry| {
        list.binary_search_by_key(&made.number, |own| own.number).is_ok()
    };
    let mut spared = settings.stored.not_undone(action[0].action);
    spared.retain(|made| is_in(action, made) && !is_in(&open, made));
    html! {
        @if !open.is_empty() {
            form method="post" action="/admin/undo" {
                @for made in &open { (hidden("change", &made.number.to_string())) }
                @if !spared.is_empty() { (hidden(SPARED, &spared.len().to_string())) }
                button { "Undo" @if open.len() < action.len() { " " (open.len()) " of " (action.len()) } }
            }
        }
    }
}

/// The number of events that an action hid, restored or deleted.
fn outcome(action: &[&HistoryEntry]) -> String {
    let mut text = Vec::new();
    for (done, doing, is_such) in [
        (
            "hidden",
            "hiding",
            (|effect| matches!(effect, Effect::Hide(_))) as fn(Effect) -> bool,
        ),
        ("restored", "restoring", |effect| {
            matches!(effect, Effect::Restore(_))
        }),
        ("deleted", "deleting", |effect| matches!(effect, Effect::Purge(_))),
    ] {
        let mut counts = action
            .iter()
            .filter(|made| made.effect.is_some_and(is_such))
            .map(|made| made.events)
            .peekable();
        if counts.peek().is_some() {
            text.push(match counts.sum() {
                Some(events) => format!(", {} {done}", counted(events, "event")),
                None => format!(", still {doing} events"),
            });
        }
    }
    text.concat()
}
