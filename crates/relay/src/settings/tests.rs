//! The decisions, on settings that are made up. People are the seeds of their keys.

mod changing;
mod inheriting;
mod reading;
mod retention;
mod rights;
mod writing;

use std::sync::Arc;

use esker_nostr::{Event, EventFields, Keys, PublicKey, SortedList, testing::unsigned};

use super::{
    Change, Circle, FixedSettings, Followed, Group, Operator, Record, Rules, Settings, Subject, Value,
};

pub(crate) const NOW: i64 = 1_700_000_000;
pub(crate) const DAY: i64 = 86_400;

/// The operator of the configuration.
pub(crate) const OWNER: u64 = 100;

pub(crate) fn key(person: u64) -> PublicKey {
    Keys::from_seed(person).public()
}

pub(crate) fn keys(people: &[u64]) -> SortedList<PublicKey> {
    people.iter().copied().map(key).collect()
}

pub(crate) fn kinds(kinds: &[u16]) -> SortedList<u16> {
    kinds.iter().copied().collect()
}

pub(crate) fn operator(person: u64) -> Operator {
    Operator::Key(key(person))
}

/// An event of this age in seconds that tags these people.
pub(crate) fn event(author: u64, kind: u16, age: i64, tagged: &[u64]) -> Event {
    let tags: Vec<_> = tagged
        .iter()
        .map(|person| vec!["p".to_owned(), key(*person).to_string()])
        .collect();
    unsigned(key(author), kind, NOW - age, &tags, "")
}

pub(crate) fn settings(edit: impl FnOnce(&mut Rules)) -> Settings {
    with_fixed(|_| {}, edit)
}

fn with_fixed(fix: impl FnOnce(&mut FixedSettings), edit: impl FnOnce(&mut Rules)) -> Settings {
    let mut fixed = FixedSettings {
        indexes: esker_events_api::Indexes::default(),
        private_kinds: kinds(&[4, 1059]),
        ..FixedSettings::default()
    };
    let mut rules = Rules {
        operators: vec![key(OWNER)],
        ..Rules::default()
    };
    fix(&mut fixed);
    edit(&mut rules);
    Settings::new(fixed, rules)
}

/// A group of these authors.
pub(crate) fn group(people: &[u64], writes: Option<bool>) -> Group {
    Group {
        name: "friends".into(),
        authors: keys(people),
        writes,
        ..Group::default()
    }
}

/// The group of those within so many steps from the person 1.
pub(crate) fn circle(steps: usize) -> Group {
    Group {
        follows_of: keys(&[1]),
        steps,
        trust_follows: true,
        ..group(&[], Some(true))
    }
}

pub(crate) fn ban(subject: Subject, entry: &impl ToString) -> Change {
    Change::new(subject, entry.to_string(), Some(Value::Denied(String::new())))
}

pub(crate) fn allow(subject: Subject, entry: &impl ToString) -> Change {
    Change::new(subject, entry.to_string(), Some(Value::Allowed(String::new())))
}

pub(crate) fn clear(subject: Subject, entry: &impl ToString) -> Change {
    Change::new(subject, entry.to_string(), None)
}

fn set(subject: Subject, entry: &str, text: &str) -> Change {
    Change::new(subject, entry, Some(Value::Text(text.into())))
}

pub(crate) fn grant(person: u64, right: &str) -> Change {
    allow(Subject::Right, &format!("{} {right}", key(person)))
}

impl Settings {
    /// Applies a record at the next offset, and returns that.
    fn record(&mut self, record: Record) -> i64 {
        let offset = self.stored.number + 1;
        Arc::make_mut(&mut self.stored).apply(offset, record);
        Arc::make_mut(&mut self.stored).forget_old_actions(i64::MAX, 7 * DAY);
        offset
    }

    fn make_as(&mut self, by: Operator, change: Change) -> i64 {
        self.record(Record::Change { change, by, at: NOW })
    }

    fn make(&mut self, change: Change) -> i64 {
        self.make_as(Operator::Local, change)
    }

    pub(crate) fn with(mut self, changes: impl IntoIterator<Item = Change>) -> Self {
        changes.into_iter().for_each(|change| _ = self.make(change));
        self
    }

    /// Gives the first group the members that a chain of contact lists names, one list for each step.
    fn follow(&mut self, lists: &[Event]) -> bool {
        let circle = Circle::of(&self.rules.groups[0]);
        let mut followed = Followed::new(&circle);
        for (hops, list) in lists.iter().enumerate() {
            assert!(followed.at(hops).contains(&list.pubkey()));
            followed.add(list, hops);
        }
        self.resolve(&circle, &Arc::new(followed))
    }
}
