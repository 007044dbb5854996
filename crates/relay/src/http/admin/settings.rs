//! The page with the settings. Operators see the forms that they may use.

use std::{fmt::Write, sync::Arc};

use axum::{extract::State, response::Response};

use super::{decide, framed, link, session::Operator, setting};
use crate::{
    administration::{ALLOWED, Change, METHODS, Subject, Value, WRITERS},
    http::html::Text,
    relay::Relay,
};

/// The subjects with a list, with their heading and an example.
const LISTS: [(Subject, &str, &str); 4] = [
    (Subject::Author, "Authors", "npub1…"),
    (Subject::Kind, "Event kinds", "30023"),
    (Subject::Address, "Addresses", "203.0.113.7 or 203.0.113.0/24"),
    (Subject::Event, "Events", "note1…"),
];

pub(super) async fn page(State(relay): State<Arc<Relay>>, Operator(by): Operator) -> Response {
    let may = |subject, entry: &str, value: fn(String) -> Value| {
        let change = Change {
            subject,
            entry: entry.to_owned(),
            value: Some(value(String::new())),
        };
        relay.administration.check_right(&by, &change).is_ok()
    };
    let mut body = String::new();
    let info = relay.info();
    let mut texts = vec![
        ("name", "Name", &info.name),
        ("description", "Description", &info.description),
        ("icon", "Icon URL", &info.icon),
    ];
    texts.retain(|(name, ..)| may(Subject::Relay, name, Value::Text));
    if !texts.is_empty() {
        body.push_str("<h2>Description</h2>");
    }
    for (name, label, text) in texts {
        let _ = write!(
            body,
            "<form class=line method=post action=/admin/change>{}\
             <input class=wide name=reason maxlength=2000 aria-label=\"{label}\" placeholder=\"{label}\" value=\"{}\">\
             <button>Save</button></form>",
            setting(Subject::Relay, name, "text"),
            Text(text)
        );
    }
    if may(Subject::Relay, WRITERS, Value::Text) {
        body.push_str(&writers(&relay));
    }
    for (subject, heading, example) in LISTS {
        let is_allowed = may(subject, "", Value::Denied) || may(subject, "", Value::Allowed);
        list(&mut body, &relay, subject, heading, is_allowed);
        if is_allowed {
            let _ = write!(
                body,
                "<form class=line method=post action=/admin/change><input type=hidden name=subject value={}>\
                 <input class=wide name=entry required aria-label=\"{heading}\" placeholder=\"{example}\">\
                 <input class=wide name=reason maxlength=200 aria-label=Reason placeholder=Reason>\
                 <select name=decision aria-label=Decision><option value=deny>Deny<option value=allow>Allow</select>\
                 <button>Add</button></form>",
                subject.name()
            );
        }
    }
    let is_admin = may(Subject::Right, "", Value::Allowed);
    list(&mut body, &relay, Subject::Right, "Operators", is_admin);
    if is_admin {
        body.push_str(&new_operator(&relay));
        list(&mut body, &relay, Subject::Role, "Roles", true);
        let _ = write!(
            body,
            "<form class=line method=post action=/admin/change><input type=hidden name=subject value={}>\
             <input type=hidden name=decision value=text>\
             <input class=wide name=entry required aria-label=\"New role\" placeholder=\"New role\">\
             <input class=wide name=reason maxlength=200 aria-label=Description placeholder=Description><button>Add</button></form>",
            Subject::Role.name()
        );
    }
    framed(&relay, "Settings", &body)
}

/// The choice between all authors and the allowed ones.
fn writers(relay: &Relay) -> String {
    let (now, other, label) = if relay.administration.restricts_authors() {
        ("Only allowed authors may write.", "all", "Let everyone write")
    } else {
        (
            "Everyone except banned authors may write.",
            ALLOWED,
            "Let only allowed authors write",
        )
    };
    format!(
        "<h2>Who may write</h2><div class=row><span>{now}</span><form method=post action=/admin/change>{}\
         <input type=hidden name=reason value={other}><button>{label}</button></form></div>",
        setting(Subject::Relay, WRITERS, "text")
    )
}

/// The decisions about a subject. Those who may change them can take them back.
fn list(body: &mut String, relay: &Relay, subject: Subject, heading: &str, is_allowed: bool) {
    let _ = write!(body, "<h2>{heading}</h2><ul class=list>");
    for (entry, value) in relay.administration.state().entries(subject) {
        let decided = match value {
            Value::Denied(_) => "Denied: ",
            Value::Allowed(_) if subject != Subject::Right => "Allowed: ",
            _ => "",
        };
        let path = link(subject, entry);
        let reason = Text(value.text());
        let back = if is_allowed {
            decide(subject, entry, "clear", "Clear")
        } else {
            String::new()
        };
        let _ = write!(
            body,
            "<li class=row><span>{decided}{path} <span class=small>{reason}</span></span>{back}</li>"
        );
    }
    body.push_str("</ul>");
}

/// The form that gives somebody a role or a single method. A role gets methods in the same way.
fn new_operator(relay: &Relay) -> String {
    let mut rights = String::from("<optgroup label=Roles>");
    for (id, text) in relay.administration.state().roles() {
        let _ = write!(rights, "<option value=\"{0}\">{0}: {1}", Text(id), Text(text));
    }
    rights.push_str("<optgroup label=\"NIP-86 methods\">");
    for (method, _) in METHODS.iter().filter(|(_, call)| call.can_be_given()) {
        let _ = write!(rights, "<option>{method}");
    }
    format!(
        "<form class=line method=post action=/admin/change><input type=hidden name=subject value={}>\
         <input type=hidden name=decision value=allow><input class=wide name=entry required \
         aria-label=\"Public key or role\" placeholder=\"npub1… or a role\">\
         <select name=right aria-label=Permission>{rights}</select><button>Add</button></form><p \
         class=small>The keys in <code>relay.pubkey</code> and <code>relay.operators</code> have full \
         access.</p>",
        Subject::Right.name()
    )
}
