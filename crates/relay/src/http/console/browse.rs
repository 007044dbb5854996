//! The console's pages of an author and of an event, and the search that leads to them.

use axum::extract::Path;
use esker_nostr::{
    EventFields, Filter, kind, nip19,
    text::{printable_json, without_secret_keys},
};
use hyper::StatusCode;
use maud::html;

use super::{
    arrivals::Period,
    events::{self, Affected},
    files,
    forms::{decide, form, hidden, reason, see},
    frame::{Console, Page},
    history, members,
};
use crate::{
    http::{
        html::{ago, copyable, counted},
        people::avatar,
        queries::EVENTS,
    },
    settings::{Action, Change, Subject, Target, Value, author, event, is_withdrawal},
    text::excerpt,
};

/// `GET /admin/find`: redirects to the author, the event or the file that a text names. Any other text is a search for words.
pub(super) async fn find(console: Console) -> Page {
    let text = without_secret_keys(console.parameter("q").trim());
    let queries = console.queries();

    if let Some(hash) = files::hash_in(&text) {
        // A removed file or event may be gone, but still has a page with its ban.
        let is_decided = console.settings.stored.allows(Target::Event(hash)).is_some();
        if is_decided || console.site.node.describe_file(hash).await?.is_some() {
            return Ok(see(&format!("/admin/event/{hash}")));
        }
        if text.contains(['/', '.']) {
            return console
                .problem(StatusCode::NOT_FOUND, "The relay does not have this file.")
                .await;
        }
    }

    let path = match (author(&text), event(&text)) {
        // Hexadecimal text parses as both. It is taken as a key unless an event has that id.
        (Ok(key), Ok(id)) if queries.events(vec![id]).await?.is_empty() => format!("/admin/author/{key}"),
        (_, Ok(id)) => format!("/admin/event/{id}"),
        (Ok(key), _) => format!("/admin/author/{key}"),
        (Err(error), _)
            if ["npub1", "nprofile1", "nsec1"]
                .iter()
                .any(|prefix| text.starts_with(prefix)) =>
        {
            return console.problem(StatusCode::NOT_FOUND, &error).await;
        }
        _ if console.site.node.store.has_search() => {
            let found = queries.first(Filter::default().search(&*text)).await?;
            let body = html! {
                div.bar {
                    a href=(Period::WEEK.link("word", &text)) { "Search the latest arrivals instead" }
                    @if console.may(Subject::Word, "", Value::Denied) { (decide(Subject::Word, &text, "deny", "Ban this word…")) }
                }
                (events::selectable(&console, &found).await?)
            };
            return console
                .page("", &format!("Best matches for “{text}”"), body)
                .await;
        }
        // Without a search index, only the events that arrived in the last week are searched.
        _ => Period::WEEK.link("word", &text),
    };
    Ok(see(&path))
}

/// `GET /admin/author/{key}`: an author's profile, status and latest events.
pub(super) async fn of_author(console: Console, Path(key): Path<String>) -> Page {
    let key = match author(&key) {
        Ok(key) => key,
        Err(error) => return console.problem(StatusCode::NOT_FOUND, &error).await,
    };

    let queries = console.queries();
    let entry = key.to_string();
    let own = Filter::default().authors([key]);
    let (profile, latest) = tokio::try_join!(
        queries.first(own.clone().kinds([kind::METADATA])),
        queries.first(own)
    )?;
    let people = queries.people(events::people_in(&profile)).await?;

    let decided = console.settings.stored.allows(Target::Author(key));
    let change = Change::new(Subject::Author, &entry, Some(Value::Denied(String::new())));
    let affected = Affected::by(&console, std::slice::from_ref(&change)).await?;
    let stored = affected.text();
    let may_ban = decided != Some(false)
        && console
            .settings
            .may(console.by, Action::Change(&change, None))
            .is_ok();

    // The count covers all events that a ban would hide, so it includes private ones, which the list omits. It excludes
    // withdrawals, which a ban never hides.
    let listed = latest.iter().filter(|event| !is_withdrawal(event.kind())).count();
    let unlisted = affected.events.map(|count| count.saturating_sub(listed as u64));
    // This page does not list the files, so a ban that hides any asks first.
    let ban = html! {
        (hidden("entry", &entry)) (reason("")) @if affected.files > 0 { (hidden("ask", "yes")) }
        button.danger { "Ban and hide " (stored) @if affected.files > 0 { "…" } }
    };

    let body = html! {
        section.card {
            div.profile {
                (avatar(key))
                div {
                    @for profile in &profile { div.text { (events::content(&people, profile, 500)) } }
                    p.small { (stored) " stored " (members::badges(&console, key)) }
                    @if console.has_files() { a.small href={ "/admin/files?owner=" (entry) } { "Uploaded files" } }
                }
            }
            (copyable(&nip19::npub(key), "the key"))
            @if crate::http::versions::may_see(&console, key) && console.settings.is_member(&key) {
                p { a href={ "/admin/versions/" (key) } { "Versions of the profile and lists" } }
            }
            (history::decision(&console, Subject::Author, &entry).await?)
            (members::controls(&console, key))
            @if may_ban { (form(Subject::Author, "deny", &ban)) }
        }
        h2 { "Latest events" }
        @if unlisted != Some(0) {
            p.small {
                "This list leaves out " (unlisted.map_or_else(|| "most events".into(), |events| counted(events, "event"))) ". "
                @if latest.len() as u64 == EVENTS { "It has the latest " (EVENTS) ". " }
                "Private events, such as direct messages, appear only if you could read them as a client."
            }
        }
        (events::selectable(&console, &latest).await?)
    };
    console.page("", &people.name(key), body).await
}

/// `GET /admin/event/{id}`: one event or file, and the operators' decision about it.
pub(super) async fn of_event(console: Console, Path(id): Path<String>) -> Page {
    let id = match event(&id) {
        Ok(id) => id,
        Err(error) => return console.problem(StatusCode::NOT_FOUND, &error).await,
    };

    let found = console.queries().events(vec![id]).await?.pop();
    if found.is_none()
        && let Some(file) = console.site.node.describe_file(id).await?
    {
        return files::page(&console, &file).await;
    }
    let entry = id.to_string();
    let people = console.queries().people(events::people_in(&found)).await?;
    let is_open = console.settings.stored.allows(Target::Event(id)).is_none();

    let body = html! {
        section.card {
            @if let Some(event) = &found {
                div.row { (people.link(event.pubkey())) span.small { "Kind " (event.kind()) ", signed " (ago(console.now - event.created_at())) } }
                div.text.whole { (events::content(&people, event, 5000)) }
            } @else {
                p { "The relay does not have this event or file, or it is hidden or private." }
            }
            (copyable(&nip19::note(id), "the id"))
            (history::decision(&console, Subject::Event, &entry).await?)
            @if let Some(event) = &found {
                div.bar {
                    @if console.may(Subject::Event, "", Value::Denied) { (decide(Subject::Event, &entry, "deny", "Remove the event")) }
                    @if is_open && console.may(Subject::Event, "", Value::Allowed) { (decide(Subject::Event, &entry, "allow", "Keep despite reports…")) }
                }
                details {
                    summary { "JSON" }
                    pre { (excerpt(&printable_json(&String::from_utf8_lossy(event.json())), 20_000)) }
                }
            }
        }
    };
    console
        .page(
            "",
            &found.as_ref().map_or_else(|| "Event".into(), events::noun),
            body,
        )
        .await
}
