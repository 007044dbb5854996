//! The events that matched a filter when a reconciliation began (RELAY-11).
//!
//! In a *reconciliation* (NIP-77), a client and the relay find the events that only one of them has. They compare
//! fingerprints of ranges of events, and look closer only at the ranges that differ.
//!
//! An `Item` is an event's time and id. A *run* is about `RUN` consecutive items. Its *sum* is their count together
//! with the sum of their ids, which is enough for a fingerprint. A run is *loaded* if its items are in memory. The
//! `Set` holds all runs, oldest first, and computes the answers to the client's messages.
//!
//! Most of a large set is the same on both sides. To save memory, older runs therefore keep only their sums after the
//! *first pass* over all events. They are read again, by their range of time, if a message asks about their items.

use std::{collections::VecDeque, mem::take, ops::RangeInclusive, time::Duration};

use esker_events_api::{Detail, Error, EventStore, Query};
use esker_nostr::{
    Filter,
    negentropy::{Answer, Item, RUN, Role, Set, Step, Sum, cut},
};

/// The time that each event found adds to its query's budget: about one disk read. A separate limit bounds the
/// number of events.
const TIME_PER_EVENT: Duration = Duration::from_micros(200);

/// The matches of one reconciliation. Each call of `answer` does the first of these steps that applies:
///
/// 1. If `next_page` is set, it reads that page, for the first pass or for a missing range of runs.
/// 2. If `set` is `None`, the first pass has ended, and it builds the set.
/// 3. It loads the runs that it has just read, and asks the set for the answer once no more runs are missing. The set
///    either answers or names further runs to load.
pub(super) struct Matches {
    /// The query for all events, from its beginning.
    query: Query,
    /// The query for the next page, while a read is in progress.
    next_page: Option<Query>,
    /// The events that have been read but are not in a run yet, newest first.
    items: Vec<Item>,
    /// The runs of the first pass, newest first, until they become the set.
    runs: Vec<Run>,
    /// `None` until the first pass is complete.
    set: Option<Set>,
    /// The ranges of runs that the next answer needs loaded. The first range is being read.
    missing: VecDeque<RangeInclusive<usize>>,
    /// The runs that were read again and are still loaded, in the order of reading.
    reread: VecDeque<usize>,
    /// The number of events that the first pass has found.
    count: usize,
    /// How many of the newest runs stay loaded. The two sides usually differ there.
    keeps_newest: usize,
    /// How many reread runs stay loaded after an answer. The next message usually asks about the same runs.
    keeps_reread: usize,
}

/// A run of the first pass. It ends where the next newer run starts.
struct Run {
    /// The run's lower bound, inclusive.
    start: Item,
    sum: Sum,
    /// `None` if the run keeps only its sum.
    items: Option<Vec<Item>>,
}

impl Matches {
    pub(super) fn new(query: Query) -> Self {
        Self {
            next_page: Some(query.clone()),
            query,
            items: Vec::new(),
            runs: Vec::new(),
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
        let kept = self.runs.iter().filter_map(|run| run.items.as_ref());
        let items: usize = kept.chain([&self.items]).map(Vec::capacity).sum();
        items * size_of::<Item>() + size_of_val(&*self.runs) + self.set.as_ref().map_or(0, Set::memory)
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
            let runs = take(&mut self.runs);
            let oldest = take(&mut self.items);
            let set = tokio::task::spawn_blocking(|| build_set(runs, oldest)).await;
            self.set = Some(set.map_err(|error| Error::Engine(Box::new(error)))?);
            return Ok(None);
        };

        // No read is in progress, so `items` has all events of the first missing range.
        if let Some(runs) = self.missing.pop_front() {
            let items = take(&mut self.items);
            for run in runs {
                let (start, end) = set.bounds(run);

                // A run that is not loaded covers the whole seconds `start.time..end.time`. `items` is newest first, so
                // `from` skips the items that are too new, and `to` is the first item that is too old.
                let from = items.partition_point(|item| item.time >= end.time);
                let to = items.partition_point(|item| item.time >= start.time);
                set.replace(run, items[from..to].to_vec());
                self.reread.push_back(run);
            }
        }

        if self.missing.is_empty() {
            match set.answer(Role::Responder, message, max)? {
                Step::Done(answer) => {
                    let surplus = self.reread.len().saturating_sub(self.keeps_reread);
                    self.reread.drain(..surplus).for_each(|run| set.unload(run));
                    return Ok(Some(answer));
                }
                Step::Load(mut runs) => {
                    runs.sort_unstable();

                    // Adjacent runs are read with one query.
                    let neighbours = runs.chunk_by(|a, b| a + 1 == *b);
                    self.missing = neighbours.map(|runs| runs[0]..=runs[runs.len() - 1]).collect();
                }
            }
        }

        // Begin to read the next missing range. Its `end` is exclusive, but `within` takes an inclusive second.
        self.next_page = self.missing.front().map(|runs| {
            let (start, _) = set.bounds(*runs.start());
            let (_, end) = set.bounds(*runs.end());
            within(&self.query, start.time, end.time - 1)
        });
        Ok(None)
    }

    /// Appends one page of times and ids to `items`, and sets `next_page`. In the first pass, it also forms the runs.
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
        // in `items`, and `build_set` makes loaded runs of them.
        let is_repeatable = |filter: &Filter| filter.limit.is_none() && filter.search.is_none();
        let makes_runs = is_first_pass && self.query.filters.iter().all(is_repeatable);
        let items = page.positions.into_iter().flatten().map(|position| Item {
            time: position.created_at,
            id: position.id,
        });
        // The protocol cannot express times outside this range, such as negative ones.
        for item in items.filter(|item| (Item::START..Item::END).contains(item)) {
            // A run ends only between two seconds, so that a query by time can read it again.
            if makes_runs
                && self.items.len() >= RUN
                && let Some(last) = self.items.last().filter(|last| last.time > item.time)
            {
                self.end_run(Item::at(last.time));
            }
            self.items.push(item);
        }
        Ok(())
    }

    /// Turns the collected `items` into runs, the oldest of which begins at `start`.
    fn end_run(&mut self, start: Item) {
        // The newest runs stay loaded. So do more than `2 * RUN` items, which only a crowded second can cause: they are
        // split within that second, and a query cannot select part of a second to read it again.
        if self.runs.len() < self.keeps_newest || self.items.len() > 2 * RUN {
            self.runs.extend(loaded_runs(start, take(&mut self.items)));
        } else {
            let sum = sum(&self.items);
            self.runs.push(Run {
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

/// Splits items into runs that keep their items, newest run first. The oldest run starts at `from`.
fn loaded_runs(from: Item, mut items: Vec<Item>) -> Vec<Run> {
    // This sort is fast for the long ordered stretches that a query gives.
    items.sort();
    let runs = cut(&items, 2 * RUN).into_iter().rev();
    runs.map(|(start, items)| Run {
        start: start.max(from),
        sum: sum(items),
        items: Some(items.to_vec()),
    })
    .collect()
}

/// Builds the set from the runs of the first pass, newest first, and from the items left over at its end.
fn build_set(mut runs: Vec<Run>, oldest: Vec<Item>) -> Set {
    runs.extend(loaded_runs(Item::START, oldest));
    runs.reverse();

    let mut set = Set::of_sums(runs.iter().map(|run| (run.start, run.sum)), Vec::new());
    for (number, run) in runs.into_iter().enumerate() {
        if let Some(items) = run.items {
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
