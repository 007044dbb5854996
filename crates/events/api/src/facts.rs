//! The facts about stored events that admission needs: duplicates, other versions, and requests to delete or
//! vanish. An engine looks them up one by one, or fetches them once for a whole batch.
//!
//! A stored deletion request (kind 5) or request to vanish (kind 62) keeps out the events that it covers.

use std::{
    collections::{HashMap, HashSet},
    convert::Infallible,
    sync::Arc,
};

use esker_nostr::{Event, EventFields, EventId, PublicKey, kind};

use crate::{
    Address, Decision, Effects, Options, Position, Reason, Targets,
    admission::{decide, position},
    keys::{self, Secret},
    vanish,
};

/// The lookups that [`decide`] makes in the store, within the transaction of the insert (STORE-W09).
///
/// An embedded engine implements this with a lookup for each fact. An engine for which every lookup is a round trip
/// fetches a [`FactsRequest`] instead, and decides with [`BatchFacts`].
///
/// Expired events count as stored until the periodic sweep deletes them (STORE-W05).
pub trait Facts {
    /// The error of a failed lookup.
    type Error;

    /// True if the event is stored.
    fn is_stored(&mut self, event: &Event) -> Result<bool, Self::Error>;

    /// `created_at` of the newest stored vanish request of this author that is addressed to this relay (STORE-D07).
    fn vanished_at(&mut self, author: PublicKey) -> Result<Option<i64>, Self::Error>;

    /// `created_at` of the newest stored kind 5 of this author that names the id, or the address (STORE-D04).
    fn deleted_at(
        &mut self,
        author: PublicKey,
        id: EventId,
        address: Option<&Address>,
    ) -> Result<Option<i64>, Self::Error>;

    /// The stored version at an address (STORE-W01, W02).
    fn version(&mut self, address: &Address) -> Result<Option<Position>, Self::Error>;
}

/// The stored events that the decisions about a batch depend on. An engine fetches them in one go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FactsRequest {
    /// The events with these ids: the batch's own, and those that its deletion requests name.
    pub ids: HashSet<EventId>,
    /// The versions at these addresses: the batch's own, and those that its deletion requests name.
    pub addresses: HashSet<Address>,
    /// The owners of the batch's events. The engine fetches their requests to vanish, and those of their deletion
    /// requests that name one of `ids` or `addresses`.
    pub owners: HashSet<PublicKey>,
}

impl FactsRequest {
    /// The request for a batch.
    pub fn of(events: &[Arc<Event>]) -> Self {
        let mut request = Self::default();
        for event in events {
            let Targets { ids, addresses } = Targets::of(event);
            request.ids.insert(event.id());
            request.ids.extend(ids);
            request.addresses.extend(Address::of(event));
            request.addresses.extend(addresses);
            request.owners.insert(event.owner());
        }
        request
    }

    /// Returns `true` if the engine must fetch this stored event for the batch.
    pub fn includes(&self, stored: &Event) -> bool {
        if self.ids.contains(&stored.id()) {
            return true;
        }
        if !self.owners.contains(&stored.pubkey()) {
            return false;
        }

        match stored.kind() {
            kind::VANISH => true,
            kind::DELETION => {
                let Targets { ids, addresses } = Targets::of(stored);
                ids.iter().any(|id| self.ids.contains(id))
                    || addresses.iter().any(|address| self.addresses.contains(address))
            }
            _ => Address::of(stored).is_some_and(|address| self.addresses.contains(&address)),
        }
    }
}

/// The facts for one batch, from a single read of the store. The effects of the batch's earlier events
/// count for the later ones (STORE-W08).
#[derive(Debug)]
pub struct BatchFacts<'o> {
    options: &'o Options,
    /// The fetched events, plus those that the batch has stored so far, less those that it has removed.
    stored: HashMap<EventId, Arc<Event>>,
    /// The time and id of the current version at each address.
    versions: HashMap<Address, Position>,
    /// The id and targets of each author's deletion and vanish requests. A removed request stays in this map, so
    /// `newest` checks that it is still in `stored`.
    requests: HashMap<PublicKey, Vec<(EventId, Targets)>>,
    /// The requests that are known only from their index rows.
    unreadable: Vec<UnreadableRequest>,
}

/// A request whose JSON cannot be used, for example because it is damaged (STORE-K13). Its index row still keeps events
/// out. That row has only [lookup keys](keys), so the same keys are computed for an incoming event, and compared with
/// the row's.
#[derive(Debug, Clone, Copy)]
pub struct UnreadableRequest {
    /// The secret with which `target` was computed.
    pub secret: Secret,
    /// The lookup key of the request's author.
    pub author: i64,
    /// The lookup key of the id or address that it names, or `None` for a request to vanish.
    pub target: Option<i64>,
    /// The request's `created_at`.
    pub time: i64,
}

impl<'o> BatchFacts<'o> {
    /// Facts from the stored events that a [`FactsRequest`] includes.
    pub fn new(stored: impl IntoIterator<Item = Arc<Event>>, options: &'o Options) -> Self {
        let mut facts = Self {
            options,
            stored: HashMap::new(),
            versions: HashMap::new(),
            requests: HashMap::new(),
            unreadable: Vec::new(),
        };
        for event in stored {
            facts.add(event);
        }
        facts
    }

    /// Adds the requests that are known only from their index rows, so that they keep events out too.
    #[must_use]
    pub fn with_unreadable(self, unreadable: Vec<UnreadableRequest>) -> Self {
        Self { unreadable, ..self }
    }

    /// Decides about the batch's next event, and applies the effects to these facts. Returns the decision,
    /// and the events that it removes, each with the reason. Only for a vanish request is that list
    /// incomplete: the engine must find the author's other events.
    ///
    /// The later decisions rely on this one. If the engine cannot carry it out, it fetches the facts again
    /// for the rest of the batch.
    pub fn decide(&mut self, event: &Arc<Event>, now: i64) -> (Decision, Vec<(Arc<Event>, Reason)>) {
        let Ok(decision) = decide(event, now, self.options, self);

        let mut removed = Vec::new();
        if let Decision::Keep(effects) = &decision {
            removed = self.removed_by(event, effects);
            for (event, _) in &removed {
                self.remove(event);
            }
            self.add(Arc::clone(event));
        }
        (decision, removed)
    }

    fn add(&mut self, event: Arc<Event>) {
        if let Some(address) = Address::of(&event) {
            self.versions.insert(address, position(&*event));
        }
        if matches!(event.kind(), kind::DELETION | kind::VANISH) {
            let requests = self.requests.entry(event.pubkey()).or_default();
            requests.push((event.id(), Targets::of(&event)));
        }
        self.stored.insert(event.id(), event);
    }

    fn remove(&mut self, event: &Event) {
        self.stored.remove(&event.id());
        if let Some(address) = Address::of(event) {
            self.versions.remove(&address);
        }
    }

    /// The known events that storing `event` removes, each with the reason.
    fn removed_by(&self, event: &Event, effects: &Effects) -> Vec<(Arc<Event>, Reason)> {
        let Effects {
            replaced,
            deleted,
            vanished,
        } = effects;
        // The candidates are the replaced version, the current versions at the deleted addresses, and the deleted ids.
        let versions = deleted
            .addresses
            .iter()
            .filter_map(|address| self.versions.get(address));
        let named = replaced.iter().chain(versions).map(|version| version.id);
        let mut ids: Vec<EventId> = named.chain(deleted.ids.iter().copied()).collect();
        // A request to vanish names no events, so every known event is a candidate.
        if vanished.is_some() {
            ids.extend(self.stored.keys());
        }
        ids.sort_unstable();
        ids.dedup();

        let stored = ids.iter().filter_map(|id| self.stored.get(id));
        let removed = stored.filter_map(|stored| {
            let reason = effects.removal_reason(event, stored, self.options)?;
            Some((Arc::clone(stored), reason))
        });
        removed.collect()
    }

    /// `created_at` of the newest stored request of this author that passes the test.
    fn newest(&self, author: PublicKey, test: impl Fn(&Event, &Targets) -> bool) -> Option<i64> {
        let requests = self.requests.get(&author)?.iter();
        let stored = requests.filter_map(|(id, targets)| Some((self.stored.get(id)?, targets)));
        let found = stored.filter(|(request, targets)| test(request, targets));
        found.map(|(request, _)| request.created_at()).max()
    }

    /// Like `newest`, for the requests that are known only from their index rows.
    fn newest_unreadable(&self, author: PublicKey, test: impl Fn(&UnreadableRequest) -> bool) -> Option<i64> {
        let requests = self.unreadable.iter();
        let found = requests.filter(|request| request.author == keys::author(author) && test(request));
        found.map(|request| request.time).max()
    }
}

impl Facts for BatchFacts<'_> {
    type Error = Infallible;

    fn is_stored(&mut self, event: &Event) -> Result<bool, Infallible> {
        Ok(self.stored.contains_key(&event.id()))
    }

    fn vanished_at(&mut self, author: PublicKey) -> Result<Option<i64>, Infallible> {
        let relay_urls = &self.options.relay_urls;
        let unreadable = self.newest_unreadable(author, |request| request.target.is_none());
        Ok(unreadable.max(self.newest(author, |request, _| vanish::honours(request, relay_urls))))
    }

    fn deleted_at(
        &mut self,
        author: PublicKey,
        id: EventId,
        address: Option<&Address>,
    ) -> Result<Option<i64>, Infallible> {
        let unreadable = self.newest_unreadable(author, |UnreadableRequest { secret, target, .. }| {
            *target == Some(secret.deleted_id(id))
                || address.is_some_and(|address| *target == Some(secret.deleted_address(address)))
        });
        Ok(unreadable.max(self.newest(author, |_, targets| targets.name(id, address))))
    }

    fn version(&mut self, address: &Address) -> Result<Option<Position>, Infallible> {
        Ok(self.versions.get(address).copied())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use esker_nostr::{Event, EventFields, Keys};

    use super::{BatchFacts, FactsRequest};
    use crate::{Decision, Options, Outcome, Reason, Rejection};

    type Removed = Vec<(Arc<Event>, Reason)>;

    /// A store at a distance: it counts the round trips.
    #[derive(Default)]
    struct Distant {
        stored: Vec<Arc<Event>>,
        round_trips: usize,
    }

    impl Distant {
        fn fetch(&mut self, request: &FactsRequest) -> Vec<Arc<Event>> {
            self.round_trips += 1;
            let answer = self.stored.iter().filter(|stored| request.includes(stored));
            answer.cloned().collect()
        }

        fn write(&mut self, batch: Vec<(Arc<Event>, Decision, Removed)>, options: &Options) {
            self.round_trips += 1;
            for (event, decision, known) in batch {
                if let Decision::Keep(effects) = decision {
                    let removed =
                        |stored: &mut Arc<Event>| effects.removal_reason(&event, stored, options).is_some();
                    let removed: Vec<_> = self.stored.extract_if(.., removed).collect();
                    let is_known =
                        |removed: &Arc<Event>| known.iter().any(|(known, _)| known.id() == removed.id());
                    assert!(
                        removed.iter().all(is_known) || effects.vanished.is_some(),
                        "only a vanish request removes events that are not among the facts"
                    );
                    self.stored.push(event);
                }
            }
        }

        fn insert_batch(&mut self, events: &[Arc<Event>], options: &Options) -> Vec<Outcome> {
            let stored = self.fetch(&FactsRequest::of(events));
            let mut facts = BatchFacts::new(stored, options);
            let decided: Vec<_> = events
                .iter()
                .map(|event| {
                    let (decision, removed) = facts.decide(event, 1_000);
                    (Arc::clone(event), decision, removed)
                })
                .collect();
            let outcome = |decision: &Decision| match decision {
                Decision::Refuse(outcome) => outcome.clone(),
                Decision::Broadcast => Outcome::Ephemeral,
                Decision::Keep(_) => Outcome::Stored,
            };
            let outcomes = decided.iter().map(|(_, decision, _)| outcome(decision)).collect();
            self.write(decided, options);
            outcomes
        }
    }

    /// Events that each depend on the ones before.
    fn history() -> Vec<(Arc<Event>, Outcome)> {
        let alice = Keys::from_seed(1);
        let bob = Keys::from_seed(2);
        let sign = |keys: &Keys, kind, at, tags: &[[&str; 2]]| {
            let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
            Arc::new(keys.sign(kind, at, &tags, ""))
        };
        let note = sign(&alice, 1, 100, &[]);
        let id = note.id().to_string();
        let deletion = sign(&alice, 5, 200, &[["e", &id]]);
        let old = sign(&alice, 10_002, 300, &[]);
        let new = sign(&alice, 10_002, 301, &[]);
        let article = sign(&bob, 30_023, 400, &[["d", "a"]]);
        let vanish = sign(&bob, 62, 401, &[["relay", "ALL_RELAYS"]]);
        let late = sign(&bob, 1, 401, &[]);
        let after = sign(&bob, 30_023, 402, &[["d", "a"]]);
        vec![
            (Arc::clone(&note), Outcome::Stored),
            (Arc::clone(&note), Outcome::Duplicate),
            (deletion, Outcome::Stored),
            (note, Outcome::Rejected(Rejection::Deleted)),
            (new, Outcome::Stored),
            (old, Outcome::Replaced),
            (Arc::clone(&article), Outcome::Stored),
            (vanish, Outcome::Stored),
            (article, Outcome::Rejected(Rejection::Vanished)),
            (late, Outcome::Rejected(Rejection::Vanished)),
            (after, Outcome::Stored),
        ]
    }

    #[test]
    fn store_w08_one_answer_of_the_store_is_enough_for_a_batch() {
        let (events, expected): (Vec<_>, Vec<_>) = history().into_iter().unzip();
        let options = Options::default();
        for size in 1..=events.len() {
            let mut store = Distant::default();
            let outcomes: Vec<_> = events
                .chunks(size)
                .flat_map(|batch| store.insert_batch(batch, &options))
                .collect();
            assert_eq!(outcomes, expected, "in batches of {size}");
            let batches = events.len().div_ceil(size);
            assert_eq!(
                store.round_trips,
                2 * batches,
                "one to ask and one to write for each batch"
            );
        }
    }
}
