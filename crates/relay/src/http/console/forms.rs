//! The lists and forms that the pages of the console share.

use axum::response::{IntoResponse, Response};
use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use maud::{Markup, html};

use super::frame::Console;
use crate::{
    http::{
        html::{foreign, number},
        people::People,
    },
    settings::{Subject, Value, author},
    text::excerpt,
};

/// A list, or a sentence if it is empty.
pub(crate) fn list(items: impl IntoIterator<Item = Markup>, none: &str) -> Markup {
    let items: Vec<_> = items.into_iter().collect();
    html! {
        @if items.is_empty() { p.none { (none) } } @else { ul.list { @for item in items { li { (item) } } } }
    }
}

/// The part of a long list that the URL's parameter with this name asks for, and the links to the others.
pub(crate) fn paged<'i, T>(console: &Console, name: &str, items: &'i [T], size: usize) -> (&'i [T], Markup) {
    let last = items.len().div_ceil(size).max(1);
    let page = console.parameter(name).parse().unwrap_or(1).clamp(1, last);
    let (start, end) = ((page - 1) * size, items.len().min(page * size));
    let link = |page: usize, label| html! { a href={ (console.with(name, &page.to_string())) "#" (name) } { (label) } };
    let links = html! {
        @if last > 1 {
            div.bar {
                span.small { (number(start as u64 + 1)) " to " (number(end as u64)) " of " (number(items.len() as u64)) }
                @if page > 1 { (link(page - 1, "Previous")) }
                @if page < last { (link(page + 1, "Next")) }
            }
        }
    };
    (&items[start..end], links)
}

/// A row of a [`selection`]. Its entry is empty if it cannot be selected. That of an event is its author's key, a space and its id.
pub(crate) struct Row {
    pub(crate) entry: String,
    pub(crate) label: String,
    pub(crate) body: Markup,
}

/// Rows with check boxes, below the [`choice`]s for those that are selected. Without a choice, it is a plain list.
pub(crate) fn selection(rows: Vec<Row>, choices: &Markup, none: &str) -> Markup {
    let selectable = rows.iter().filter(|row| !row.entry.is_empty()).count();
    if selectable == 0 || choices.0.is_empty() {
        return list(rows.into_iter().map(|row| row.body), none);
    }
    let item = |row: Row| {
        html! {
            div.pick {
                input type="checkbox" name="entry" value=(row.entry) disabled[row.entry.is_empty()]
                    aria-label={ "Select " (row.label.replace(esker_nostr::text::is_direction_mark, "")) };
                @if !row.entry.is_empty() { (hidden("listed", &row.entry)) }
                div { (row.body) }
            }
        }
    };
    html! {
        form method="post" action="/admin/change" {
            (hidden("ask", "yes"))
            div.row.actions {
                label.pick { input type="checkbox" name="all" value="yes"; "Select all " (selectable) }
                div.line { (choices) }
            }
            (list(rows.into_iter().map(item), none))
        }
    }
}

/// A button that decides about the selected rows.
pub(crate) fn choice(subject: Subject, decision: &str, label: &str) -> Markup {
    html! { button.danger[decision != "clear"] name="choice" value={ (subject.name()) " " (decision) } { (label) } }
}

/// The same for a ban, if the operator may make it.
pub(crate) fn ban(console: &Console, subject: Subject, label: &str) -> Markup {
    html! { @if console.may(subject, "", Value::Denied) { (choice(subject, "deny", label)) } }
}

/// The entry of a subject, with a link to its page if it has one.
pub(crate) fn link(people: &People, subject: Subject, entry: &str) -> Markup {
    html! {
        @match (subject, author(entry), entry.split_once(' ')) {
            (Subject::Author, Ok(key), _) => (people.link(key)),
            (Subject::Event, ..) => a href={ "/admin/event/" (entry) } { (excerpt(entry, 12)) },
            (Subject::Right, _, Some((holder, right))) => { (link(people, Subject::Author, holder)) " as " b { (foreign(right)) } },
            (Subject::Word, ..) => { "“" (foreign(entry)) "”" },
            (Subject::Address, ..) => (entry.strip_suffix("/32").filter(|_| entry.contains('.')).unwrap_or(entry)),
            _ => (foreign(entry)),
        }
    }
}

pub(crate) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A field of a form with its label.
pub(crate) fn labelled(label: &str, control: &Markup) -> Markup {
    html! { label { span { (label) } (control) } }
}

pub(crate) fn reason(text: &str) -> Markup {
    labelled(
        "Reason",
        &html! { input name="reason" maxlength="200" placeholder="For your records" value=(text); },
    )
}

/// A form that changes settings, with these further fields and buttons. The browser then comes back to the same page.
pub(crate) fn form(subject: Subject, decision: &str, fields: &Markup) -> Markup {
    html! {
        form.line method="post" action="/admin/change" { (hidden("subject", subject.name())) (hidden("decision", decision)) (fields) }
    }
}

/// Such a form with one button. If its label ends with an ellipsis, a question follows, as it does before a ban is overridden.
pub(crate) fn decide(subject: Subject, entry: &str, decision: &str, label: &str) -> Markup {
    let fields = html! {
        (hidden("entry", entry)) @if label.ends_with('…') || decision == "allow" { (hidden("ask", "yes")) }
        button.danger[decision == "deny"] { (label) }
    };
    form(subject, decision, &fields)
}

/// Sends the browser to another page after a change.
pub(crate) fn see(path: &str) -> Response {
    let location = HeaderValue::from_str(path).unwrap_or(HeaderValue::from_static("/admin"));
    (StatusCode::SEE_OTHER, [(LOCATION, location)]).into_response()
}
