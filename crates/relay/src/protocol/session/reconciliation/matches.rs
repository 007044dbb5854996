//! The events that matched a filter when a reconciliation began (RELAY-11).
//!
//! A *segment* is about [`ITEMS_PER_RUN`] consecutive [`Item`]s, each of which is an event's time and id. Its sum is
//! enough for a fingerprint, and it is *loaded* if its items are in memory. The [`Set`] holds all segments, oldest
//! first, and computes the answers to the client's messages.
//!
//! Most of a large set is the same on both sides. To save memory, older segments therefore keep only their sums after
//! the *first pass* over all events. They are read again, by their range of time, if a message asks about their items.

use std::{collections::VecDeque, mem::take, ops::RangeInclusive, time::Duration};

use esker_events_api::{Detail, Error, EventStore, Query};
use esker_nostr::{
    Filter,
    negentropy::{Answer, ITEMS_PER_RUN, Item, Role, Set, Step, Sum, cut},
};

/// The time that each event found adds to its query's budget: about one disk read. A separate limit bounds the
/// number of events.
const TIME_PER_EVENT: Duration = Duration::from_micros(200);

/// The matches of one reconciliation. Each call of `answer` does the first of these steps that applies:
///
/// 1. If `next_page` is set, it reads that page, for the first pass or for a missing range of segments.
/// 2. If `set` is `None`, the first pass has ended, and it builds the set.
/// 3. It loads the segments that it has just read, and asks the set for the answer once no more segments are missing. The set
///    either answers or names further segments to load.
pub(super) struct Matches {
    /// The query for all events, from its beginning.
    query: Query,
    /// The query for the next page, while a read is in progress.
    next_page: Option<Query>,
    /// The events that have been read but are not in a segment yet, newest first.
    items: Vec<Item>,
    /// The segments of the first pass, newest first, until they become the set.
    segments: Vec<Segment>,
    /// `None` until the first pass is complete.
    set: Option<Set>,
    /// The ranges of segments that the next answer needs loaded. The first range is being read.
    missing: VecDeque<RangeInclusive<usize>>,
    /// The segments that were read again and are still loaded, in the order of reading.
    reread: VecDeque<usize>,
    /// The number of events that the first pass has found.
    count: usize,
    /// How many of the newest segments stay loaded. The two sides usually differ there.
    keeps_newest: usize,
    /// How many reread segments stay loaded after an answer. The next message usually asks about the same segments.
    keeps_reread: usize,
}

/// A segment of the first pass. It ends where the next newer segment starts.
struct Segment {
    /// The segment's lower bound, inclusive.
    start: Item,
    sum: Sum,
    /// `None` if the segment keeps only its sum.
    items: Option<Vec<Item>>,
}

impl Matches {
    pub(super) fn new(query: Query) -> Self {
        Self {
            next_page: Some(query.clone()),
            query,
            items: Vec::new(),
            segments: Vec::new(),
            set: None,
            missing: VecDeque::new(),
            reread: VecDeque::new(),
            count: 0,
            keeps_newest: 32,
            keeps_reread: 160,
        }
    }

    /// The number of events so far.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The memory in use, in bytes.
    pub(super) fn memory(&self) -> usize {
        let kept = self.segments.iter().filter_map(|segment| segment.items.as_ref());
        let items: usize = kept.chain([&self.items]).map(Vec::capacity).sum();
        items * size_of::<Item>() + size_of_val(&*self.segments) + self.set.as_ref().map_or(0, Set::memory)
    }

    /// Answers a message with at most `max` bytes. Each call reads at most one page, and returns `None` if the
    /// caller has to call again with the same message.
    pub(super) async fn answer(
        &mut self,
        store: &dyn EventStore,
        message: &[u8],
        max: usize,
    ) -> Result<Option<Answer>, Error> {
        if let Some(query) = self.next_page.take() {
            self.read_page(store, query).await?;
            return Ok(None);
        }

        let Some(set) = &mut self.set else {
            // The first pass is complete. Building the set can take too long for a thread that serves connections.
            let segments = take(&mut self.segments);
            let oldest = take(&mut self.items);
            let set = tokio::task::spawn_blocking(|| build_set(segments, oldest)).await;
            self.set = Some(set.map_err(|error| Error::Engine(Box::new(error)))?);
            return Ok(None);
        };

        // No read is in progress, so `items` has all events of the first missing range.
        if let Some(segments) = self.missing.pop_front() {
            let items = take(&mut self.items);
            for segment in segments {
                let (start, end) = set.bounds(segment);

                // A segment that is not loaded covers the whole seconds `start.time..end.time`. `items` is newest
                // first, so `from` skips the items that are too new, and `to` is the first item that is too old.
                let from = items.partition_point(|item| item.time >= end.time);
                let to = items.partition_point(|item| item.time >= start.time);
                set.replace(segment, items[from..to].to_vec());
                self.reread.push_back(segment);
            }
        }

        if self.missing.is_empty() {
            match set.answer(Role::Responder, message, max)? {
                Step::Done(answer) => {
                    let surplus = self.reread.len().saturating_sub(self.keeps_reread);
                    self.reread
                        .drain(..surplus)
                        .for_each(|segment| set.unload(segment));
                    return Ok(Some(answer));
                }
                Step::Load(mut segments) => {
                    segments.sort_unstable();

                    // Adjacent segments are read with one query.
                    let neighbours = segments.chunk_by(|a, b| a + 1 == *b);
                    self.missing = neighbours
                        .map(|segments| segments[0]..=segments[segments.len() - 1])
                        .collect();
                }
            }
        }

        // Begin to read the next missing range. Its `end` is exclusive, but `within` takes an inclusive second.
        self.next_page = self.missing.front().map(|segments| {
            let (start, _) = set.bounds(*segments.start());
            let (_, end) = set.bounds(*segments.end());
            within(&self.query, start.time, end.time - 1)
        });
        Ok(None)
    }

    /// Appends one page of times and ids to `items`, and sets `next_page`. In the first pass, it also forms the
    /// segments.
    async fn read_page(&mut self, store: &dyn EventStore, query: Query) -> Result<(), Error> {
        let page = store.outline(query, Detail::Positions).await?;
        let found = page.offsets.len();

        // Reducing the time spent extends the query's time budget.
        self.next_page = page.next.map(|next| Query {
            spent: next
                .spent
                .saturating_sub(TIME_PER_EVENT * u32::try_from(found).unwrap_or(u32::MAX)),
            ..next
        });

        // Pin later reads to the first page's offset, so that they do not find events that were stored since.
        self.query.as_of.get_or_insert(page.as_of);

        let is_first_pass = self.set.is_none();
        if is_first_pass {
            self.count += found;
        }

        // With a limit or a search, rereading a narrower time range would select different events. All items then stay
        // in `items`, and `build_set` makes loaded segments of them.
        let is_repeatable = |filter: &Filter| filter.limit.is_none() && filter.search.is_none();
        let makes_segments = is_first_pass && self.query.filters.iter().all(is_repeatable);
        let items = page.positions.into_iter().flatten().map(|position| Item {
            time: position.created_at,
            id: position.id,
        });
        // The protocol cannot express times outside this range, such as negative ones.
        for item in items.filter(|item| (Item::START..Item::END).contains(item)) {
            // A segment ends only between two seconds, so that a query by time can read it again.
            if makes_segments
                && self.items.len() >= ITEMS_PER_RUN
                && let Some(last) = self.items.last().filter(|last| last.time > item.time)
            {
                self.end_segment(Item::at(last.time));
            }
            self.items.push(item);
        }
        Ok(())
    }

    /// Turns the collected `items` into segments, the oldest of which begins at `start`.
    fn end_segment(&mut self, start: Item) {
        // The newest segments stay loaded. So do more than `2 * ITEMS_PER_RUN` items, which only a crowded second can
        // cause: they are split within that second, and a query cannot select part of a second to read it again.
        if self.segments.len() < self.keeps_newest || self.items.len() > 2 * ITEMS_PER_RUN {
            self.segments
                .extend(loaded_segments(start, take(&mut self.items)));
        } else {
            let sum = sum(&self.items);
            self.segments.push(Segment {
                start,
                sum,
                items: None,
            });
            self.items.clear();
        }
    }
}

fn sum(items: &[Item]) -> Sum {
    items.iter().map(|item| Sum::of(item.id)).sum()
}

/// Splits items into segments that keep their items, newest segment first. The oldest segment starts at `from`.
fn loaded_segments(from: Item, mut items: Vec<Item>) -> Vec<Segment> {
    // This sort is fast for the long ordered stretches that a query gives.
    items.sort();
    let segments = cut(&items, 2 * ITEMS_PER_RUN).into_iter().rev();
    segments
        .map(|(start, items)| Segment {
            start: start.max(from),
            sum: sum(items),
            items: Some(items.to_vec()),
        })
        .collect()
}

/// Builds the set from the segments of the first pass, newest first, and from the items left over at its end.
fn build_set(mut segments: Vec<Segment>, oldest: Vec<Item>) -> Set {
    segments.extend(loaded_segments(Item::START, oldest));
    segments.reverse();

    let mut set = Set::of_sums(
        segments.iter().map(|segment| (segment.start, segment.sum)),
        Vec::new(),
    );
    for (number, segment) in segments.into_iter().enumerate() {
        if let Some(items) = segment.items {
            set.load(number, items);
        }
    }
    set
}

/// Narrows a query to the seconds from `since` to `until`, inclusive.
fn within(query: &Query, since: i64, until: i64) -> Query {
    let narrow = |filter: &Filter| Filter {
        since: filter.since.max(Some(since)),
        until: Some(filter.until.map_or(until, |own| own.min(until))),
        ..filter.clone()
    };
    Query {
        filters: query.filters.iter().map(narrow).collect(),
        ..query.clone()
    }
}

#[cfg(test)]
mod tests;
