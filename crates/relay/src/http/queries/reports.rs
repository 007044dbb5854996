//! The reports of clients (NIP-56), by what they are about (RELAY-63).
//!
//! A report is *open* for each of its [targets](ReportTarget) until an operator dismisses it there, bans the person, or
//! decides about the event or file.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    fmt,
};

use esker_events_api::{
    Error, Guard as _, Pager, Query,
    audience::{self, Among, Reach},
};
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, PublicKey};

use super::{
    ConsoleQueries,
    dismissals::{covers, dismissal_name},
};
use crate::{
    kinds::REPORT,
    node::FileFacts,
    settings::{Subject, Target},
    text::excerpt,
};

/// The number of newest reports that are read.
pub(crate) const REPORTS: u64 = 1000;

/// The most targets of each type that are taken from one report.
const TARGETS: usize = 5;

/// A thing that a report is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ReportTarget {
    Author(PublicKey),
    Event(EventId),
    /// An uploaded file, by its hash.
    File(EventId),
}

impl ReportTarget {
    pub(crate) fn author(self) -> Option<PublicKey> {
        if let Self::Author(key) = self {
            Some(key)
        } else {
            None
        }
    }

    pub(crate) fn event(self) -> Option<EventId> {
        if let Self::Event(id) = self {
            Some(id)
        } else {
            None
        }
    }
}

/// Writes the key, id or hash in hexadecimal.
impl fmt::Display for ReportTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Author(key) => key.fmt(f),
            Self::Event(id) | Self::File(id) => id.fmt(f),
        }
    }
}

/// A target with the open reports about it, the newest first.
pub(crate) struct Reported {
    pub(crate) target: ReportTarget,
    /// Set if the target is a file.
    pub(crate) file: Option<FileFacts>,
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
    /// The other things that it is about.
    pub(crate) others: Vec<ReportTarget>,
    /// True if it is listed under a person because their reported event is gone.
    pub(crate) is_about_missing_event: bool,
}

/// One thing that a report names.
pub(crate) struct Mention {
    pub(crate) target: ReportTarget,
    pub(crate) reason: String,
    /// The author that the report gives for an event.
    author: Option<PublicKey>,
}

/// Returns what a report is about. A report about an event names its author too, but is not about that person.
pub(crate) fn targets_of(report: &Event) -> Vec<Mention> {
    // Returns the targets in the tags with one name. A tag has the form `[name, target, reason]`.
    let named = |name, read: fn(&str) -> Option<ReportTarget>| {
        let tags = report.tags().filter(|tag| tag.name() == name);
        let mentions = tags.filter_map(|tag| {
            Some(Mention {
                target: read(tag.value()?)?,
                reason: excerpt(tag.get(2).unwrap_or_default(), 100),
                author: None,
            })
        });
        mentions.take(TARGETS).collect::<Vec<_>>()
    };
    let people = named("p", |key| PublicKey::from_hex(key).map(ReportTarget::Author));
    let mut events = named("e", |id| EventId::from_hex(id).map(ReportTarget::Event));
    let files = named("x", |hash| {
        EventId::from_hex(&hash.to_ascii_lowercase()).map(ReportTarget::File)
    });

    // Some clients give the reason only in the author's `p` tag. `cycle` lets a single such tag serve all events.
    for (event, person) in events.iter_mut().zip(people.iter().cycle()) {
        event.author = person.target.author();
        if event.reason.is_empty() {
            event.reason.clone_from(&person.reason);
        }
    }
    let mut mentions = if events.is_empty() { people } else { events };
    mentions.extend(files);
    mentions
}

impl ConsoleQueries<'_> {
    /// The number of open reports in the rooms that are closed to the operator (RELAY-171).
    pub(crate) async fn count_private_reports(&self) -> Result<u64, Error> {
        // Find the reports that the operator cannot see, each with its room. This reads the node's unfiltered store.
        let store = &*self.relay.node.store;
        let mut unseen = HashMap::new();
        let mut pager = Pager::new(Query::new([Filter::default().kinds([REPORT]).limit(REPORTS)]));
        // The query searches in every room, but not outside rooms.
        let read = |query| audience::page(store, query, [Reach::new(false, Among::Everything)].into());
        while let Some(page) = pager.read(read).await? {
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

    /// The people, the stored events and the visible files with open reports. Those with the most reporters come first.
    pub(crate) async fn reports(&self) -> Result<Vec<Reported>, Error> {
        let node = &self.relay.node;
        let settings = node.snapshot();
        let is_open = |report: EventId, target: ReportTarget| {
            let is_judged = match target {
                ReportTarget::Author(key) => settings.is_banned(&key),
                ReportTarget::Event(id) | ReportTarget::File(id) => {
                    settings.stored.allows(Target::Event(id)).is_some()
                }
            };
            let decision = settings.stored.get(Subject::Event, &report.to_string());
            !is_judged && !covers(decision, &dismissal_name(target))
        };

        let mut open = Vec::new();
        self.each(Filter::default().kinds([REPORT]).limit(REPORTS), |event| {
            let mentions = targets_of(&event);
            let all: Vec<_> = mentions.iter().map(|mention| mention.target).collect();
            for Mention {
                target,
                reason,
                author,
            } in mentions
            {
                if is_open(event.id(), target) {
                    let report = Report {
                        id: event.id(),
                        by: event.pubkey(),
                        reason,
                        comment: excerpt(&event.content(), 300),
                        others: all.iter().copied().filter(|other| *other != target).collect(),
                        is_about_missing_event: false,
                    };
                    open.push((target, author, report));
                }
            }
        })
        .await?;

        // The reported events that are stored, and that the operator can see.
        let mut stored = HashSet::new();
        let ids = open.iter().filter_map(|(target, ..)| target.event());
        self.each(Filter::default().ids(ids), |event| {
            stored.insert(event.id());
        })
        .await?;

        let mut by_target = HashMap::<ReportTarget, Vec<Report>>::new();
        for (mut target, author, mut report) in open {
            // An author must not get rid of reports by deleting the event.
            if target.event().is_some_and(|id| !stored.contains(&id)) {
                match author.map(ReportTarget::Author) {
                    Some(person) if is_open(report.id, person) => target = person,
                    _ => continue,
                }
                report.is_about_missing_event = true;
            }
            let reports = by_target.entry(target).or_default();
            // A report that names the same target twice counts once.
            if reports.last().is_none_or(|last| last.id != report.id) {
                reports.push(report);
            }
        }

        let mut reported = Vec::new();
        for (target, reports) in by_target {
            let file = match target {
                ReportTarget::File(hash) => match node.describe_file(hash).await? {
                    Some(file) if !file.is_hidden => Some(file),
                    _ => continue,
                },
                _ => None,
            };
            let reporters = reports
                .iter()
                .map(|report| report.by)
                .collect::<HashSet<_>>()
                .len();
            reported.push(Reported {
                target,
                file,
                reports,
                reporters,
            });
        }
        reported.sort_by_key(|reported| (Reverse(reported.reporters), reported.target));
        Ok(reported)
    }
}
