//! Handles the forms with which operators change the relay's settings in the console (RELAY-67). One form makes one
//! action.
//!
//! A form with check boxes is a *selection*. It sends each ticked row as `entry` and every row as `listed`, and it
//! sends `all` if "Select all" is ticked. Each of its buttons sends a `choice`: a subject, a space and a decision.

use std::{collections::HashSet, time::Duration};

use axum::{body::Bytes, response::Response};
use esker_dashboard::internal::Notice;
use hyper::StatusCode;

use super::{
    confirm,
    forms::see,
    frame::{Console, DONE, Page, with},
};
use crate::{
    http::{
        html::{counted, field, fields},
        queries::with_dismissal,
    },
    node::ChangeError,
    settings::{Change, Record, Settings, Subject, Target, Value},
};

/// The longest wait until a change has hidden or restored its events, so that the next page can show their number.
const CARRY_OUT_TIMEOUT: Duration = Duration::from_secs(2);

/// The decision that ends a membership, with its roles.
pub(super) const DISMISS: &str = "dismiss";

/// The field in which an undo form has the number of the action's changes that cannot be undone.
pub(super) const SPARED: &str = "spared";

/// The reason why a repeated form changes nothing.
pub(crate) const DONE_ALREADY: &str = "this was done already";

/// A submitted form: one decision, applied to each of its entries.
pub(super) struct ChangeForm {
    pub(super) subject: Subject,
    /// `allow`, `deny`, `text` (sets a text), `clear` (takes a decision back) or `dismiss`.
    pub(super) decision: String,
    /// The operator's reason, or the new text if the decision is `text`.
    pub(super) reason: String,
    /// One change for each distinct entry. There is at least one.
    pub(super) changes: Vec<Change>,
}

impl ChangeForm {
    /// Parses a form of `forms.rs`. The error is a text for the operator.
    fn parse(form: &[u8]) -> Result<Self, &'static str> {
        // The button of a selection names both the subject and the decision. Other forms have a field for each.
        let choice = field(form, "choice");
        let (subject, decision) = match choice.split_once(' ') {
            Some((subject, decision)) => (subject.to_owned(), decision.to_owned()),
            None => (field(form, "subject"), field(form, "decision")),
        };
        let subject = Subject::named(&subject).ok_or("the form contains an unknown subject")?;

        let reason = field(form, "reason");
        let value = match &*decision {
            "allow" => Some(Value::Allowed(reason.clone())),
            "deny" => Some(Value::Denied(reason.clone())),
            "text" => Some(Value::Text(reason.clone())),
            "clear" => None,
            DISMISS if subject == Subject::Author => None,
            _ => return Err("choose whether to allow or to ban"),
        };

        let right = field(form, "right");
        // Converts a submitted value to the entry of a change. Only the values of a selection are split at a space.
        let entry = |entry: String| match (subject, entry.split_once(' ').filter(|_| !choice.is_empty())) {
            // A selected event is `AUTHOR ID`, and the button decides which of the two is meant.
            (Subject::Author, Some((part, _))) | (Subject::Event, Some((_, part))) => part.to_owned(),
            // The form that grants a right has one field for the holder and one for the right.
            (Subject::Right, _) if !right.is_empty() => format!("{} {right}", entry.trim()),
            _ => entry,
        };
        let selects_all = !field(form, "all").is_empty();
        let entries = fields(form, if selects_all { "listed" } else { "entry" }).map(entry);

        let mut seen = HashSet::new();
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

    /// Returns the changes to make, and the other records that commit with them.
    fn records(mut self, console: &Console, settings: &Settings, form: &[u8]) -> (Vec<Change>, Vec<Record>) {
        // The form that dismisses reports names the thing that they are `about`.
        let about = field(form, "about");
        if self.subject == Subject::Event && self.decision == "allow" && !about.is_empty() {
            for change in &mut self.changes {
                change.value = Some(with_dismissal(
                    settings.stored.get(Subject::Event, &change.entry),
                    &about,
                ));
            }
        }
        if self.decision != DISMISS {
            return (self.changes, Vec::new());
        }

        // The form's changes only name the keys. Ending a membership takes other changes, which clear the key's rights
        // and its `allow`, and a record that clears its end date, if it has one.
        let keys = self
            .changes
            .iter()
            .filter_map(|change| Target::of(change)?.author());
        let mut changes = Vec::new();
        let mut others = Vec::new();
        for record in keys.flat_map(|key| settings.dismissal(key, console.by, console.now)) {
            match record {
                Record::Change { change, .. } => changes.push(change),
                other => others.push(other),
            }
        }
        (changes, others)
    }
}

/// `POST /admin/change`: changes settings, or shows a page that asks for confirmation.
pub(super) async fn change(console: Console, form: Bytes) -> Page {
    let submitted = match ChangeForm::parse(&form) {
        Ok(submitted) => submitted,
        Err(reason) => return console.refuse(reason).await,
    };

    // A form needs confirmation in three cases:
    // 1. It has the field `ask`. An `allow` is exempt, unless it has a side effect, such as lifting a ban.
    // 2. It has several entries.
    // 3. It deletes events from the quarantine, which cannot be undone.
    // The confirmation page submits the form again, with the field `confirmed`.
    let needs_confirmation = !field(&form, "ask").is_empty()
        && (submitted.decision != "allow" || confirm::side_effect(&console, &submitted.changes[0]).is_some())
        || submitted.changes.len() > 1
        || submitted.subject == Subject::Quarantine;
    if needs_confirmation && field(&form, "confirmed").is_empty() {
        return confirm::page(&console, submitted, &console.back(&form)).await;
    }

    commit(&console, &form, |settings| {
        submitted.records(&console, settings, &form)
    })
    .await
}

/// Makes those changes of a form that are not in force yet as one action, and redirects to the page that sent it.
/// `decide` derives the changes, and the records that commit with them, from the newest settings.
pub(super) async fn commit(
    console: &Console,
    form: &[u8],
    decide: impl FnOnce(&Settings) -> (Vec<Change>, Vec<Record>),
) -> Page {
    let node = &console.site.node;
    let committed = async {
        let _acting = console.site.acting.lock().await;
        node.read_changes().await?;
        let (changes, others) = decide(&node.snapshot());
        let (new, repeated) = node.split_repeats(console.by, changes).await?;
        if new.is_empty() {
            return Ok((None, repeated.len()));
        }
        Ok((node.change_once(console.by, new, others).await?, repeated.len()))
    };

    match committed.await {
        Ok((None, _)) => Ok(console.tell(form, &Notice::unchanged(DONE_ALREADY))),
        Ok((Some(action), repeated)) => {
            let text = || {
                format!(
                    "This left out {} that had been made already.",
                    counted(repeated as u64, "change")
                )
            };
            Ok(redirect_back(console, action, form, (repeated > 0).then(text)).await)
        }
        Err(error) => failure(console, &error).await,
    }
}

/// `POST /admin/undo`: restores the settings from before the changes that the form lists.
pub(super) async fn undo(console: Console, form: Bytes) -> Page {
    let mut numbers: Vec<i64> = fields(&form, "change")
        .map(|number| number.parse().unwrap_or_default())
        .collect();
    numbers.sort_unstable();
    numbers.dedup();

    let node = &console.site.node;
    let acting = console.site.acting.lock().await;
    node.read_changes().await?;
    let settings = node.snapshot();
    let stored = &settings.stored;
    let obstacle = |number: &i64| stored.history.undoable(*number).err();
    let is_undone = |number: &i64| {
        stored
            .history
            .get(*number)
            .is_some_and(|made| stored.is_undone(made))
    };

    // The changes that were undone since the page was shown are left out (RELAY-260).
    let listed = numbers.len();
    numbers.retain(|number| obstacle(number).is_none() || !is_undone(number));
    let repeated = listed - numbers.len();
    if repeated > 0 && numbers.iter().all(is_undone) {
        return Ok(console.tell(&form, &Notice::unchanged("this was undone already")));
    }
    if let Some(reason) = numbers.iter().find_map(obstacle) {
        drop(acting);
        return console
            .problem(StatusCode::NOT_FOUND, &format!("Nothing was changed: {reason}."))
            .await;
    }

    let undone = node.undo(console.by, &numbers).await;
    drop(acting);
    let spared = field(&form, SPARED).parse().ok().map(|spared| {
        format!(
            "This undo left {} in place. It spares entries that were changed since, and those that your role may not \
             change. Settings shows what is in force.",
            counted(spared, "change")
        )
    });
    let repeats = (repeated > 0).then(|| {
        format!(
            "This left out {} that had been undone already.",
            counted(repeated as u64, "change")
        )
    });
    let left_out = repeats
        .into_iter()
        .chain(spared)
        .reduce(|first, second| format!("{first} {second}"));
    match undone {
        Ok(action) => Ok(redirect_back(&console, action, &form, left_out).await),
        Err(error) => failure(&console, &error).await,
    }
}

/// Redirects to the page that sent the form, which describes the action. `left_out` says what it has not done.
async fn redirect_back(console: &Console, action: i64, form: &[u8], left_out: Option<String>) -> Response {
    let node = &console.site.node;
    let last = node
        .settings()
        .stored
        .history
        .action(action)
        .last()
        .map_or(action, |made| made.number);
    // Events are hidden or restored in the background, in the order of the changes. Wait for the action's last change,
    // or the next page would still show the events that it hides.
    let _ = tokio::time::timeout(CARRY_OUT_TIMEOUT, node.carried_out(last)).await;

    let page = with(&console.back(form), DONE, &action.to_string());
    left_out.map_or_else(|| see(&page), |text| Notice::partial(text).redirect(&page))
}

/// The error page for a change that was refused, or whose outcome is unknown.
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
