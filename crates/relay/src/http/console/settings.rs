//! The page with the settings. Operators see the forms that they may use.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use maud::{Markup, html};

use super::{
    parts::{decide, form, framed, hidden, link},
    session::SignedIn,
};
use crate::{
    http::{html::foreign, site::Site},
    settings::{ALL, ALLOWED, Change, METHODS, READERS, Settings, Subject, Value, WRITERS},
};

/// The subjects with a list, with their heading and an example.
const LISTS: [(Subject, &str, &str); 4] = [
    (Subject::Author, "Authors", "npub1…"),
    (Subject::Kind, "Event kinds", "30023"),
    (Subject::Address, "Addresses", "203.0.113.7 or 203.0.113.0/24"),
    (Subject::Event, "Events", "note1…"),
];

pub(super) async fn page(State(site): State<Arc<Site>>, SignedIn(by): SignedIn) -> Response {
    let settings = site.node.snapshot();
    let may = |subject, entry: &str, value: fn(String) -> Value| {
        let change = Change::new(subject, entry, Some(value(String::new())));
        settings.check_permission(by, &change).is_ok()
    };
    let info = settings.info();
    let mut texts = vec![
        ("name", "Name", &info.name),
        ("description", "Description", &info.description),
        ("icon", "Icon URL", &info.icon),
    ];
    texts.retain(|(name, ..)| may(Subject::Relay, name, Value::Text));
    let is_admin = may(Subject::Right, "", Value::Allowed);
    let body = html! {
        @if !texts.is_empty() { h2 { "Description" } }
        @for (name, label, text) in texts {
            (form(Subject::Relay, name, "text", &html! {
                input.wide name="reason" maxlength="2000" aria-label=(label) placeholder=(label) value=(text);
                button { "Save" }
            }))
            (origin(&settings, name))
        }
        @if may(Subject::Relay, WRITERS, Value::Text) {
            (who(&settings, WRITERS, "write", settings.limits_writers()))
            (who(&settings, READERS, "read", settings.limits_readers()))
        }
        @for (subject, heading, example) in LISTS {
            @let is_allowed = may(subject, "", Value::Denied) || may(subject, "", Value::Allowed);
            (decisions(&settings, subject, heading, is_allowed))
            @if is_allowed { (new_decision(subject, heading, example)) }
        }
        (decisions(&settings, Subject::Right, "Operators", is_admin))
        @if is_admin {
            (new_operator(&settings))
            (decisions(&settings, Subject::Role, "Roles", true))
            form.line method="post" action="/admin/change" {
                (hidden("subject", Subject::Role.name())) (hidden("decision", "text"))
                input.wide name="entry" required aria-label="New role" placeholder="New role";
                input.wide name="reason" maxlength="200" aria-label="Description" placeholder="Description";
                button { "Add" }
            }
        }
    };
    framed(&site.node, "Settings", &body)
}

/// Says that a change overrides the configuration, with a button that ends this.
fn origin(settings: &Settings, entry: &str) -> Markup {
    html! {
        @if settings.stored.get(Subject::Relay, entry).is_some() {
            div.row {
                span.small { "An operator has changed this, which overrides the configuration." }
                (decide(Subject::Relay, entry, "clear", "Use the configuration"))
            }
        }
    }
}

/// The choice between everyone and the allowed authors.
fn who(settings: &Settings, entry: &str, verb: &str, is_limited: bool) -> Markup {
    let (now, other, whom) = if is_limited {
        ("Only allowed authors", ALL, "everyone")
    } else {
        ("Everyone except banned authors", ALLOWED, "only allowed authors")
    };
    let now = if entry == READERS && !is_limited {
        "Everyone"
    } else {
        now
    };
    html! {
        h2 { "Who may " (verb) }
        div.row {
            span { (now) " may " (verb) "." }
            (form(Subject::Relay, entry, "text", &html! { (hidden("reason", other)) button { "Let " (whom) " " (verb) } }))
        }
        (origin(settings, entry))
    }
}

/// The decisions about a subject. Those who may change them can take them back.
fn decisions(settings: &Settings, subject: Subject, heading: &str, is_allowed: bool) -> Markup {
    html! {
        h2 { (heading) }
        ul.list {
            @for (entry, value) in settings.stored.entries(subject) {
                li.row {
                    span {
                        @match value {
                            Value::Denied(_) => "Banned: ",
                            Value::Allowed(_) if subject != Subject::Right => "Allowed: ",
                            _ => {},
                        }
                        (link(subject, entry)) " " span.small { (foreign(value.text())) }
                    }
                    @if is_allowed { (decide(subject, entry, "clear", if matches!(value, Value::Denied(_)) { "Lift ban" } else { "Remove" })) }
                }
            }
        }
    }
}

/// The form for a new decision. It has no default, so pressing Enter too early decides nothing.
fn new_decision(subject: Subject, heading: &str, example: &str) -> Markup {
    html! {
        form.line method="post" action="/admin/change" {
            (hidden("subject", subject.name())) (hidden("ask", "yes"))
            input.wide name="entry" required aria-label=(heading) placeholder=(example);
            input.wide name="reason" maxlength="200" aria-label="Reason" placeholder="Reason";
            select name="decision" required aria-label="Decision" {
                option value="" { "Choose…" } option value="allow" { "Allow" } option value="deny" { "Ban" }
            }
            button { "Add" }
        }
    }
}

/// The form that gives somebody a role or a single method. A role gets methods in the same way.
fn new_operator(settings: &Settings) -> Markup {
    html! {
        form.line method="post" action="/admin/change" {
            (hidden("subject", Subject::Right.name())) (hidden("decision", "allow"))
            input.wide name="entry" required aria-label="Public key or role" placeholder="npub1… or a role";
            select name="right" required aria-label="Permission" {
                option value="" { "Choose…" }
                optgroup label="Roles" {
                    @for (id, text) in settings.stored.roles() { option value=(id) { (id) ": " (text) } }
                }
                optgroup label="NIP-86 methods" {
                    @for (method, _) in METHODS.iter().filter(|(_, call)| call.can_be_given()) { option { (method) } }
                }
            }
            button { "Add" }
        }
        p.small { "The keys in " code { "relay.pubkey" } " and " code { "relay.operators" } " have full access." }
    }
}
