//! The questions that operators ask the store. Each reads a limited number of events, and only those that the operator
//! could read as a client (RELAY-32).

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::{Error, EventStore, Filters, Guard as _, PageLimits, Query};
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, PublicKey, kind, nip19};

use crate::{
    node::Sight,
    protocol::{Relay, fair_queue::Share},
    settings::{Access, Operator, Target},
    text::excerpt,
};

/// The newest events that are counted by author.
const COUNTED: u64 = 3000;

/// The authors that are shown.
const AUTHORS: usize = 10;

/// The events that are shown of an author or for a search.
const EVENTS: u64 = 30;

/// The events of a case that are shown as examples.
const EXAMPLES: usize = 3;

/// The kind of reports (NIP-56).
const REPORT: u16 = 1984;

/// The newest reports that are looked at, and the events that count of each.
const REPORTS: u64 = 1000;
const REPORTED: usize = 5;

const DAY: i64 = 86_400;

/// An author, as a list shows it.
pub(super) struct Author {
    pub(super) key: PublicKey,
    /// The name in the author's profile, or the beginning of the key.
    pub(super) name: String,
    pub(super) events: u64,
    /// The beginning of the latest event.
    pub(super) latest: String,
}

/// An event that clients have reported.
pub(super) struct Report {
    pub(super) event: EventId,
    /// The reason in the latest report.
    pub(super) reason: String,
    reporters: HashSet<PublicKey>,
}

/// The store, as one operator sees it.
pub(super) struct Look<'r> {
    relay: &'r Relay,
    access: Access,
    /// The store without the rooms that are closed to the operator.
    store: Arc<dyn EventStore>,
    sight: Sight,
}

impl<'r> Look<'r> {
    pub(super) fn new(relay: &'r Relay, operator: Operator) -> Self {
        let settings = relay.node.settings();
        let access = match operator {
            Operator::Key(key) => settings.access(&[key]),
            Operator::Local => settings.access(&[]),
        };
        let (store, sight) = (
            relay.node.view(|| access.keys().clone()),
            relay.node.sight(access.keys().clone()),
        );
        Self {
            relay,
            access,
            store,
            sight,
        }
    }

    fn restricted(&self, mut filter: Filter) -> Filters {
        self.access.restrict(&mut filter);
        [filter].into()
    }

    /// Looks at each event that a filter finds. Only one page of them is in memory.
    async fn each(&self, filter: Filter, mut look: impl FnMut(Event)) -> Result<(), Error> {
        let share = Share::default();
        let mut next = Some(Query::new(self.restricted(filter)));
        while let Some(query) = next {
            let turn = self.relay.query_turns.next(&share).await;
            let page = self.store.page(query).await?;
            turn.complete();
            let events = page.events.into_iter().map(Event::from_canonical);
            events.flatten().for_each(&mut look);
            next = page.next;
        }
        Ok(())
    }

    /// The few events that a filter finds.
    async fn ask(&self, filter: Filter) -> Result<Vec<Event>, Error> {
        let mut events = Vec::new();
        self.each(filter, |event| events.push(event)).await?;
        Ok(events)
    }

    /// The authors with most of the newest events of the last day.
    pub(super) async fn busiest(&self) -> Result<Vec<Author>, Error> {
        let filter = Filter::default()
            .since(self.relay.node.clock.now() - DAY)
            .limit(COUNTED);
        let mut counts: HashMap<PublicKey, (u64, String)> = HashMap::new();
        self.each(filter, |event| {
            let first = || (0, excerpt(&event.content(), 140));
            counts.entry(event.pubkey()).or_insert_with(first).0 += 1;
        })
        .await?;
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(key, (events, _))| (Reverse(*events), *key));
        counts.truncate(AUTHORS);
        let names = self.names(counts.iter().map(|(key, _)| *key).collect()).await?;
        let author = |(key, (events, latest))| Author {
            key,
            name: name(&names, key),
            events,
            latest,
        };
        Ok(counts.into_iter().map(author).collect())
    }

    /// The names in the profiles of these authors.
    async fn names(&self, keys: Vec<PublicKey>) -> Result<HashMap<PublicKey, String>, Error> {
        let profiles = self
            .ask(Filter::default().authors(keys).kinds([kind::METADATA]))
            .await?;
        let name = |event: &Event| {
            let profile: serde_json::Value = serde_json::from_str(&event.content()).ok()?;
            let text = |field| profile[field].as_str().filter(|text| !text.trim().is_empty());
            let name = text("display_name").or(text("name"))?;
            Some((event.pubkey(), excerpt(name, 60)))
        };
        Ok(profiles.iter().filter_map(name).collect())
    }

    /// One author, with the number of stored events.
    pub(super) async fn author(&self, key: PublicKey) -> Result<Author, Error> {
        let filters = self.restricted(Filter::default().authors([key]));
        Ok(Author {
            key,
            name: name(&self.names(vec![key]).await?, key),
            events: self.store.count(filters).await?,
            latest: String::new(),
        })
    }

    /// The newest events of an author.
    pub(super) async fn latest_of(&self, key: PublicKey) -> Result<Vec<Event>, Error> {
        self.ask(Filter::default().authors([key]).limit(EVENTS)).await
    }

    /// The most relevant events for a search.
    pub(super) async fn with_words(&self, words: &str) -> Result<Vec<Event>, Error> {
        self.ask(Filter::default().search(words).limit(EVENTS)).await
    }

    /// The events with these ids.
    pub(super) async fn events(&self, ids: Vec<EventId>) -> Result<Vec<Event>, Error> {
        self.ask(Filter::default().ids(ids)).await
    }

    /// The beginnings of some events in a case of the quarantine.
    pub(super) async fn examples(&self, case: i64) -> Result<Vec<String>, Error> {
        let Some(quarantine) = self.relay.node.store.quarantine() else {
            return Ok(Vec::new());
        };
        let limits = PageLimits {
            events: EXAMPLES,
            ..PageLimits::default()
        };
        let held = quarantine.read(case, 0, limits).await?;
        let events = held.iter().filter_map(esker_events_api::quarantine::Held::event);
        let visible = events.filter(|event| {
            self.access.reader().sees(event) && self.sight.sees(Canonical::new(event.json()))
        });
        Ok(visible
            .map(|event| excerpt(&event.content(), 100))
            .filter(|text| !text.is_empty())
            .collect())
    }

    /// The stored events that clients have reported and no operator has decided about. Those with the most reporters come first.
    pub(super) async fn reports(&self) -> Result<Vec<Report>, Error> {
        let mut reported: HashMap<EventId, Report> = HashMap::new();
        self.each(Filter::default().kinds([REPORT]).limit(REPORTS), |report| {
            let tags = report.tags().filter(|tag| tag.name() == "e").take(REPORTED);
            for (event, tag) in tags.filter_map(|tag| Some((EventId::from_hex(tag.value()?)?, tag))) {
                let new = || Report {
                    event,
                    reason: excerpt(tag.get(2).unwrap_or_default(), 100),
                    reporters: HashSet::new(),
                };
                reported
                    .entry(event)
                    .or_insert_with(new)
                    .reporters
                    .insert(report.pubkey());
            }
        })
        .await?;
        let settings = self.relay.node.snapshot();
        let open = reported
            .keys()
            .filter(|id| settings.stored.allows(Target::Event(**id)).is_none());
        let mut reports = Vec::new();
        let filter = Filter::default().ids(open.copied());
        self.each(filter, |event| reports.extend(reported.remove(&event.id())))
            .await?;
        reports.sort_by_key(|report| (Reverse(report.reporters.len()), report.event));
        Ok(reports)
    }
}

fn name(names: &HashMap<PublicKey, String>, key: PublicKey) -> String {
    names.get(&key).cloned().unwrap_or_else(|| short(key))
}

/// The beginning of a key, for lists.
pub(super) fn short(key: PublicKey) -> String {
    excerpt(&nip19::npub(key), 16)
}
