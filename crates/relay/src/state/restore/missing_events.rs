//! Finds the events that one store has and another lacks.

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{Change, LogTail, PageLimits, Tailed, Targets, quarantine::Held};
use esker_nostr::{Event, EventFields as _};

use super::{Result, ids};
use crate::node::Node;

/// Reads the events that `source` has in its store or its quarantine, and that `node` lacks, page by page.
pub(super) struct MissingEvents<'n> {
    /// Reads the source's change log from its start.
    tail: LogTail,
    source: &'n Node,
    node: &'n Node,
    /// The unfinished cases of the source's quarantine. `None` until the first read of the quarantine.
    cases: Option<Vec<CaseCursor>>,
    /// The number of quarantined events that cannot be read. It is a lower bound, because an unreadable page
    /// counts as one.
    pub(super) unreadable: usize,
    /// The number of events that were skipped, because `node` has them in its quarantine.
    pub(super) quarantined: usize,
}

struct CaseCursor {
    case: i64,
    after: i64,
}

impl<'n> MissingEvents<'n> {
    pub(super) fn new(source: &'n Node, node: &'n Node) -> Self {
        let tail = LogTail::new(Arc::clone(&source.store), None).ignoring_removals();
        Self {
            tail,
            source,
            node,
            cases: None,
            unreadable: 0,
            quarantined: 0,
        }
    }

    /// Returns the next page of the source's quarantine, or `None` after the last case.
    async fn read_quarantine(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        let Some(quarantine) = self.source.store.quarantine() else {
            return Ok(None);
        };

        if self.cases.is_none() {
            let cases = quarantine.cases().await?;
            self.cases = Some(
                cases
                    .iter()
                    .map(|case| CaseCursor {
                        case: case.number,
                        after: 0,
                    })
                    .collect(),
            );
        }
        let cases = self.cases.get_or_insert_default();
        let Some(CaseCursor { case, after }) = cases.pop() else {
            return Ok(None);
        };

        let page = quarantine.read(case, after, PageLimits::default()).await?;
        // Put the case back with its new cursor, unless the page was empty.
        cases.extend(page.last().map(|last| CaseCursor {
            case,
            after: last.cursor,
        }));
        let events: Vec<_> = page.iter().filter_map(Held::event).map(Arc::new).collect();
        self.unreadable += page.len() - events.len();
        Ok(Some(events))
    }

    /// Returns the next page of the source's events: first those of its change log, and then those of its
    /// quarantine.
    async fn read(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        if self.tail.is_at_end() {
            // A damaged quarantine must not stop the rescue of everything else.
            let page = self.read_quarantine().await;
            self.unreadable += usize::from(page.is_err());
            return Ok(page.unwrap_or_default());
        }

        // Any other result means that the log has lost changes that were already read, or cannot continue.
        let Tailed::Changes(changes) = self.tail.read().await? else {
            return Err("the other store has gone back meanwhile".into());
        };
        let accepted = |change| match change {
            Change::Accepted(accepted) => Some(accepted.event),
            Change::Removed(_) => None,
        };
        Ok(Some(changes.into_iter().filter_map(accepted).collect()))
    }

    /// Returns the next page of missing events, which may be empty, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Arc<Event>>>> {
        let Some(mut events) = self.read().await? else {
            return Ok(None);
        };

        let mut are_stored = self.node.store.contains(ids(&events)).await?.into_iter();
        events.retain(|_| are_stored.next() == Some(false));

        if let Some(quarantine) = self.node.store.quarantine() {
            let targets = Targets {
                ids: ids(&events),
                addresses: Vec::new(),
            };
            let held: HashSet<_> = quarantine
                .find(targets)
                .await?
                .iter()
                .map(|held| held.id)
                .collect();
            self.quarantined += events.extract_if(.., |event| held.contains(&event.id())).count();
        }
        Ok(Some(events))
    }
}
