//! Takes back a ban or an allowance, and tells the operator of its side effects.

use anyhow::bail;
use esker_relay::internal::{Change, Effect, ListedRoom, Value};

use super::Verdict;
use crate::{
    administration::{Settings, shown},
    output,
};

/// `--lift`: removes the operators' decision with this verdict from each entry.
pub(super) async fn lift(settings: &Settings, changes: Vec<Change>, verdict: Verdict) -> anyhow::Result<()> {
    let mut rooms = settings.relay.hosted_rooms().await?;
    for change in changes {
        let entry = shown(change.subject, &change.entry);
        let history_newest_first = settings.relay.changes_of(change.subject, &change.entry);
        let number = match (
            settings.relay.lift(change, verdict.is_allow()).await?,
            history_newest_first.first(),
        ) {
            (Some(number), _) => number,
            // An earlier command has lifted the ban, but was interrupted before the hidden events
            // were back. Reporting that change waits for the rest of its work.
            (None, Some(lifted))
                if matches!(lifted.effect, Some(Effect::Restore(_))) && lifted.events.is_none() =>
            {
                lifted.number
            }
            _ => bail!("no operator has {} {entry}", verdict.past_tense()),
        };
        settings.report(number).await?;
        let rooms_before = std::mem::replace(&mut rooms, settings.relay.hosted_rooms().await?);
        note_departures(&entry, number, &rooms_before, &rooms);

        // The entry may have been allowed before it was banned. Lifting the ban does not bring that
        // back.
        let last_non_ban = history_newest_first
            .iter()
            .find(|made| !matches!(made.change.value, Some(Value::Denied(_))));
        if verdict == Verdict::Ban && last_non_ban.is_some_and(|made| made.change.value.is_some()) {
            eprintln!(
                "note: {entry} was allowed before the ban, and is not now; `esker allow` allows it again"
            );
        }
    }
    Ok(())
}

/// Names the rooms that a change has taken from a key (RELAY-232).
fn note_departures(entry: &str, number: i64, before: &[ListedRoom], after: &[ListedRoom]) {
    for (before, after) in before.iter().zip(after) {
        if before.id == after.id && after.members < before.members {
            let rest = if after.admins.is_empty() {
                ", which has no admin now"
            } else {
                ""
            };
            eprintln!(
                "note: {entry} has left the room {}{rest}; `esker undo {number}` gives it back, but `esker allow` does not",
                output::printable(&after.id)
            );
        }
    }
}
