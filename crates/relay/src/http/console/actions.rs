//! The changes that operators make with the forms of the console, to one entry or to many (RELAY-67).

use std::{collections::HashSet, time::Duration};

use axum::body::Bytes;
use hyper::StatusCode;

use super::{
    confirm,
    forms::see,
    frame::{Console, DONE, Page, SPARED, with},
};
use crate::{
    http::html::{field, fields},
    node::ChangeError,
    settings::{Change, Record, Subject, Target, Value},
};

/// The time for which a page waits for events to be hidden or restored, so that it can tell how many there were.
const CARRY_OUT_TIMEOUT: Duration = Duration::from_secs(2);

/// The decision that ends a membership, with its roles.
pub(super) const DISMISS: &str = "dismiss";

/// A submitted form: one decision, applied to each of its entries.
pub(super) struct Asked {
    pub(super) subject: Subject,
    pub(super) decision: String,
    pub(super) reason: String,
    pub(super) changes: Vec<Change>,
}

impl Asked {
    fn read(form: &[u8]) -> Result<Self, &'static str> {
        let (choice, reason) = (field(form, "choice"), field(form, "reason"));
        let (subject, decision) = match choice.split_once(' ') {
            Some((subject, decision)) => (subject.to_owned(), decision.to_owned()),
            None => (field(form, "subject"), field(form, "decision")),
        };
        let subject = Subject::named(&subject).ok_or("the form contains an unknown subject")?;
        let value = match &*decision {
            "allow" => Some(Value::Allowed(reason.clone())),
            "deny" => Some(Value::Denied(reason.clone())),
            "text" => Some(Value::Text(reason.clone())),
            "clear" => None,
            DISMISS if subject == Subject::Author => None,
            _ => return Err("choose whether to allow or to ban"),
        };
        let (right, mut seen) = (field(form, "right"), HashSet::new());
        let entry = |entry: String| match (subject, entry.split_once(' ').filter(|_| !choice.is_empty())) {
            (Subject::Author, Some((part, _))) | (Subject::Event, Some((_, part))) => part.to_owned(),
            // The two parts have fields of their own in the form for a new one.
            (Subject::Right, _) if !right.is_empty() => format!("{} {right}", entry.trim()),
            _ => entry,
        };
        let entries = fields(
            form,
            if field(form, "all").is_empty() {
                "entry"
            } else {
                "listed"
            },
        )
        .map(entry);
        let entries = entries.filter(|entry| seen.insert(entry.clone()));
        let changes: Vec<_> = entries
            .map(|entry| Change::new(subject, entry, value.clone()))
            .collect();
        if changes.is_empty() {
            return Err("nothing is selected");
        }
        Ok(Self {
            subject,
            decision,
            reason,
            changes,
        })
    }
}

/// `POST /admin/change`: changes settings, or asks first.
pub(super) async fn change(console: Console, form: Bytes) -> Page {
    let asked = match Asked::read(&form) {
        Ok(asked) => asked,
        Err(reason) => return console.refuse(reason).await,
    };
    // A form that does not show what it affects asks for a second look, and so does whatever cannot be undone.
    let asks = !field(&form, "ask").is_empty()
        && (asked.decision != "allow" || confirm::overridden(&console, &asked.changes[0]).is_some())
        || asked.changes.len() > 1
        || asked.subject == Subject::Quarantine;
    if asks && field(&form, "confirmed").is_empty() {
        return confirm::page(&console, asked, &console.back(&form)).await;
    }
    let (mut changes, mut others) = (asked.changes, Vec::new());
    if asked.decision == DISMISS {
        let keys: Vec<_> = changes
            .iter()
            .filter_map(|change| Target::of(change)?.author())
            .collect();
        let dismissals = keys
            .into_iter()
            .flat_map(|key| console.settings.dismissal(key, console.by, console.now));
        changes.clear();
        for record in dismissals {
            match record {
                Record::Change { change, .. } => changes.push(change),
                other => others.push(other),
            }
        }
    }
    let action = console.site.node.change_all(console.by, changes, others).await;
    answer(&console, action, &form).await
}

/// `POST /admin/undo`: brings back what was there before some changes.
pub(super) async fn undo(console: Console, form: Bytes) -> Page {
    let mut offsets: Vec<i64> = fields(&form, "change")
        .map(|offset| offset.parse().unwrap_or_default())
        .collect();
    offsets.sort_unstable();
    offsets.dedup();
    if let Some(reason) = offsets
        .iter()
        .find_map(|offset| console.settings.stored.history.undoable(*offset).err())
    {
        return console
            .problem(StatusCode::NOT_FOUND, &format!("Nothing was changed: {reason}."))
            .await;
    }
    answer(
        &console,
        console.site.node.undo(console.by, &offsets).await,
        &form,
    )
    .await
}

async fn answer(console: &Console, changed: Result<i64, ChangeError>, form: &[u8]) -> Page {
    let node = &console.site.node;
    match changed {
        Ok(action) => {
            let last = node
                .settings()
                .stored
                .history
                .action(action)
                .last()
                .map_or(action, |made| made.number);
            // Otherwise the page shows events that are about to go.
            let _ = tokio::time::timeout(CARRY_OUT_TIMEOUT, node.carried_out(last)).await;
            let page = with(&console.back(form), DONE, &action.to_string());
            Ok(match field(form, SPARED).parse::<u64>() {
                Ok(spared) => see(&format!("{page}&{SPARED}={spared}")),
                Err(_) => see(&page),
            })
        }
        Err(error) => failure(console, &error).await,
    }
}

pub(crate) async fn failure(console: &Console, error: &ChangeError) -> Page {
    match error {
        ChangeError::Invalid(_) => console.refuse(&error.to_string()).await,
        _ => {
            console
                .problem(
                    StatusCode::SERVICE_UNAVAILABLE,
                    &format!("{error}. Check whether it was made."),
                )
                .await
        }
    }
}
