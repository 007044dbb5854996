//! Answers queries: the walks of all filters are merged into one order, and each candidate is compared with the event.

mod budget;
pub(crate) mod counting;
mod feed;
mod plan;
#[cfg(test)]
mod query_plans;
pub(crate) mod walk;

use std::{
    collections::BinaryHeap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use esker_db_sqlite::Error;
use esker_events_api::{Position, Progress};
use esker_nostr::{Canonical, EventFields};

use crate::{
    keys::Key,
    queries::{
        feed::{Feed, Refill},
        plan::{Plan, Walks, plan},
        walk::{Cost, Range, Walk},
    },
    view::{EVENT, View},
};

/// The end of an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// There are no more events.
    Complete,
    /// No more events were wanted.
    Full,
    /// The time was over, after some events.
    OutOfTime,
    /// The snapshot is too old for the tag rows in memory, or the work is too much for this thread. Continue on a new one.
    Stale,
}

/// The answer of the closure that takes events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Take {
    /// The event was taken, and more are wanted.
    More,
    /// The event was taken, and no more are wanted.
    Enough,
    /// The event was not taken, because there is no room for it.
    Full,
}

/// Continues a query and gives the JSON of each event once, in order. `progress` is kept up to date, also after an error.
///
/// It ends after `time`, counted from the first event, so that a query with many walks still makes progress.
pub(crate) fn execute(
    view: &View<'_>,
    progress: &mut Progress,
    time: Duration,
    cost: &mut Cost,
    mut take: impl FnMut(i64, Bytes) -> Take,
) -> Result<Ended, Error> {
    let mut merge = Merge::begin(view, progress, cost)?;
    let until = Instant::now().checked_add(time);
    let as_of = progress.as_of.unwrap_or(i64::MAX).min(view.last);
    let mut statement = view.sql.prepare_cached(EVENT)?;
    let (mut group, mut events, mut matched) = (Vec::new(), Vec::new(), Vec::new());
    let mut turns = 0_u32;
    while let Some(key) = merge.next_group(view, progress, &mut group, cost)? {
        for leads in group.chunk_by(|a, b| a.0 == b.0) {
            let seq = leads[0].0;
            if seq <= as_of {
                let json = view.event(Key { seq, ..key }, &mut statement, &mut cost.events)?;
                events.extend(json.map(|json| (seq, json)));
            }
        }
        // The ids of these events agree in their first 64 bits. The whole id decides.
        events.sort_by_key(|(_, json)| Canonical::new(json).id());
        for (seq, json) in events.drain(..) {
            let event = Canonical::new(&json);
            let position = Some(Position {
                created_at: key.time,
                id: event.id(),
            });
            let filters = group.iter().filter(|lead| lead.0 == seq).map(|lead| lead.1);
            matched.clear();
            matched.extend(
                filters.filter(|&n| progress.remaining[n] > 0 && progress.filters[n].matches(&event)),
            );
            if matched.is_empty() || position <= progress.after {
                continue;
            }
            let taken = take(seq, json);
            if taken != Take::Full {
                progress.after = position;
                for &filter in &matched {
                    progress.remaining[filter] -= 1;
                }
            }
            if taken != Take::More {
                return Ok(Ended::Full);
            }
        }
        progress.after = Some(key.position());
        turns += 1;
        if turns.is_multiple_of(16) && until.is_some_and(|until| Instant::now() >= until) {
            return Ok(Ended::OutOfTime);
        }
    }
    Ok(if merge.is_stale {
        Ended::Stale
    } else {
        Ended::Complete
    })
}

/// The sources of all filters, with the newest key on top.
struct Merge {
    sources: Vec<Source>,
    heads: BinaryHeap<(Key, usize)>,
    feeds: Vec<Feed>,
    /// True if sources are missing ([`Ended::Stale`]).
    is_stale: bool,
}

struct Source {
    filter: usize,
    from: From,
}

enum From {
    Walk(Walk),
    Keys(BinaryHeap<Key>),
    /// One kind of a feed.
    Feed {
        feed: usize,
        slot: usize,
    },
    /// A feed that was left.
    Nothing,
}

impl Merge {
    fn begin(view: &View<'_>, progress: &Progress, cost: &mut Cost) -> Result<Self, Error> {
        let mut merge = Self {
            sources: Vec::new(),
            heads: BinaryHeap::new(),
            feeds: Vec::new(),
            is_stale: false,
        };
        for (index, filter) in progress.filters.iter().enumerate() {
            if merge.is_stale || !progress.is_open(index) {
                continue;
            }
            let mut below = progress.after.map_or(Key::TOP, Key::after);
            if let Some(until) = filter.until {
                below = below.min(Key {
                    time: until,
                    ..Key::TOP
                });
            }
            let range = Range {
                below,
                since: filter.since.unwrap_or(i64::MIN),
            };
            let wanted = progress.remaining[index];
            match plan(view, filter, range, wanted, cost)? {
                None => merge.is_stale = true,
                Some(Plan::Walks(walks)) => merge.add_walks(view, index, walks, range, wanted, cost)?,
                Some(Plan::Feed { kinds, authors }) => {
                    let feed = Feed::new(kinds, authors, range, wanted);
                    merge.add_feed(view, progress, index, feed, cost)?;
                }
            }
        }
        Ok(merge)
    }

    /// Adds a source whose newest key was taken from it, unless it had none.
    fn add(&mut self, filter: usize, newest: Option<Key>, from: From) {
        if let Some(newest) = newest {
            self.heads.push((newest, self.sources.len()));
            self.sources.push(Source { filter, from });
        }
    }

    fn add_walks(
        &mut self,
        view: &View<'_>,
        filter: usize,
        Walks { paths, mut keys }: Walks,
        range: Range,
        wanted: u64,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        keys.retain(|key| range.contains(*key));
        let mut keys = BinaryHeap::from(keys);
        self.add(filter, keys.pop(), From::Keys(keys));
        let share = wanted.saturating_mul(2) / paths.len().max(1) as u64;
        let first_page = usize::try_from(share).unwrap_or(usize::MAX).clamp(2, 128);
        // A single walk reads one row more than asked, to learn whether it has ended.
        let first_page = if paths.len() == 1 && wanted < 128 {
            usize::try_from(wanted).unwrap_or(1) + 1
        } else {
            first_page
        };
        for path in paths {
            let mut walk = Walk::new(view, path, range, first_page)?;
            self.add(filter, walk.next(view, cost)?, From::Walk(walk));
        }
        Ok(())
    }

    fn add_feed(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        feed: Feed,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let (slots, below) = (feed.slots(), feed.range().below);
        let feed_number = self.feeds.len();
        self.feeds.push(feed);
        let first = self.sources.len();
        for slot in 0..slots {
            let from = From::Feed {
                feed: feed_number,
                slot,
            };
            self.sources.push(Source { filter, from });
        }
        for slot in 0..slots {
            match self.feeds[feed_number].next(view.sql, slot, cost)? {
                Refill::Key(key) => self.heads.push((key, first + slot)),
                Refill::Ended => {}
                Refill::TooExpensive => {
                    return self.leave_feed(view, progress, filter, feed_number, below, cost);
                }
            }
        }
        Ok(())
    }

    /// Continues below `below` with a walk for each author.
    fn leave_feed(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        filter: usize,
        feed: usize,
        below: Key,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        for source in &mut self.sources {
            if matches!(source.from, From::Feed { feed: of, .. } if of == feed) {
                source.from = From::Nothing;
            }
        }
        let feed = &self.feeds[feed];
        let range = Range {
            below,
            ..feed.range()
        };
        let Some(walks) = feed.leave(view, cost)? else {
            self.is_stale = true;
            return Ok(());
        };
        self.add_walks(view, filter, walks, range, progress.remaining[filter], cost)
    }

    /// The next sort key; `None` at the end, or if sources are missing. `group` gets the `seq` of its events, in order, each with
    /// a filter that led to it.
    fn next_group(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        group: &mut Vec<(i64, usize)>,
        cost: &mut Cost,
    ) -> Result<Option<Key>, Error> {
        group.clear();
        if self.is_stale || progress.remaining.iter().all(|remaining| *remaining == 0) {
            return Ok(None);
        }
        let mut group_key: Option<Key> = None;
        while let Some((key, source)) = self.heads.peek().copied() {
            if group_key.is_some_and(|first| !first.same_sort_key(key)) {
                break;
            }
            self.heads.pop();
            let filter = self.sources[source].filter;
            if matches!(self.sources[source].from, From::Nothing) || progress.remaining[filter] == 0 {
                continue;
            }
            group_key = Some(key);
            group.push((key.seq, filter));
            self.advance(view, progress, source, key, cost)?;
        }
        group.sort_unstable();
        group.dedup();
        Ok(group_key.filter(|_| !self.is_stale))
    }

    fn advance(
        &mut self,
        view: &View<'_>,
        progress: &Progress,
        source: usize,
        key: Key,
        cost: &mut Cost,
    ) -> Result<(), Error> {
        let filter = self.sources[source].filter;
        let next = match &mut self.sources[source].from {
            From::Walk(walk) => walk.next(view, cost)?,
            From::Keys(keys) => keys.pop(),
            From::Nothing => None,
            From::Feed { feed, slot } => {
                let (feed, slot) = (*feed, *slot);
                match self.feeds[feed].next(view.sql, slot, cost)? {
                    Refill::Key(key) => Some(key),
                    Refill::Ended => None,
                    Refill::TooExpensive => return self.leave_feed(view, progress, filter, feed, key, cost),
                }
            }
        };
        if let Some(next) = next {
            self.heads.push((next, source));
        }
        Ok(())
    }
}
