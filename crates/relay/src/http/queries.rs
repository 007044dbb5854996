//! The queries of the console's pages. Each reads a limited number of events, and only those that the operator
//! could read as a client (RELAY-32).

mod arrivals;
mod dismissals;
mod reports;

use std::sync::Arc;

use esker_events_api::{
    Address, Change, Error, Guard as _, Guarded, PageLimits, Pager, Query, Targets, quarantine::Held,
};
use esker_nostr::{Canonical, Event, EventId, Filter, PublicKey, kind};

pub(crate) use self::{
    arrivals::{RecentArrivals, Tally},
    dismissals::{DISMISSED, dismissal_name, with_dismissal},
    reports::{REPORTS, ReportTarget, Reported, targets_of},
};
use super::people::People;
use crate::{
    node::Visibility,
    protocol::{Relay, fair_queue::Share},
    settings::{Access, Operator, Target},
};

/// The number of events that are shown of an author, of a room, or for a search.
pub(crate) const EVENTS: u64 = 50;

/// The store, as one operator sees it.
pub(crate) struct ConsoleQueries<'r> {
    relay: &'r Relay,
    /// Decides which private events, such as direct messages, the operator's key may read.
    access: Access,
    /// The store without the rooms that are closed to the operator.
    store: Guarded,
    /// Decides which events of rooms the operator sees, for the reads that bypass `store`.
    visibility: Visibility,
}

impl<'r> ConsoleQueries<'r> {
    pub(crate) fn new(relay: &'r Relay, operator: Operator) -> Self {
        let access = relay.node.settings().access(operator.key().as_slice());
        let visibility = relay.node.visibility(access.keys().clone()).with_reports();
        let store = visibility.clone().store();
        Self {
            relay,
            access,
            store,
            visibility,
        }
    }

    /// Returns `true` if the operator may read an event that was read without `store`, such as one from the quarantine.
    fn sees(&self, event: &Event) -> bool {
        self.access.reader().sees(event) && self.visibility.sees(Canonical::new(event.stored()))
    }

    /// Calls `visit` for each event that a filter finds. Only one page of events is in memory at a time.
    pub(crate) async fn each(&self, mut filter: Filter, mut visit: impl FnMut(Event)) -> Result<(), Error> {
        // Each page waits for a permit in the same queue as clients' queries.
        let share = Share::default();
        self.access.restrict(&mut filter);
        let mut pager = Pager::new((!filter.matches_nothing()).then(|| Query::new([filter])));
        while pager.has_more() {
            let permit = self.relay.query_permits.acquire(&share).await;
            let page = pager.page(&self.store).await?;
            permit.complete();
            let events = page.into_iter().flat_map(|page| page.events);
            events.flat_map(Event::from_canonical).for_each(&mut visit);
        }
        Ok(())
    }

    /// Collects the events that a filter finds. The filter must limit their number.
    async fn collect_events(&self, filter: Filter) -> Result<Vec<Event>, Error> {
        let mut events = Vec::new();
        self.each(filter, |event| events.push(event)).await?;
        Ok(events)
    }

    /// Looks up the names of these people. The profiles of banned people come from the quarantine.
    pub(crate) async fn people(&self, keys: Vec<PublicKey>) -> Result<People, Error> {
        let node = &self.relay.node;
        let mut people = People::default();

        let banned = keys
            .iter()
            .filter(|key| node.settings().stored.allows(Target::Author(**key)) == Some(false));
        let addresses: Vec<_> = banned
            .map(|key| Address {
                kind: kind::METADATA,
                pubkey: *key,
                identifier: String::new(),
            })
            .collect();
        if let Some(quarantine) = node.store.quarantine().filter(|_| !addresses.is_empty()) {
            let held = quarantine
                .find(Targets {
                    ids: Vec::new(),
                    addresses,
                })
                .await?;
            for profile in held
                .iter()
                .filter_map(Held::event)
                .filter(|profile| self.sees(profile))
            {
                people.add(&profile);
            }
        }

        self.each(
            Filter::default().authors(keys).kinds([kind::METADATA]),
            |profile| people.add(&profile),
        )
        .await?;
        Ok(people)
    }

    /// The first events that a filter finds.
    pub(crate) async fn first(&self, filter: Filter) -> Result<Vec<Event>, Error> {
        self.collect_events(filter.limit(EVENTS)).await
    }

    /// The events with these ids.
    pub(crate) async fn events(&self, ids: Vec<EventId>) -> Result<Vec<Event>, Error> {
        self.collect_events(Filter::default().ids(ids)).await
    }

    /// The events at these offsets that pass a test, each with its offset, the newest first.
    pub(crate) async fn at(
        &self,
        mut offsets: Vec<i64>,
        test: impl Fn(&Event) -> bool,
    ) -> Result<Vec<(i64, Event)>, Error> {
        offsets.sort_unstable();
        offsets.dedup();

        let log = self.relay.node.store.log();
        let mut found = Vec::new();
        while !offsets.is_empty() {
            // A read stops at the size of a page. The offsets after its last change are read next.
            let changes = log
                .accepted_at(offsets.clone(), PageLimits::default().bytes)
                .await?;
            let last = changes.last().and_then(Change::offset);
            offsets.retain(|offset| last.is_some_and(|last| *offset > last));

            // `sees` depends on the rooms' members and flags, so first bring those up to date with these events.
            self.visibility.catch_up(last.unwrap_or_default()).await?;
            found.extend(changes.into_iter().filter_map(|change| match change {
                Change::Accepted(new) if self.sees(&new.event) && test(&new.event) => {
                    Some((new.offset?, Arc::unwrap_or_clone(new.event)))
                }
                _ => None,
            }));
        }

        found.reverse();
        Ok(found)
    }

    /// Reads up to `events` events from the start of a case. Returns those that the operator may read.
    pub(crate) async fn examples(&self, case: i64, events: usize) -> Result<Vec<Event>, Error> {
        let Some(quarantine) = self.relay.node.store.quarantine() else {
            return Ok(Vec::new());
        };
        let held = quarantine
            .read(
                case,
                0,
                PageLimits {
                    events,
                    ..PageLimits::default()
                },
            )
            .await?;
        Ok(held
            .iter()
            .filter_map(Held::event)
            .filter(|event| self.sees(event))
            .collect())
    }
}
