//! One side of a reconciliation: a sorted set of items, divided into runs.
//!
//! A fingerprint needs only the [`Sum`] of a range. The set knows the sum of each run, so it reads
//! the items of a run only if a range begins or ends inside that run.
//!
//! - Runs are in ascending order, and each ends where the next begins. A run is identified by its
//!   index.
//! - The sum of a run is known whether or not its items are loaded.
//! - A [`SetView`] treats a run that is not loaded as empty, and records it. The reply is then
//!   discarded, and computed again once the run is loaded.

use std::collections::BTreeSet;

use super::{Item, Sum};

/// The typical number of items in a run. It is small enough to read a run at once, and large enough that the sums
/// of a hundred million items fit in a few megabytes.
pub const ITEMS_PER_RUN: usize = 750;

/// The items on one side. For a run whose items are not [loaded](Self::load), the set knows only the sum.
#[derive(Debug, Clone)]
pub struct Set {
    runs: Vec<Run>,
    total: Sum,
    /// The inclusive lower bound of the items that are reconciled.
    from: Item,
    /// The exclusive upper bound of the items that are reconciled.
    to: Item,
    /// Items that count as absent, though the stored sums contain them. They are sorted.
    hidden: Vec<Item>,
    /// Items that count as present, though the stored runs lack them. They are sorted.
    added: Vec<Item>,
}

#[derive(Debug, Clone)]
struct Run {
    /// The inclusive lower bound of the run.
    start: Item,
    /// The sum of the items of all earlier runs.
    sum_before: Sum,
    /// `None` while the run is not loaded.
    items: Option<RunItems>,
}

#[derive(Debug, Clone)]
struct RunItems {
    sorted: Box<[Item]>,
    /// Prefix sums: entry `n` is the sum of the first `n * SUM_INTERVAL` items.
    prefix_sums: Box<[Sum]>,
}

/// The number of items between two prefix sums of a run. They are precomputed because a message can ask for
/// thousands of sums.
const SUM_INTERVAL: usize = 16;

impl RunItems {
    fn new(sorted: Box<[Item]>) -> Self {
        let mut total = Sum::default();
        let prefix_sums = sorted.chunks(SUM_INTERVAL).map(|items| {
            let sum_before = total;
            total = total + sum(items);
            sum_before
        });
        Self {
            prefix_sums: prefix_sums.collect(),
            sorted,
        }
    }

    /// The sum of the first `count` items.
    fn prefix_sum(&self, count: usize) -> Sum {
        // No prefix sum covers the whole run, so a `count` at its end starts from the last one.
        let step = (count / SUM_INTERVAL).min(self.prefix_sums.len().saturating_sub(1));
        let sum_before = self.prefix_sums.get(step).copied().unwrap_or_default();
        sum_before + sum(&self.sorted[step * SUM_INTERVAL..count])
    }
}

fn sum(items: &[Item]) -> Sum {
    items.iter().map(|item| Sum::of(item.id)).sum()
}

impl Set {
    /// Creates a fully loaded set from these items. Items with a negative time are omitted.
    pub fn of_items(mut items: Vec<Item>) -> Self {
        items.retain(|item| (Item::START..Item::END).contains(item));
        // A query returns the newest first. After reversing, only the items within each second need sorting.
        if items.is_sorted_by(|a, b| a.time >= b.time) {
            items.reverse();
            items
                .chunk_by_mut(|a, b| a.time == b.time)
                .for_each(<[Item]>::sort_unstable);
        } else {
            items.sort_unstable();
        }
        items.dedup();

        let runs = cut(&items, ITEMS_PER_RUN);
        let sums = runs.iter().map(|(start, items)| (*start, sum(items)));
        let mut set = Self::of_sums(sums, Vec::new());
        for (run, (_, items)) in set.runs.iter_mut().zip(&runs) {
            run.items = Some(RunItems::new((*items).into()));
        }
        set
    }

    /// Creates a set from runs, each of which begins at its bound and ends at the next. The bounds must be
    /// ascending. The sums include the `hidden` items, which are treated as absent and may be listed twice.
    pub fn of_sums(sums: impl IntoIterator<Item = (Item, Sum)>, mut hidden: Vec<Item>) -> Self {
        hidden.retain(|item| (Item::START..Item::END).contains(item));
        hidden.sort_unstable();
        hidden.dedup();

        let mut runs: Vec<Run> = Vec::new();
        let mut total = Sum::default();
        let mut to_subtract = hidden.iter().peekable();
        for (start, sum) in sums {
            // Hidden items before this run's start were counted in the previous run's sum.
            while let Some(item) = to_subtract.next_if(|item| **item < start) {
                total = total - Sum::of(item.id);
            }
            runs.push(Run {
                start,
                sum_before: total,
                items: None,
            });
            total = total + sum;
        }
        total = to_subtract.fold(total, |total, item| total - Sum::of(item.id));

        Self {
            runs,
            total,
            from: Item::START,
            to: Item::END,
            hidden,
            added: Vec::new(),
        }
    }

    /// Adds items that the runs' sums do not include. Call this before loading any run.
    #[doc(hidden)]
    #[must_use]
    pub fn with(mut self, mut added: Vec<Item>) -> Self {
        added.retain(|item| (Item::START..Item::END).contains(item));
        added.sort_unstable();

        // Each run's `sum_before` grows by the sum of the added items that precede the run.
        let mut rest = &added[..];
        let mut added_before = Sum::default();
        for run in &mut self.runs {
            let (earlier, later) = rest.split_at(rest.partition_point(|item| *item < run.start));
            rest = later;
            added_before = added_before + sum(earlier);
            run.sum_before = run.sum_before + added_before;
        }
        self.total = self.total + added_before + sum(rest);
        Self { added, ..self }
    }

    /// Restricts the set to the seconds from `since` to `until`, inclusive.
    #[must_use]
    pub fn within(mut self, since: Option<i64>, until: Option<i64>) -> Self {
        self.from = since.map_or(Item::START, Item::at).max(Item::START);
        self.to = until.map_or(Item::END, |until| Item::at(until.saturating_add(1)));
        self
    }

    /// The bounds of a run.
    pub fn bounds(&self, run: usize) -> (Item, Item) {
        let end = self.runs.get(run + 1).map_or(Item::END, |next| next.start);
        (self.runs[run].start, end)
    }

    /// Adds the items of a run, in any order.
    pub fn load(&mut self, run: usize, mut items: Vec<Item>) {
        items.retain(|item| self.hidden.binary_search(item).is_err());

        let (start, end) = self.bounds(run);
        let from = self.added.partition_point(|item| *item < start);
        let to = self.added.partition_point(|item| *item < end);
        items.extend(&self.added[from..to]);

        items.sort_unstable();
        self.runs[run].items = Some(RunItems::new(items.into()));
    }

    /// [Loads](Self::load) items that may have changed since the run's sum was computed, and corrects that sum.
    pub fn replace(&mut self, run: usize, items: Vec<Item>) {
        self.load(run, items);

        // Every later prefix sum moves by the change of this run's sum.
        let Run {
            sum_before, items, ..
        } = &self.runs[run];
        let run_sum = items.as_ref().map(|items| items.prefix_sum(items.sorted.len()));
        let new_sum_to_end = *sum_before + run_sum.unwrap_or_default();
        let old_sum_to_end = self.runs.get(run + 1).map_or(self.total, |next| next.sum_before);
        if new_sum_to_end != old_sum_to_end {
            let later = self.runs[run + 1..].iter_mut().map(|run| &mut run.sum_before);
            later
                .chain([&mut self.total])
                .for_each(|sum| *sum = *sum - old_sum_to_end + new_sum_to_end);
        }
    }

    /// Drops the items of a run, and keeps their sum.
    pub fn unload(&mut self, run: usize) {
        self.runs[run].items = None;
    }

    /// Returns the set's memory use in bytes, excluding its lists of hidden and added items.
    pub fn memory(&self) -> usize {
        let items = self.runs.iter().filter_map(|run| run.items.as_ref());
        let items = items.map(|items| size_of_val(&*items.sorted) + size_of_val(&*items.prefix_sums));
        size_of_val(&self.runs[..]) + items.sum::<usize>()
    }

    fn clamp_to_range(&self, bound: Item) -> Item {
        bound.max(self.from).min(self.to)
    }
}

/// Reads a set for one answer, and records which runs the answer needs.
pub(super) struct SetView<'s> {
    set: &'s Set,
    pub(super) used_runs: BTreeSet<usize>,
    pub(super) missing_runs: Vec<usize>,
}

impl<'s> SetView<'s> {
    pub(super) fn new(set: &'s Set) -> Self {
        Self {
            set,
            used_runs: BTreeSet::new(),
            missing_runs: Vec::new(),
        }
    }

    /// Returns the items of a run, and records its use. A run that is not loaded appears empty.
    fn use_run(&mut self, run: usize) -> &'s [Item] {
        let items = self.set.runs[run].items.as_ref();
        if self.used_runs.insert(run) && items.is_none() {
            self.missing_runs.push(run);
        }
        items.map_or_default(|items| &*items.sorted)
    }

    /// The sum of the first `count` items of a run.
    fn prefix_sum(&self, run: usize, count: usize) -> Sum {
        let items = self.set.runs[run].items.as_ref();
        items.map_or_default(|items| items.prefix_sum(count))
    }

    /// The run that contains a bound; `None` if the bound is before all runs.
    fn run_of(&self, bound: Item) -> Option<usize> {
        self.set
            .runs
            .partition_point(|run| run.start <= bound)
            .checked_sub(1)
    }

    /// The sum of all items before a bound.
    pub(super) fn sum_before(&mut self, bound: Item) -> Sum {
        let bound = self.set.clamp_to_range(bound);
        if bound == Item::END {
            return self.set.total;
        }
        let Some(run) = self.run_of(bound) else {
            return Sum::default();
        };
        let Run {
            start, sum_before, ..
        } = self.set.runs[run];
        if start == bound {
            return sum_before;
        }

        let items = self.use_run(run);
        let end = items.partition_point(|item| *item < bound);
        sum_before + self.prefix_sum(run, end)
    }

    pub(super) fn items_between(&mut self, lower: Item, upper: Item, limit: usize) -> Vec<Item> {
        let lower = self.set.clamp_to_range(lower);
        let upper = self.set.clamp_to_range(upper);

        let mut found = Vec::new();
        let first_run = self.run_of(lower).unwrap_or(0);
        // A missing run yields no items, but its size counts towards the limit, so that few extra runs are loaded.
        let mut unloaded = 0_usize;
        for run in first_run..self.set.runs.len() {
            if self.set.runs[run].start >= upper || unloaded.saturating_add(found.len()) >= limit {
                break;
            }
            let items = self.use_run(run);
            let from = items.partition_point(|item| *item < lower);
            let to = items.partition_point(|item| *item < upper).max(from);
            found.extend(items[from..to].iter().take(limit - found.len()));
            if self.set.runs[run].items.is_none() {
                unloaded = unloaded.saturating_add(self.count(run));
            }
        }
        found
    }

    /// The number of items in a run, whether or not it is loaded.
    fn count(&self, run: usize) -> usize {
        let runs = &self.set.runs;
        let end = runs.get(run + 1).map_or(self.set.total, |next| next.sum_before);
        usize::try_from((end - runs[run].sum_before).count).unwrap_or(usize::MAX)
    }

    /// Finds the first run with at least `count` items before it. Returns its start, and the sum of those items.
    pub(super) fn run_start_from_rank(&self, count: u64) -> Option<(Item, Sum)> {
        let run = self.set.runs.partition_point(|run| run.sum_before.count < count);
        self.set.runs.get(run).map(|run| (run.start, run.sum_before))
    }

    /// The bound after the first `count` items, and their sum.
    ///
    /// Returns `None` if the set has too few items, or if the run with that bound must be loaded first.
    pub(super) fn bound_at_rank(&mut self, count: u64) -> Option<(Item, Sum)> {
        let run = self
            .set
            .runs
            .partition_point(|run| run.sum_before.count <= count)
            .checked_sub(1)?;
        let Run {
            start, sum_before, ..
        } = self.set.runs[run];
        let items = self.use_run(run);

        let count_in_run = usize::try_from(count - sum_before.count).ok()?;
        let Some(last) = count_in_run.checked_sub(1) else {
            return Some((start, sum_before));
        };
        let bound = Item::bound_between(items.get(last)?, items.get(count_in_run)?);
        Some((bound, sum_before + self.prefix_sum(run, count_in_run)))
    }
}

/// Splits sorted items into runs of about `size`, each with its starting bound. A bound uses at most the first 64
/// bits of an id, so that a database can order runs by a number. Ids that share those bits stay in the same run.
pub fn cut(items: &[Item], size: usize) -> Vec<(Item, &[Item])> {
    let same_key = |a: &Item, b: &Item| a.time == b.time && a.id.0[..8] == b.id.0[..8];
    let mut runs = Vec::with_capacity(items.len().div_ceil(size));
    let mut start = Item::START;
    let mut rest = items;
    while !rest.is_empty() {
        let mut end = size.clamp(1, rest.len());
        while end < rest.len() && same_key(&rest[end - 1], &rest[end]) {
            end += 1;
        }
        let (run, after) = rest.split_at(end);
        runs.push((start, run));

        // The next run starts at its first item's second. If both runs share that second, the id prefix separates
        // them.
        if let (Some(last), Some(next)) = (run.last(), after.first()) {
            start = Item::at(next.time);
            if last.time == next.time {
                start.id.0[..8].copy_from_slice(&next.id.0[..8]);
            }
        }
        rest = after;
    }
    runs
}
