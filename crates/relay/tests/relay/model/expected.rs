//! The model: what the contract promises, written without the relay's code. A store in memory stands for the rules of
//! events.

use std::{
    collections::BTreeMap,
    mem::take,
    sync::{Arc, LazyLock},
};

use esker_events_api::{EventStore, Filters, Options, Outcome};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, EventFields, EventId, Filter, Keys, PublicKey};

use super::history::{CENTRE, DEPUTY, Entry, File, OWNER};

pub(super) const DAY: i64 = 86_400;

pub(super) static KEYS: LazyLock<[Keys; 8]> = LazyLock::new(|| [0, 1, 2, 3, 4, 5, 6, 7].map(Keys::from_seed));

pub(super) fn keys(person: u64) -> &'static Keys {
    &KEYS[usize::try_from(person).unwrap()]
}

pub(super) fn person(key: PublicKey) -> u64 {
    KEYS.iter().position(|keys| keys.public() == key).unwrap() as u64
}

fn tagged(event: &Event) -> Vec<u64> {
    let tags = event.tags().filter(|tag| tag.name() == "p");
    tags.map(|tag| person(PublicKey::from_hex(tag.value().unwrap()).unwrap()))
        .collect()
}

fn is_withdrawal(event: &Event) -> bool {
    [5, 62].contains(&event.kind())
}

/// True if a request withdraws an event.
fn withdraws(request: &Event, event: &Event) -> bool {
    let is_named = request
        .tags()
        .any(|tag| tag.value() == Some(&event.id().to_string()));
    let is_reached = match request.kind() {
        5 => is_named,
        62 => event.created_at() <= request.created_at() && event.kind() != 62,
        _ => false,
    };
    is_reached && event.owner() == request.pubkey()
}

pub(super) struct Access(Option<Vec<u64>>);

impl Access {
    pub(super) fn sees(&self, event: &Event) -> bool {
        let is_party = |key: &u64| person(event.pubkey()) == *key || tagged(event).contains(key);
        let is_public = ![4, 1059].contains(&event.kind());
        self.0
            .as_ref()
            .is_some_and(|keys| is_public || keys.iter().any(is_party))
    }
}

/// A ban that is in force.
pub(super) struct Ban {
    pub(super) number: i64,
    by: u64,
    is_purged: bool,
    held: Vec<Event>,
}

/// A change that was made. A purge has no entry, and neither has a change about somebody who has vanished.
pub(super) struct PastChange {
    pub(super) number: i64,
    entry: Option<Entry>,
    before: Option<bool>,
}

pub(super) struct Model {
    pub(super) file: File,
    pub(super) now: i64,
    /// All events that were made, whether or not they were accepted.
    pub(super) events: Vec<Event>,
    pub(super) stored: Vec<Event>,
    /// The events that have entered the store since somebody took them.
    pub(super) entered: Vec<Event>,
    pub(super) bans: BTreeMap<Entry, Ban>,
    pub(super) made: Vec<PastChange>,
    /// The events that the rules have removed. No history is long enough for one to simply age.
    removed: Vec<Event>,
    /// The times of the latest decisions.
    decided_at: BTreeMap<Entry, i64>,
    decided: BTreeMap<Entry, bool>,
    store: MemoryStore,
}

impl Model {
    pub(super) fn new(now: i64) -> Self {
        Self {
            file: File::default(),
            now,
            events: Vec::new(),
            stored: Vec::new(),
            entered: Vec::new(),
            bans: BTreeMap::new(),
            made: Vec::new(),
            removed: Vec::new(),
            decided_at: BTreeMap::new(),
            decided: BTreeMap::new(),
            store: MemoryStore::open(Options::default()),
        }
    }

    pub(super) fn held(&self) -> impl Iterator<Item = &Event> {
        self.bans.values().flat_map(|ban| &ban.held).chain(&self.removed)
    }

    fn decision(&self, entry: Entry) -> Option<bool> {
        self.decided.get(&entry).copied()
    }

    fn is_admin(&self, person: u64) -> bool {
        person == OWNER || person == DEPUTY && self.decision(Entry::Role("admin")).is_some()
    }

    pub(super) fn is_operator(&self, person: u64) -> bool {
        self.is_admin(person) || person == DEPUTY && self.decision(Entry::Role("moderator")).is_some()
    }

    fn is_in_group<'e>(&self, person: u64, events: impl IntoIterator<Item = &'e Event>) -> bool {
        let mut lists = events.into_iter().filter(|event| event.kind() == 3);
        self.file.group.is_some() && (person == CENTRE || lists.any(|list| tagged(list).contains(&person)))
    }

    /// True for an allowed author, false for a banned one. Operators decide first, then groups, then lists.
    fn standing(&self, person: u64) -> Option<bool> {
        let is_favoured = self.is_operator(person) || self.is_in_group(person, &self.stored);
        self.decision(Entry::Author(person))
            .or(is_favoured.then_some(true))
            .or(self.file.denied.contains(&person).then_some(false))
            .or(self.file.allowed.contains(&person).then_some(true))
    }

    fn is_member(&self, person: u64) -> bool {
        self.standing(person) == Some(true)
    }

    pub(super) fn may_read(&self, keys: &[u64]) -> bool {
        if !self.decision(Entry::Readers).unwrap_or(!self.file.limits_readers) {
            return keys.iter().any(|key| self.is_member(*key));
        }
        !self.file.auth_to_read || keys.iter().any(|key| self.standing(*key) != Some(false))
    }

    /// The keys that count for a reader, unless it may not read at all.
    pub(super) fn access(&self, keys: &[u64]) -> Access {
        let counted = keys
            .iter()
            .copied()
            .filter(|key| self.standing(*key) != Some(false));
        Access(self.may_read(keys).then(|| counted.collect()))
    }

    pub(super) fn sees(&self, keys: &[u64], event: &Event) -> bool {
        self.access(keys).sees(event)
    }

    /// The ban that hides an event.
    fn hiding(&self, event: &Event) -> Option<Entry> {
        let author = person(event.pubkey());
        let own = Entry::Event(self.events.iter().position(|made| made.id() == event.id())?);
        let reaches = |ban: &Ban| author != OWNER || self.is_admin(ban.by);
        let mut bans = [Entry::Author(author), own].into_iter();
        bans.find(|entry| self.bans.get(entry).is_some_and(reaches) && !is_withdrawal(event))
    }

    fn is_outdated<'e>(&self, event: &Event, lists: impl IntoIterator<Item = &'e Event>) -> bool {
        self.file
            .days
            .is_some_and(|days| event.created_at() < self.now - i64::from(days) * DAY)
            && !is_withdrawal(event)
            // No rule names this lasting kind.
            && event.kind() != 10_002
            && !self.is_in_group(person(event.owner()), lists)
    }

    pub(super) fn accepts(&self, keys: &[u64], event: &Event) -> bool {
        let owner = person(event.owner());
        let counts = |key: &u64| is_withdrawal(event) || self.standing(*key) != Some(false);
        if event.created_at() > self.now + DAY || self.file.auth_to_write && !keys.iter().any(counts) {
            return false;
        }

        let has_effect = || {
            self.stored
                .iter()
                .chain(self.held())
                .any(|other| withdraws(event, other))
        };
        if is_withdrawal(event) && (self.is_member(owner) || has_effect()) {
            return true;
        }

        let is_open = self
            .decision(Entry::Writers)
            .unwrap_or(self.file.allowed.is_empty());
        let senders = keys
            .iter()
            .copied()
            .filter(|_| [445, 1059].contains(&event.kind()));
        let is_answer = tagged(event)
            .into_iter()
            .chain(senders)
            .any(|key| self.is_member(key));
        let is_members_group_message = event.kind() == 445 && keys.iter().any(|key| self.is_member(*key));
        self.standing(owner).unwrap_or(
            is_open
                || self.file.accepts_group_messages && is_members_group_message
                || self.file.accepts_replies && is_answer,
        ) && (!self.file.only_notes || [1, 3].contains(&event.kind()))
            && self.hiding(event).is_none()
            && !self.is_outdated(event, &self.stored)
    }

    pub(super) async fn insert(&mut self, event: Event) -> Outcome {
        self.entered.push(event.clone());
        let outcome = self.store.insert(Arc::new(event.clone())).await;
        for ban in self.bans.values_mut().filter(|_| outcome == Outcome::Stored) {
            ban.held.retain(|held| !withdraws(&event, held));
        }
        if outcome == Outcome::Stored {
            self.removed.retain(|held| !withdraws(&event, held));
            if event.kind() == 62 {
                self.forget(person(event.pubkey()), event.created_at());
            }
        }
        self.remove(Vec::new()).await;
        outcome
    }

    /// Forgets all decisions about a person but a ban, unless the person was allowed later.
    fn forget(&mut self, person: u64, until: i64) {
        let entry = Entry::Author(person);
        let decision = self.decision(entry);
        if decision == Some(false) || decision.is_some() && self.decided_at[&entry] > until + 300 {
            return;
        }
        self.decided.remove(&entry);
        for made in self.made.iter_mut().filter(|made| made.entry == Some(entry)) {
            made.entry = None;
        }
    }

    async fn remove(&mut self, ids: Vec<EventId>) {
        self.store
            .delete(Filters::from([Filter::default().ids(ids)]))
            .await
            .unwrap();
        let all = self
            .store
            .query(Filters::from([Filter::default()]))
            .await
            .unwrap();
        self.stored = all
            .into_iter()
            .map(|json| Event::from_canonical(json).unwrap())
            .collect();
    }

    pub(super) fn may_decide(&self, by: u64, entry: Entry, value: Option<bool>) -> bool {
        let bans = value == Some(false);
        match entry {
            Entry::Author(person) => self.is_operator(by) && !(bans && self.is_operator(person)),
            Entry::Event(index) => {
                let event = &self.events[index];
                let is_known = self
                    .stored
                    .iter()
                    .chain(self.held())
                    .any(|known| known.id() == event.id());
                let is_guarded =
                    is_withdrawal(event) || person(event.pubkey()) == OWNER && !self.is_admin(by);
                self.is_operator(by) && !(bans && is_known && is_guarded)
            }
            Entry::Role(_) if value.is_none() => self.is_admin(by) && self.decision(entry).is_some(),
            Entry::Role(_) => self.is_admin(by) && self.decision(Entry::Author(DEPUTY)) != Some(false),
            Entry::Writers | Entry::Readers => self.is_admin(by),
        }
    }

    /// True if a decision is in force already. An admin's ban of an event that no ban hides yet is new.
    pub(super) fn is_repeat(&self, by: u64, entry: Entry, value: Option<bool>) -> bool {
        let is_shown = |event: &Event| {
            let mut known = self.stored.iter().chain(self.held());
            known.any(|known| known.id() == event.id()) && self.hiding(event).is_none()
        };
        let reaches_further = value == Some(false)
            && self.is_admin(by)
            && matches!(entry, Entry::Event(n) if is_shown(&self.events[n]));
        self.decision(entry) == value && !reaches_further
    }

    pub(super) async fn decide(&mut self, number: i64, by: u64, entry: Entry, value: Option<bool>) {
        let before = match value {
            Some(value) => self.decided.insert(entry, value),
            None => self.decided.remove(&entry),
        };
        // The undo of a repeated ban reverses the first one.
        let is_ban = value == Some(false) && !matches!(entry, Entry::Writers | Entry::Readers);
        let before = match self.made.iter().rfind(|made| made.entry == Some(entry)) {
            Some(previous) if is_ban && before == value => previous.before,
            _ => before,
        };
        self.decided_at.insert(entry, self.now);
        self.made.push(PastChange {
            number,
            entry: Some(entry),
            before,
        });

        if value == Some(false) && matches!(entry, Entry::Author(_) | Entry::Event(_)) {
            let new = Ban {
                number,
                by,
                is_purged: false,
                held: Vec::new(),
            };
            self.bans.entry(entry).or_insert(new).by = by;
        } else if let Some(lifted) = self.bans.remove(&entry) {
            for event in lifted.held {
                match self.hiding(&event) {
                    Some(other) => self.bans.get_mut(&other).unwrap().held.push(event),
                    None => drop(self.insert(event).await),
                }
            }
        }
    }

    /// The decision that undoes the change at an index, if that is still the latest of its entry.
    pub(super) fn undoing(&self, index: usize) -> Option<(Entry, Option<bool>)> {
        let PastChange { entry, before, .. } = self.made[index];
        let is_latest = self.made[index + 1..].iter().all(|later| later.entry != entry);
        entry.filter(|_| is_latest).map(|entry| (entry, before))
    }

    pub(super) fn may_purge(&self, by: u64, entry: Entry) -> bool {
        self.is_admin(by) && !self.bans[&entry].is_purged
    }

    pub(super) fn purge(&mut self, number: i64, entry: Entry) {
        self.made.push(PastChange {
            number,
            entry: None,
            before: None,
        });
        self.bans.get_mut(&entry).unwrap().is_purged = true;
        if let Entry::Event(index) = entry {
            let id = self.events[index].id();
            self.bans
                .values_mut()
                .for_each(|ban| ban.held.retain(|held| held.id() != id));
            self.removed.retain(|held| held.id() != id);
        }
    }

    pub(super) fn expire(&mut self) {
        self.removed.clear();
        self.bans.values_mut().for_each(|ban| drop(take(&mut ban.held)));
    }

    /// Moves the events that bans hide, and forgets those of purged bans.
    pub(super) async fn moderate(&mut self) {
        for event in self.stored.clone() {
            if let Some(entry) = self.hiding(&event) {
                self.remove(vec![event.id()]).await;
                self.bans.get_mut(&entry).unwrap().held.push(event);
            }
        }
        self.bans
            .values_mut()
            .filter(|ban| ban.is_purged)
            .for_each(|ban| ban.held.clear());
    }

    /// Removes old events. A contact list that an undo would bring back still protects its authors.
    pub(super) async fn prune(&mut self) {
        let is_outdated = |event: &&Event| self.is_outdated(event, self.stored.iter().chain(self.held()));
        let outdated: Vec<_> = self.stored.iter().filter(is_outdated).cloned().collect();
        self.remove(outdated.iter().map(EventFields::id).collect()).await;
        self.removed.extend(outdated);
    }

    /// Brings back the removed events that the settings keep again. Contact lists come first, since they may keep others.
    pub(super) async fn bring_back(&mut self) {
        self.removed.sort_by_key(|event| event.kind() != 3);
        for event in take(&mut self.removed) {
            match self.hiding(&event) {
                _ if self.is_outdated(&event, &self.stored) => self.removed.push(event),
                Some(ban) => self.bans.get_mut(&ban).unwrap().held.push(event),
                None => drop(self.insert(event).await),
            }
        }
    }
}
