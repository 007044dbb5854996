//! `esker ban` and `esker allow` without a target, which list the operators' decisions.

use esker_relay::internal::{Change, Subject, Value, author};
use serde_json::json;

use super::Verdict;
use crate::{
    administration::{self, Settings, entry_of},
    output::{self, printable},
};

/// In the order in which they are listed.
const TARGET_SUBJECTS: [Subject; 5] = [
    Subject::Author,
    Subject::Event,
    Subject::Kind,
    Subject::Address,
    Subject::Word,
];

/// Lists the entries on which operators have given this verdict.
pub(super) async fn list(settings: &Settings, verdict: Verdict) -> anyhow::Result<()> {
    let mut found = Vec::new();
    for subject in TARGET_SUBJECTS {
        let entries = settings.relay.entries(subject).into_iter();
        let listed = entries.filter(|(_, value)| matches!(value, Value::Allowed(_)) == verdict.is_allow());
        found.extend(listed.map(|(entry, value)| (subject, entry, value)));
    }

    // `allow` also lists the decisions of `--writers` and `--readers`.
    let access_rules = settings.relay.entries(Subject::Relay).into_iter();
    let access_rules = access_rules
        .filter(|(entry, _)| verdict.is_allow() && ["writers", "readers"].contains(&entry.as_str()));
    found.extend(access_rules.map(|(entry, value)| (Subject::Relay, entry, value)));

    let membership_end = |subject: Subject, entry: &str| {
        settings
            .relay
            .member_until(&author(entry).ok().filter(|_| subject == Subject::Author)?)
    };

    if settings.json {
        let objects = found.iter().map(|(subject, entry, value)| {
            let mut object = json!({ "subject": subject, "entry": entry, "reason": value.text() });
            if let Some(until) = membership_end(*subject, entry) {
                object["until"] = until.into();
            }
            object
        });
        return administration::print_array(objects);
    }

    if found.is_empty() {
        eprintln!(
            "no operator has {} anything; `esker config` shows the lists of the configuration",
            verdict.past_tense()
        );
    }
    for (subject, entry, value) in found {
        let until =
            membership_end(subject, &entry).map_or_default(|at| format!("until {}", crate::table::time(at)));
        // This change is not made. It only names the entry, to find out whether that is a file.
        let change = Change::new(subject, entry, None);
        let files = settings.files_named(&change).await?;
        output::line(
            format!(
                "{}\t{}\t{until}",
                entry_of(&change, files),
                printable(value.text())
            )
            .trim_end(),
        )?;
    }
    Ok(())
}
