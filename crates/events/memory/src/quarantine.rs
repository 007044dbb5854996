//! The quarantine, as a list that every call scans.
//!
//! Deletion requests and requests to vanish never enter it (`quarantine::takes`). They stay in the store, which would
//! otherwise accept the events that they block.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use esker_events_api::{
    Address, BoxFuture, Effects, Error, Options, Outcome, PageLimits, Reason, Targets,
    quarantine::{self, Case, Destination, Held, Quarantine},
    vanish,
    versions::{self, VersionRule},
};
use esker_nostr::{Event, EventFields, EventId, PublicKey};

use crate::store::{MemoryStore, done};

/// The events in the quarantine with their cases, by cursor.
#[derive(Clone, Default)]
pub(crate) struct Cases {
    /// The case and the event at each cursor, an increasing number by which a case is read in pages.
    held: BTreeMap<i64, (i64, Arc<Event>)>,
    last_cursor: i64,
}

impl Cases {
    /// Adds an event to a case, and removes it from any case that it was in.
    fn put(&mut self, case: i64, event: Arc<Event>) {
        self.take(&[event.id()]);
        self.last_cursor += 1;
        self.held.insert(self.last_cursor, (case, event));
    }

    /// Adds an old version, and drops the oldest at its address beyond the limit (STORE-Q06).
    pub(crate) fn put_version(&mut self, old: Arc<Event>) {
        let address = Address::of(&old);
        self.put(versions::CASE, old);

        let is_version =
            |(case, event): &&(i64, Arc<Event>)| *case == versions::CASE && Address::of(event) == address;
        let kept = self.held.values().filter(is_version);
        let mut kept: Vec<_> = kept
            .map(|(_, event)| (Reverse(event.created_at()), event.id()))
            .collect();
        kept.sort_unstable();
        let surplus: Vec<_> = kept
            .iter()
            .skip(versions::KEPT.into())
            .map(|(_, id)| *id)
            .collect();
        self.take(&surplus);
    }

    /// Removes the events with these ids from their cases, and returns them.
    fn take(&mut self, ids: &[EventId]) -> Vec<Arc<Event>> {
        let taken = self
            .held
            .extract_if(.., |_, (_, event)| ids.contains(&event.id()));
        taken.map(|(_, (_, event))| event).collect()
    }

    /// Drops the events that a newly stored request to delete or vanish covers (STORE-Q03). A newer version of a
    /// replaceable event drops nothing.
    pub(crate) fn withdraw(&mut self, request: &Event, effects: &Effects, options: &Options) {
        let is_withdrawn = |held: &Event| {
            effects
                .removal_reason(request, held, options)
                .is_some_and(|reason| reason != Reason::Replaced)
        };
        self.held.retain(|_, (_, held)| !is_withdrawn(held));
    }

    /// The events that pass a test of their case and the event, in cursor order.
    fn select(&self, test: impl Fn(i64, &Event) -> bool) -> impl Iterator<Item = Held> {
        let found = self
            .held
            .iter()
            .filter(move |(_, (case, event))| test(*case, event));
        found.map(|(cursor, (_, event))| Held::new(*cursor, event.id(), event.stored().clone()))
    }
}

impl Quarantine for MemoryStore {
    /// Moves stored events into a case, and returns how many it moved.
    fn hold(&self, case: i64, ids: Vec<EventId>) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |rows, changes| {
            let is_held = |event: &Event| ids.contains(&event.id()) && quarantine::takes(event);
            let events: Vec<Event> = rows.events().filter(|event| is_held(event)).cloned().collect();
            for event in events {
                rows.cases.put(case, Arc::new(event));
            }
            let held = rows.removable(|event| is_held(event).then_some(Reason::Erased));
            self.remove(rows, held, changes)
        })
    }

    /// Adds the events of another store's quarantine to a case.
    fn put(&self, case: i64, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Error>> {
        self.write(move |rows, _| {
            for event in events.into_iter().filter(|event| quarantine::takes(&**event)) {
                rows.cases.put(case, event);
            }
        })
    }

    /// Takes events out of their cases, and returns how many reached the destination. The store may refuse some.
    fn release(&self, ids: Vec<EventId>, to: Destination) -> BoxFuture<'_, Result<u64, Error>> {
        self.write(move |rows, changes| {
            let events = rows.cases.take(&ids);
            let taken = events.len() as u64;
            match to {
                Destination::Store => {
                    let outcomes = self.insert_all(rows, events, changes);
                    return outcomes
                        .iter()
                        .filter(|outcome| **outcome == Outcome::Stored)
                        .count() as u64;
                }
                Destination::Case(case) => events.into_iter().for_each(|event| rows.cases.put(case, event)),
                // `Destination::Nowhere` deletes the events.
                _ => {}
            }
            taken
        })
    }

    fn cases(&self) -> BoxFuture<'_, Result<Vec<Case>, Error>> {
        done(self.with_rows(|rows| {
            let mut sizes = BTreeMap::new();
            for (case, _) in rows
                .cases
                .held
                .values()
                .filter(|(case, _)| *case != versions::CASE)
            {
                *sizes.entry(*case).or_default() += 1;
            }
            sizes
                .into_iter()
                .map(|(case, events)| Case::new(case, events))
                .collect()
        }))
    }

    /// Returns the events in the store, not in the quarantine, that expire by `until` and that `hold` would move.
    fn expired(&self, until: i64, limit: u16) -> BoxFuture<'_, Result<Vec<EventId>, Error>> {
        let is_expired =
            |event: &&Event| event.expiration().is_some_and(|at| at <= until) && quarantine::takes(*event);
        done(self.with_rows(|rows| {
            let mut expired: Vec<_> = rows.events().filter(is_expired).collect();
            expired.sort_by_key(|event| event.expiration());
            expired.into_iter().take(limit.into()).map(Event::id).collect()
        }))
    }

    fn read(&self, case: i64, after: i64, limits: PageLimits) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        done(self.with_rows(|rows| {
            // The event that crosses the byte limit is still included, so a page is empty only at the end.
            let mut bytes = 0;
            let fits = |held: &Held| {
                let fits = bytes < limits.bytes.max(1);
                bytes += held.json.len();
                fits
            };
            let held = rows
                .cases
                .select(|of, _| of == case)
                .filter(|held| held.cursor > after);
            held.take(limits.events.max(1)).take_while(fits).collect()
        }))
    }

    fn find(&self, targets: Targets) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        let is_named = |case, event: &Event| {
            case != versions::CASE
                && (targets.ids.contains(&event.id())
                    || Address::of(event).is_some_and(|address| targets.addresses.contains(&address)))
        };
        done(self.with_rows(|rows| rows.cases.select(is_named).collect()))
    }

    /// Returns `true` if the quarantine has an event that a request to vanish by `owner`, dated `until`, would remove.
    fn has_events_of(&self, owner: PublicKey, until: i64) -> BoxFuture<'_, Result<bool, Error>> {
        let is_owned = |case, event: &Event| {
            case != versions::CASE && vanish::removes((owner, until), event.owner(), event.created_at())
        };
        done(self.with_rows(|rows| rows.cases.select(is_owned).next().is_some()))
    }

    fn keep_versions(&self, rule: &Arc<VersionRule>) {
        self.version_rules.add(rule);
    }

    fn versions(&self, author: PublicKey) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        let is_version = |case, event: &Event| case == versions::CASE && event.pubkey() == author;
        done(self.with_rows(|rows| rows.cases.select(is_version).collect()))
    }

    /// Returns the change log's offsets of the stored requests to vanish that name this relay or all relays.
    fn honoured_requests(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        let is_honoured = |event: &Event| vanish::honours(event, &self.options.relay_urls);
        done(self.with_rows(|rows| {
            let requests = rows.all().into_iter().filter(|(_, event)| is_honoured(event));
            requests.map(|(offset, _)| offset).collect()
        }))
    }

    /// Events in memory are never damaged.
    fn damaged(&self) -> BoxFuture<'_, Result<Vec<(i64, Bytes)>, Error>> {
        done(Ok(Vec::new()))
    }

    fn set_aside(&self, _: Vec<i64>) -> BoxFuture<'_, Result<u64, Error>> {
        done(Ok(0))
    }

    fn honour_request(&self, _: i64, _: PublicKey, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        done(Err(Error::Engine(
            "a store in memory cannot take over a request to vanish".into(),
        )))
    }
}
