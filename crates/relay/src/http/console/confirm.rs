//! The page that asks an operator to confirm a change. It says what the change affects, and which entries it skips (RELAY-67).
//!
//! A change applies a *decision* to an *entry*, such as a key, of a *subject*, such as the authors. `allow` admits the
//! entry, and makes an author a *member*. `deny` bans it, `text` sets a text, `clear` takes an earlier decision back,
//! and `dismiss` ends a membership. Operators' decisions are kept in `settings.stored`, and override the configuration
//! file. `console.by` is the operator who is signed in.
//!
//! A ban does not delete events at once. It hides them in the *quarantine*, in a *case* that has the number of the
//! ban's change, so that it can be undone for some days. A change of `Subject::Quarantine` deletes a case forever.
//! A `Target` is the author or event whose events a ban hides. Uploaded files are banned as `Subject::Event`, with
//! their hash as the id.

use esker_dashboard::internal::Notice;
use esker_nostr::{PublicKey, text::without_secret_keys};
use hyper::Uri;
use ipnet::IpNet;
use maud::{Markup, html};

use super::{
    actions::{ChangeForm, DISMISS, DONE_ALREADY, failure},
    arrivals::{self, Period},
    events::{self, Affected},
    forms::{form, hidden, link, list, reason},
    frame::{Console, Failed, Page},
};
use crate::{
    http::html::{counted, foreign, number},
    services::moderation,
    settings::{ALLOWED, Change, READERS, Subject, Target, Value, WRITERS, author},
    text::{duration, events_and_files},
};

/// The number of events that a question shows as examples.
const EXAMPLES: usize = 5;

/// The title of a question, what the change affects, and the label of its button.
type Question = (String, Markup, String);

/// Shows the question for a form. Confirming sends the form again, without the entries that would fail or do nothing.
pub(super) async fn page(console: &Console, mut submitted: ChangeForm, back: &Uri) -> Page {
    let node = &console.site.node;
    // The changes of a dismissal only name its keys.
    let split = if submitted.decision == DISMISS {
        let is_member =
            |change: &Change| author(&change.entry).map_or(true, |key| console.settings.is_member(&key));
        Ok(submitted.changes.into_iter().partition(is_member))
    } else {
        node.split_repeats(console.by, submitted.changes).await
    };
    let (new, repeated): (Vec<_>, Vec<_>) = match split {
        Ok(split) => split,
        Err(error) => return failure(console, &error).await,
    };
    if new.is_empty() {
        return Ok(console.tell(b"", &Notice::unchanged(DONE_ALREADY)));
    }
    submitted.changes = new;

    // Validate each change for this operator, without making it.
    let checked = match node.check_each(console.by, submitted.changes.clone()).await {
        Ok(checked) => checked,
        Err(error) => return failure(console, &error).await,
    };

    // Separate the changes that would work from those that are skipped, each with the reason.
    let mut changes = Vec::new();
    let mut skipped = Vec::new();
    for (change, checked) in submitted.changes.iter().zip(checked) {
        match checked.and_then(|change| check_effect(console, &submitted, change)) {
            Ok(change) => changes.push(change),
            Err(reason) => skipped.push((change.entry.clone(), without_secret_keys(&reason))),
        }
    }
    if changes.is_empty()
        && let Some((_, reason)) = skipped.first()
    {
        return console.refuse(reason).await;
    }
    submitted.changes = changes;
    skipped.extend(
        repeated
            .into_iter()
            .map(|change| (change.entry, DONE_ALREADY.to_owned())),
    );

    let (title, text, button) = question(console, &submitted).await?;
    let affected: Vec<_> = submitted
        .changes
        .iter()
        .map(|change| named(console, submitted.subject, &change.entry))
        .collect();
    let skipped: Vec<_> = skipped
        .into_iter()
        .map(|(entry, reason)| (named(console, submitted.subject, &entry), reason))
        .collect();

    // Load the names of the authors that the page lists.
    let key =
        |(subject, entry): &(Subject, String)| author(entry).ok().filter(|_| *subject == Subject::Author);
    let keys = affected
        .iter()
        .chain(skipped.iter().map(|(named, _)| named))
        .filter_map(key)
        .collect();
    let people = console.queries().people(keys).await?;

    // The form is sent again with `confirmed`, so that `actions.rs` makes the changes. Only the reason of a ban can
    // still be edited. The button looks dangerous unless it takes a decision back, but clearing a role deletes it.
    let fields = html! {
        @for change in &submitted.changes { (hidden("entry", &change.entry)) }
        (hidden("confirmed", "yes")) (hidden("back", &back.to_string()))
        @if submitted.decision == "deny" && submitted.subject != Subject::Quarantine { (reason(&submitted.reason)) } @else { (hidden("reason", &submitted.reason)) }
        button.main.danger[submitted.decision != "clear" || submitted.subject == Subject::Role] { (button) }
    };

    // The page has the question, the skipped entries and the affected ones. Authors and cases are always listed as
    // affected. Other entries are listed if there are several, except for events, of which the question shows examples.
    let body = html! {
        section.card { (text) (form(submitted.subject, &submitted.decision, &fields)) a href=(back) { "Cancel" } }
        @if !skipped.is_empty() {
            h2 { "Left out" }
            div.card {
                (list(skipped.iter().map(|((subject, entry), reason)| html! { (link(&people, *subject, &without_secret_keys(entry))) ": " (foreign(reason)) }), ""))
            }
        }
        @if matches!(submitted.subject, Subject::Author | Subject::Quarantine) || submitted.changes.len() > 1 && submitted.subject != Subject::Event {
            h2 { "Affected" }
            div.card {
                (list(affected.iter().map(|named| html! {
                    @match named.0 { Subject::Event => "The event or file ", Subject::Quarantine => "Change ", _ => {} }
                    (link(&people, named.0, &named.1)) " "
                    @if let Some(key) = key(named) { (super::members::badges(console, key)) }
                }), ""))
            }
        }
    };

    // The empty name highlights none of the console's tabs.
    console.page("", &title, body).await
}

/// Returns the subject and entry to show. An entry of the quarantine is a ban's number, so its author or event is shown instead.
fn named(console: &Console, subject: Subject, entry: &str) -> (Subject, String) {
    let case = entry
        .parse::<i64>()
        .ok()
        .filter(|_| subject == Subject::Quarantine);
    match case.and_then(|case| Some(console.settings.stored.bans.get(&case)?.target)) {
        Some(Target::Author(key)) => (Subject::Author, key.to_string()),
        Some(Target::Event(id)) => (Subject::Event, id.to_string()),
        None => (subject, entry.to_owned()),
    }
}

/// Returns the question for an `allow` that lifts a ban, removes the end date of a membership, or silences the reports
/// about an event. Returns `None` for any other `allow`.
pub(super) fn side_effect(console: &Console, change: &Change) -> Option<Question> {
    let settings = &console.settings;
    let change = change.clone().checked().ok()?;
    let target = Target::of(&change);
    let key = target.and_then(Target::author);
    let noun = change.subject.name();
    let ban = settings
        .stored
        .get(change.subject, &change.entry)
        .filter(|value| matches!(value, Value::Denied(_)));

    // `false` selects the configuration's list of denied entries. An entry that is not banned needs a question only if
    // it is a member with an end date.
    let (action, text) = if ban.is_some() || settings.listed_in_configuration(&change, false).is_some() {
        let text = html! {
            "This " (noun) " is banned"
            @match ban.map(Value::text) { None => " in the configuration", Some("") => {}, Some(reason) => { " (" (foreign(reason)) ")" } }
            ". Allowing the " (noun) " lifts the ban"
            @if ban.is_some() && target.is_some() { ", and brings back the events that it still holds" }
            "."
            @if key.is_some() { " The author becomes a member with no end date." }
            @if change.subject == Subject::Event { " Reports about it will no longer be shown." }
        };
        ("Lift the ban", text)
    } else if change.subject == Subject::Event {
        (
            "Keep despite reports",
            html! { "This closes the reports about the event, and " b { "hides all later ones" } "." },
        )
    } else {
        let left = duration((settings.member_until(&key?)? - console.now).max(0));
        let text = html! { "This key is already a member, and the membership ends in " b { (left) } ". Adding the key again removes that end date." };
        ("Make the membership permanent", text)
    };

    Some((
        format!("{action}?"),
        html! { p { (text) " You can undo this." } },
        action.into(),
    ))
}

/// Returns the change, or the reason why it would not do what its button promises.
fn check_effect(console: &Console, submitted: &ChangeForm, change: Change) -> Result<Change, String> {
    let settings = &console.settings;
    if let Some(key) = Target::of(&change)
        .and_then(Target::author)
        .filter(|_| submitted.decision == DISMISS)
    {
        if settings.stays_member(key) {
            return Err("the configuration makes this key a member; remove it there".into());
        }
        if !console.is_admin() && settings.roles_of(key).next().is_some() {
            return Err("this member has a role, which only an admin may take away".into());
        }
    }
    Ok(change)
}

/// Words the question, and counts the events and files that the change would hide or delete.
async fn question(console: &Console, submitted: &ChangeForm) -> Result<Question, Failed> {
    let node = &console.site.node;
    let count = submitted.changes.len() as u64;
    let entry = &*submitted.changes[0].entry;
    let targets: Vec<_> = submitted.changes.iter().filter_map(Target::of).collect();
    let what = match count {
        1 => format!("this {}", submitted.subject.name()),
        _ => counted(count, submitted.subject.name()),
    };
    let undo = html! { p { "Undoing this within " (counted(console.settings.rules.undo_days.into(), "day")) " brings them back." } };

    Ok(match (submitted.subject, &*submitted.decision) {
        (Subject::Author, "deny") => {
            let events = Affected::by(console, &submitted.changes).await?.text();
            let keys: Vec<PublicKey> = targets.iter().filter_map(|target| target.author()).collect();
            let members = keys.iter().filter(|key| console.settings.is_member(key)).count() as u64;
            let text = html! {
                p { "This hides their " b { (events) } ", and the relay refuses new ones." }
                @if members > 0 { p.alarm { "This includes " (counted(members, "member")) "." } }
                (undo)
            };
            (format!("Ban {what}?"), text, format!("Ban and hide {events}"))
        }
        (Subject::Event, "deny") => {
            let affected = Affected::by(console, &submitted.changes).await?;
            let what = if affected.files == 1 && count == 1 {
                "this file"
            } else {
                &what
            };
            let events = affected.text();
            let examples = console
                .queries()
                .events(
                    targets
                        .iter()
                        .take(EXAMPLES)
                        .filter_map(|target| target.event())
                        .collect(),
                )
                .await?;
            let text = html! { p { "This hides " b { (events) } ". Their authors can still write." } (undo) (example_list(console, &examples).await?) };
            (format!("Remove {what}?"), text, format!("Remove {events}"))
        }
        (Subject::Quarantine, _) => {
            let cases: Vec<_> = submitted
                .changes
                .iter()
                .map(|change| change.entry.parse().unwrap_or_default())
                .collect();
            let mut files = 0;
            for change in &submitted.changes {
                files += node.count_files(change).await?;
            }
            let events = events_and_files(moderation::count_held(node, &cases).await?, files);
            let text = html! { p { "This deletes the " b { (events) } " that the " @if count == 1 { "ban has" } @else { "bans have" } " hidden. It cannot be undone." } };
            ("Delete forever?".into(), text, format!("Delete {events} forever"))
        }
        (Subject::Word | Subject::Kind | Subject::Address, "deny") if count == 1 => (
            format!("Ban {what}?"),
            effect_of_ban(console, submitted.subject, entry).await?,
            format!("Ban {what}"),
        ),
        (_, "allow") if count == 1 => side_effect(console, &submitted.changes[0])
            .unwrap_or_else(|| settings_question(console, submitted, &what)),
        _ => settings_question(console, submitted, &what),
    })
}

/// The question before a change that leaves events alone.
fn settings_question(console: &Console, submitted: &ChangeForm, what: &str) -> Question {
    let count = submitted.changes.len() as u64;
    let entry = &*submitted.changes[0].entry;

    match (submitted.subject, &*submitted.decision) {
        (Subject::Author, DISMISS) => {
            let text = html! {
                p { "They lose their membership and their roles. Their events stay, and you can undo this." }
                @if console.settings.rules.has_rooms {
                    @if console.settings.has_membership() { p { "They also leave all rooms." } }
                    @else { p { "They stay in their rooms, because the relay is open to everybody." } }
                }
                @if console.settings.rules.has_members {
                    p { "Any valid invite that they have not used yet lets them return. To keep them out, ban them instead." }
                }
                @if submitted.changes.iter().any(|change| change.entry == String::from(console.by)) { p.alarm { "This includes you." } }
            };
            (
                format!("Remove {}?", counted(count, "member")),
                text,
                format!("Remove {}", counted(count, "member")),
            )
        }
        (Subject::Role, "clear") => {
            let holders = console
                .settings
                .stored
                .grants()
                .filter(|(_, role)| *role == entry)
                .count();
            let text = html! { p { "This takes the role " b { (foreign(entry)) } " from " (counted(holders as u64, "key")) ". You can undo it." } };
            ("Delete this role?".into(), text, "Delete the role".into())
        }
        (Subject::Relay, "text") if [WRITERS, READERS].contains(&entry) => {
            let verb = if entry == WRITERS { "write" } else { "read" };
            let members = console.settings.members().count() as u64;
            // For the decision `text`, the field `reason` holds the setting's new value.
            let (whom, text) = match (&*submitted.reason, entry) {
                (ALLOWED, _) => (
                    "only members",
                    format!(
                        "The relay has {}. Nobody else can {verb} afterwards.",
                        counted(members, "member")
                    ),
                ),
                (_, WRITERS) => (
                    "everyone",
                    "Anybody who is not banned can then store events here.".to_owned(),
                ),
                _ => (
                    "everyone",
                    "Anybody can then read all stored events, except for private messages and private rooms."
                        .to_owned(),
                ),
            };
            (
                format!("Let {whom} {verb}?"),
                html! { p { (text) " You can undo this." } },
                format!("Let {whom} {verb}"),
            )
        }
        (_, "clear") => {
            let text = html! { p { "The configuration then decides again, and the events that a ban has hidden come back. You can undo this." } };
            (
                format!("Take back {}?", counted(count, "decision")),
                text,
                "Take back".into(),
            )
        }
        _ => (
            format!("Change {what}?"),
            html! { p { "You can undo this." } },
            "Change".into(),
        ),
    }
}

/// Describes the events that a ban of a word, a kind or an IP address would have refused.
async fn effect_of_ban(console: &Console, subject: Subject, entry: &str) -> Result<Markup, Failed> {
    let recent = Period::WEEK.recent(console);
    let review = |name| html! { " " a href=(Period::WEEK.link(name, entry)) { "Review them" } };

    let effect = if let (Subject::Address, Ok(network)) = (subject, entry.parse::<IpNet>()) {
        // `sender` returns the network that an event came from: one IPv4 address, or an IPv6 /64. It matches if it
        // overlaps the banned network.
        let sender = recent.senders();
        // All arrivals (recently stored events) from the network get the same key, `()`, so they form a single tally.
        let sent = recent.by(|arrival| {
            sender(arrival)
                .filter(|own| network.contains(own) || own.contains(&network))
                .map(drop)
        });
        let (events, authors) = sent
            .first()
            .map_or((0, 0), |((), tally)| (tally.events, tally.authors));
        html! {
            p { "Clients at " b { (entry) } " can then no longer connect." }
            p { "This node has lately stored " b { (counted(events, "event")) } " by " (counted(authors, "key")) " from there." @if events > 0 { (review("address")) } }
        }
    } else if subject == Subject::Kind {
        let kinds = console.site.node.store.stats().await?.kinds;
        let events = kinds
            .iter()
            .find(|kind| kind.kind.to_string() == entry)
            .map_or(0, |kind| kind.events);
        html! { p { "The relay then refuses events of kind " b { (entry) } ". It has " b { (counted(events, "event")) } " of that kind." } }
    } else {
        let (found, searched) = arrivals::with_word(console, &recent, entry).await?;
        let examples: Vec<_> = found
            .iter()
            .take(EXAMPLES)
            .map(|(_, event)| event.clone())
            .collect();
        html! {
            p { "The relay then refuses every event that contains “" b { (foreign(entry)) } "”, whoever sends it, except for reports. In scripts that put spaces between words, only whole words match." }
            p { "It occurs in " b { (number(found.len() as u64)) } " of the latest " (counted(searched as u64, "arrival")) "." @if !found.is_empty() { (review("word")) } }
            (example_list(console, &examples).await?)
        }
    };

    Ok(html! { (effect) p { "Stored events stay, and you can undo this." } })
}

/// Lists events as examples.
async fn example_list(console: &Console, examples: &[esker_nostr::Event]) -> Result<Markup, Failed> {
    let people = console.queries().people(events::people_in(examples)).await?;
    Ok(
        html! { @if !examples.is_empty() { (list(examples.iter().map(|event| events::item(console, &people, event, "")), "")) } },
    )
}
