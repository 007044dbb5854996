//! The reports of clients (NIP-56), by what they are about (RELAY-63).
//!
//! A report's *target* is an event or a person. A report is *open* until an operator dismisses it, bans the person, or
//! decides about the event. A *room* is a NIP-29 group, and an event's *audience* is the room to which it belongs.
//! `ConsoleQueries` reads the store for the web console, as one operator sees it. Its `visibility` decides which
//! rooms that operator can see, and its `each` visits the visible events that match a filter.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
};

use esker_events_api::{
    Error, Guard as _, Pager, Query,
    audience::{self, Among, Reach},
};
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, PublicKey};

use super::ConsoleQueries;
use crate::{kinds::REPORT, settings::Target, text::excerpt};

/// The number of newest reports that are read.
pub(crate) const REPORTS: u64 = 1000;

/// The most targets that are taken from one report.
const TARGETS: usize = 5;

/// An event or a person, with the reports about it, the newest first.
pub(crate) struct Reported {
    pub(crate) target: Target,
    pub(crate) reports: Vec<Report>,
    /// The number of different people who have sent these reports.
    pub(crate) reporters: usize,
}

/// One report event, as it concerns one target.
pub(crate) struct Report {
    pub(crate) id: EventId,
    pub(crate) by: PublicKey,
    /// Such as `spam`.
    pub(crate) reason: String,
    pub(crate) comment: String,
}

/// Returns what a report is about, each target with the reason. A report about an event names its author too, but is not
/// about that person.
pub(crate) fn targets_of(report: &Event) -> Vec<(Target, String)> {
    // Returns the targets in the tags with one name. A tag has the form `[name, target, reason]`.
    let named = |name, read: fn(&str) -> Option<Target>| {
        let tags = report.tags().filter(|tag| tag.name() == name);
        let targets =
            tags.filter_map(|tag| Some((read(tag.value()?)?, excerpt(tag.get(2).unwrap_or_default(), 100))));
        targets.take(TARGETS).collect::<Vec<_>>()
    };
    let people = named("p", |key| PublicKey::from_hex(key).map(Target::Author));
    let mut events = named("e", |id| EventId::from_hex(id).map(Target::Event));

    // Some clients give the reason only in the author's `p` tag. `cycle` lets a single such tag serve all events.
    for ((_, reason), (_, of_author)) in events.iter_mut().zip(people.iter().cycle()) {
        if reason.is_empty() {
            reason.clone_from(of_author);
        }
    }
    if events.is_empty() { people } else { events }
}

impl ConsoleQueries<'_> {
    /// The number of open reports in the rooms that are closed to the operator (RELAY-171).
    pub(crate) async fn count_private_reports(&self) -> Result<u64, Error> {
        // Find the reports that the operator cannot see, each with its room. This reads the node's unfiltered store.
        let store = &*self.relay.node.store;
        let mut unseen = HashMap::new();
        let mut pager = Pager::new(Query::new([Filter::default().kinds([REPORT]).limit(REPORTS)]));
        // A `Reach` says where a query searches: here in every room, but not outside rooms (`false`).
        let read = |query| audience::page(store, query, [Reach::new(false, Among::Everything)].into());
        while let Some(page) = pager.read(read).await? {
            // Wait until the known memberships of rooms are at least as new as the page.
            self.visibility.catch_up(page.as_of).await?;
            for json in &page.events {
                let report = Canonical::new(json);
                if let Some(room) = report.audience().filter(|_| !self.visibility.sees(report)) {
                    unseen.insert(report.id(), room.into_owned());
                }
            }
        }
        if unseen.is_empty() {
            return Ok(0);
        }

        // List the open reports as someone who can see those rooms. Only their number is returned.
        let rooms = Filter::default().tag('h', unseen.values().map(String::as_str));
        let visibility = self.visibility.clone().with_rooms_of(&rooms).with_reports();
        let with_access = Self {
            relay: self.relay,
            access: self.access.clone(),
            store: visibility.clone().store(),
            visibility,
        };
        let open = with_access
            .reports()
            .await?
            .into_iter()
            .flat_map(|reported| reported.reports);
        let ids: HashSet<_> = open
            .map(|report| report.id)
            .filter(|id| unseen.contains_key(id))
            .collect();
        Ok(ids.len() as u64)
    }

    /// The people and the stored events with open reports. Those with the most reporters come first.
    pub(crate) async fn reports(&self) -> Result<Vec<Reported>, Error> {
        let settings = self.relay.node.snapshot();
        // `allows` is `None` until an operator has allowed or banned the event.
        let is_open = |target: Target| match target {
            Target::Author(key) => !settings.is_banned(&key),
            Target::Event(_) => settings.stored.allows(target).is_none(),
        };

        let mut by_target = HashMap::<Target, Vec<Report>>::new();
        self.each(Filter::default().kinds([REPORT]).limit(REPORTS), |report| {
            let id = report.id();
            let by = report.pubkey();
            // An operator dismisses a report by allowing the report event itself, so its own id must be open too.
            for (target, reason) in targets_of(&report)
                .into_iter()
                .filter(|(target, _)| is_open(*target) && is_open(Target::Event(id)))
            {
                let reports = by_target.entry(target).or_default();
                // A report that names the same target twice counts once.
                if reports.last().is_none_or(|last| last.id != id) {
                    reports.push(Report {
                        id,
                        by,
                        reason,
                        comment: excerpt(&report.content(), 300),
                    });
                }
            }
        })
        .await?;

        // A reported event counts only while it is stored, and the operator can see it. So `targets` begins with the
        // people, and gets those events that a query finds.
        let (ids, mut targets): (Vec<_>, Vec<_>) = by_target
            .keys()
            .copied()
            .partition(|target| target.event().is_some());
        let events = Filter::default().ids(ids.into_iter().filter_map(Target::event));
        self.each(events, |event| targets.push(Target::Event(event.id())))
            .await?;

        let reported = |target| {
            let reports = by_target.remove(&target)?;
            let mut keys: Vec<_> = reports.iter().map(|report| report.by).collect();
            keys.sort_unstable();
            keys.dedup();
            Some(Reported {
                target,
                reports,
                reporters: keys.len(),
            })
        };
        let mut reported: Vec<_> = targets.into_iter().filter_map(reported).collect();
        reported.sort_by_key(|reported| (Reverse(reported.reporters), reported.target));
        Ok(reported)
    }
}
