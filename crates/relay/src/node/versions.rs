//! Lists the versions of an author's profile and lists, with what each has changed (RELAY-240, 242).

use std::{cmp::Reverse, collections::BTreeSet};

use esker_events_api::{
    Error,
    quarantine::{Destination, Held},
};
use esker_nostr::{Event, EventFields as _, Filter, PublicKey, kind};
use esker_support::format::{counted, number};
use serde_json::{Map, Value};

use super::Node;
use crate::{
    kinds::{MESSAGE_RELAYS, MUTE_LIST, PROFILE_AND_LISTS},
    text::excerpt,
};

/// The most fields of a profile that a summary names.
const FIELDS_NAMED: usize = 8;

/// One version of a profile or a list.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Version {
    /// The event.
    pub event: Event,
    /// True for the version that queries return.
    pub is_current: bool,
    /// How it differs from the version before it, such as `1,204 → 3 follows`. It may have text that the author wrote.
    pub summary: String,
}

impl Version {
    /// The name of its kind, such as `Follows`.
    pub fn title(&self) -> &'static str {
        match self.event.kind() {
            kind::METADATA => "Profile",
            kind::CONTACTS => "Follows",
            MUTE_LIST => "Mutes",
            MESSAGE_RELAYS => "Relays for private messages",
            _ => "Relays",
        }
    }
}

impl Node {
    /// Returns an author's current and old versions by kind, the newest first. It leaves out those that a ban hides.
    pub(crate) async fn versions(&self, author: PublicKey) -> Result<Vec<Version>, Error> {
        // The store is read first, because a replacement moves an event from there to the old versions.
        let filter = Filter::default().authors([author]).kinds(PROFILE_AND_LISTS);
        let current = self.store.query([filter].into()).await?;
        let current = current.into_iter().flat_map(Event::from_canonical);
        let old = self.old_versions(author).await?.into_iter();
        let mut all: Vec<_> = current
            .map(|event| (event, true))
            .chain(old.map(|event| (event, false)))
            .collect();

        let settings = self.snapshot();
        all.retain(|(event, _)| {
            settings.ban_hiding(event).is_none() && event.tags().all(|tag| tag.name() != "h")
        });
        all.sort_by_key(|(event, _)| (event.kind(), Reverse(event.created_at()), event.id()));
        all.dedup_by_key(|(event, _)| event.id());

        let version = |(index, (event, is_current)): (usize, &(Event, bool))| {
            let before = all.get(index + 1).map(|(before, _)| before);
            Version {
                summary: summary(before.filter(|before| before.kind() == event.kind()), event),
                event: event.clone(),
                is_current: *is_current,
            }
        };
        Ok(all.iter().enumerate().map(version).collect())
    }

    pub(crate) async fn old_versions(&self, author: PublicKey) -> Result<Vec<Event>, Error> {
        let Some(quarantine) = self.store.quarantine() else {
            return Ok(Vec::new());
        };
        Ok(quarantine
            .versions(author)
            .await?
            .iter()
            .filter_map(Held::event)
            .collect())
    }

    pub(crate) async fn delete_old_versions(&self, author: PublicKey) -> Result<(), Error> {
        let Some(quarantine) = self.store.quarantine() else {
            return Ok(());
        };
        let ids: Vec<_> = quarantine
            .versions(author)
            .await?
            .iter()
            .map(|held| held.id)
            .collect();
        if !ids.is_empty() {
            quarantine.release(ids, Destination::Nowhere).await?;
        }
        Ok(())
    }
}

fn summary(before: Option<&Event>, after: &Event) -> String {
    match after.kind() {
        kind::METADATA => of_profile(before, after),
        kind::CONTACTS => of_list(before, after, &["p"], "follow"),
        MUTE_LIST => {
            // The private entries are encrypted in the content (NIP-51).
            let has_private = |list: &Event| !list.content().is_empty();
            let private = match (before.is_some_and(has_private), has_private(after)) {
                (_, true) => "; has private mutes",
                (true, false) => "; the private mutes are gone",
                (false, false) => "",
            };
            of_list(before, after, &["p", "t", "word", "e"], "public mute") + private
        }
        _ => of_list(before, after, &["r", "relay"], "relay"),
    }
}

/// Compares the entries of two lists, which are their tags with these names.
fn of_list(before: Option<&Event>, after: &Event, names: &[&str], noun: &str) -> String {
    fn entries<'e>(list: &'e Event, names: &[&str]) -> BTreeSet<(&'e str, &'e str)> {
        let tags = list.tags().filter(|tag| names.contains(&tag.name()));
        tags.filter_map(|tag| Some((tag.name(), tag.value()?))).collect()
    }

    let after = entries(after, names);
    let size = counted(after.len() as u64, noun);
    let Some(before) = before.map(|before| entries(before, names)) else {
        return size;
    };

    let former = number(before.len() as u64);
    let added = after.difference(&before).count() as u64;
    let removed = before.difference(&after).count() as u64;
    match (added, removed) {
        (0, 0) => format!("the same {size}"),
        (0, _) | (_, 0) => format!("{former} → {size}"),
        _ => format!(
            "{former} → {size} ({} added, {} removed)",
            number(added),
            number(removed)
        ),
    }
}

/// Names the fields in which two profiles differ.
fn of_profile(before: Option<&Event>, after: &Event) -> String {
    let fields = |profile: &Event| {
        let mut fields: Map<String, Value> = serde_json::from_str(&profile.content()).unwrap_or_default();
        fields.retain(|_, value| !value.is_null() && value.as_str() != Some(""));
        fields
    };
    let after = fields(after);
    let Some(before) = before.map(fields) else {
        return counted(after.len() as u64, "field");
    };

    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let change = |name: &String| {
        let verb = match (before.get(name), after.get(name)) {
            (None, _) => "added",
            (_, None) => "removed",
            (old, new) if old != new => "changed",
            _ => return None,
        };
        Some(format!("{} {verb}", excerpt(name, 30)))
    };
    let mut changes: Vec<_> = names.into_iter().filter_map(change).collect();
    if changes.len() > FIELDS_NAMED {
        let rest = changes.drain(FIELDS_NAMED..).count();
        changes.push(format!("and {}", counted(rest as u64, "more change")));
    }
    if changes.is_empty() {
        return "the same fields".to_owned();
    }
    changes.join(", ")
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::*;

    #[test]
    fn relay_242_a_summary_says_what_has_changed() {
        let list = |kind, name, entries: std::ops::Range<u32>, content| {
            let tags: Vec<_> = entries
                .map(|entry| vec![String::from(name), entry.to_string()])
                .collect();
            Keys::from_seed(1).sign(kind, 0, &tags, content)
        };
        let follows = |entries| list(3, "p", entries, "");
        let profile = |content| list(0, "", 0..0, content);

        assert_eq!(summary(None, &follows(0..1)), "1 follow");
        for (before, after, expected) in [
            (follows(0..1204), follows(0..3), "1,204 → 3 follows"),
            (follows(0..3), follows(1..5), "3 → 4 follows (2 added, 1 removed)"),
            (follows(0..3), follows(0..3), "the same 3 follows"),
            (
                list(10_002, "r", 0..2, ""),
                list(10_002, "r", 0..0, ""),
                "2 → 0 relays",
            ),
            (
                list(10_000, "word", 0..2, "secret"),
                list(10_000, "word", 0..2, ""),
                "the same 2 public mutes; the private mutes are gone",
            ),
            (
                profile(r#"{"name":"a","about":"b","lud16":"c"}"#),
                profile(r#"{"name":"z","about":"","lud16":"c","picture":"d"}"#),
                "about removed, name changed, picture added",
            ),
            (profile(r#"{"name":"a"}"#), profile("no JSON"), "name removed"),
            (follows(0..2), follows(0..3), "2 → 3 follows"),
            (
                list(10_050, "relay", 0..2, ""),
                list(10_050, "relay", 0..1, ""),
                "2 → 1 relay",
            ),
            (
                list(10_000, "p", 0..1, ""),
                list(10_000, "t", 0..1, "secret"),
                "1 → 1 public mute (1 added, 1 removed); has private mutes",
            ),
            (
                list(10_000, "e", 0..2, ""),
                list(10_000, "client", 0..2, ""),
                "2 → 0 public mutes",
            ),
            (
                profile(r#"{"name":"a"}"#),
                profile(r#"{"name":"a","about":null}"#),
                "the same fields",
            ),
            (
                profile("{}"),
                profile(r#"{"a":1,"b":1,"c":1,"d":1,"e":1,"f":1,"g":1,"h":1}"#),
                "a added, b added, c added, d added, e added, f added, g added, h added",
            ),
            (
                profile("{}"),
                profile(r#"{"a":1,"b":1,"c":1,"d":1,"e":1,"f":1,"g":1,"h":1,"i":1}"#),
                "a added, b added, c added, d added, e added, f added, g added, h added, and 1 more change",
            ),
        ] {
            assert_eq!(summary(Some(&before), &after), expected);
        }
    }
}
