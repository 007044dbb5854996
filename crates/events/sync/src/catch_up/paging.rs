//! Finds the differences between the local store and a remote relay by reading the relay's events page by page.
//!
//! The catch-up uses pages where reconciliation is not possible.
//!
//! Any relay may cap its answer, so a page *settles* only the time after its oldest second: in that range, all the
//! relay's events are known. For example, a page with events from the seconds 90 to 100 settles the time from 91 on.
//! The next task has `until = 90`, because that second may have more events.
//!
//! Some relays treat `since` and `until` as exclusive. That next task finds them out, because it must get an event at
//! its `until` again. Their requests are then widened by a second at each end.

use std::{collections::HashMap, time::Duration};

use esker_nostr::{Event, EventFields as _, EventId, Filter};
use tokio::time::Instant;

use super::{RelayAccess, Task, relay_limits::TimeBounds, result_caps::ListingMethod};
use crate::{
    Direction, Failure, Synchronisation, narrowing::by_list, peer::ResponsePart, relay_message::Hints,
};

/// The most events of one answer, and so of one second.
pub(super) const PAGE_MAX: u64 = 200_000;

/// The least time that a page adds to `paging_time`. A synchronisation that keeps running derives the pause before its
/// next catch-up from that total.
const PAGE_TIME: Duration = Duration::from_millis(10);

/// The answer to one `REQ`.
#[derive(Default)]
struct Page {
    /// The `created_at` of each event in the requested range of time.
    times: HashMap<EventId, i64>,
    /// The number of events that are malformed or outside that range.
    unexpected: usize,
    /// True if an event is from the second after the range.
    has_next_second: bool,
    /// True if the events did not come newest first.
    is_unordered: bool,
    /// What the `EOSE` said about further events.
    hints: Hints,
}

impl Page {
    /// Returns how the relay treats `since` and `until`, given what was `assumed` when this page was requested.
    fn time_bounds(&self, task: &Task, assumed: TimeBounds) -> TimeBounds {
        match assumed {
            // The widened range has brought an event from beyond the task's.
            TimeBounds::Exclusive if self.has_next_second => TimeBounds::Inclusive,
            // The relay is known to have an event at `until`.
            TimeBounds::Unknown if task.has_last_second => {
                if self.times.values().any(|time| Some(*time) == task.filter.until) {
                    TimeBounds::Inclusive
                } else {
                    TimeBounds::Exclusive
                }
            }
            _ => assumed,
        }
    }
}

/// What is done with the events of a page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PageUse {
    /// The new ones are stored, or reported in a dry run.
    Download,
    /// Only their ids and times are noted.
    List,
}

/// How a page divides its task.
struct Division {
    /// The task's filter, for the range of time that the page settles.
    settled: Filter,
    /// The tasks for the rest.
    successors: Vec<Task>,
}

impl Division {
    fn all_settled(task: &Task) -> Self {
        Self {
            settled: task.filter.clone(),
            successors: Vec::new(),
        }
    }
}

impl Synchronisation<'_> {
    /// Reads the newest page of the current task, and plans what follows: uploads for the settled range, and tasks for
    /// the rest.
    ///
    /// If it returns without setting the task's successors, the same task is read again.
    pub(super) async fn read_page(&mut self, task: &Task) -> Result<(), Failure> {
        let began = Instant::now();
        let filter = &task.filter;
        let size = task.page_size.unwrap_or(self.state.catch_up.limits.page_size);
        let limit = filter.limit.map_or(size, |limit| limit.min(size));
        let page_use = if task.direction.downloads() {
            PageUse::Download
        } else {
            PageUse::List
        };
        let page = self.request_page(filter, limit, page_use).await?;

        self.state.catch_up.pass.paging_time += began.elapsed().max(PAGE_TIME);
        self.state.catch_up.pass.has_paged = true;
        self.state.catch_up.limits.recover_page_size();
        let was_exclusive = self.state.catch_up.limits.time_bounds == TimeBounds::Exclusive;
        let bounds = page.time_bounds(task, self.state.catch_up.limits.time_bounds);
        self.state.catch_up.limits.time_bounds = bounds;
        if was_exclusive != (bounds == TimeBounds::Exclusive) {
            // The page was requested with the wrong range.
            return Ok(());
        }

        self.note_gaps_of_page(task, &page);

        let has_enough = filter.limit.is_some_and(|limit| page.times.len() as u64 >= limit);
        // `oldest` is `None` if nothing remains to be read: the page is empty, the relay says that it is finished,
        // or the filter's limit is reached.
        let oldest = page
            .times
            .values()
            .copied()
            .min()
            .filter(|_| !page.hints.is_finished && !has_enough);

        let Division { settled, successors } = match oldest {
            None => Division::all_settled(task),
            Some(_) if filter.search.is_some() => {
                self.note_possible_gap("a search returns only the best matches, so others may be missing");
                Division::all_settled(task)
            }
            Some(second) if filter.until == Some(second) => {
                // The whole page is from the task's last second, so a task up to that second would get the same page.
                // Paging cannot continue inside a second, so a full page is read again with a larger limit.
                let larger = size.saturating_mul(4).min(self.state.catch_up.limits.page_max);
                if page.times.len() as u64 >= size && larger > size {
                    if let Some(current) = self.state.catch_up.tasks.last_mut() {
                        current.page_size = Some(larger);
                    }
                    return Ok(());
                }
                Division {
                    settled: filter.clone().since(second),
                    successors: self.tasks_after_second(task, second, &page, size).await?,
                }
            }
            Some(oldest) => self.divide_at_oldest(task, oldest, &page),
        };

        // The relay lacks every stored event in the settled range that was not on the page.
        self.state
            .plan_uploads(task, settled, page.times.into_keys().collect());
        self.state.catch_up.work.successors = Some(successors);
        Ok(())
    }

    fn note_gaps_of_page(&mut self, task: &Task, page: &Page) {
        if page.hints.needs_auth && task.direction.downloads() {
            self.state.status.needs_key = true;
            self.note_possible_gap(
                "the relay may have more events for a client that authenticates as their author or recipient",
            );
        }
        if page.times.is_empty() && page.unexpected > 0 {
            self.note_possible_gap("the relay answered with events that are invalid or were not asked for, so older ones may be missing");
        }
    }

    /// Divides a task at `oldest`, the page's oldest second, which may have more events and is therefore read again.
    fn divide_at_oldest(&mut self, task: &Task, oldest: i64, page: &Page) -> Division {
        let mut older = task.filter.clone().until(oldest);
        // The events of the second `oldest` will come again, so only the newer ones use up the limit.
        older.limit = older
            .limit
            .map(|limit| limit - page.times.values().filter(|time| **time > oldest).count() as u64);
        let mut settled = task.filter.clone().since(oldest + 1);
        let mut successors = vec![Task {
            // The relay is known to have an event at the new `until`, which `Page::time_bounds` relies on.
            has_last_second: true,
            ..task.with(older)
        }];

        // A relay that does not sort may not have chosen the newest events, so newer ones get a task too. That task
        // begins at the page's newest second, but after `oldest`, so that its range shrinks. The settled range ends
        // before it.
        self.state.catch_up.limits.is_unordered |= page.is_unordered;
        if self.state.catch_up.limits.is_unordered && task.filter.limit.is_none() {
            let newest = page
                .times
                .values()
                .copied()
                .max()
                .unwrap_or(oldest)
                .max(oldest + 1);
            settled.until = Some(newest - 1);
            successors.push(task.with(task.filter.clone().since(newest)));
        }
        Division { settled, successors }
    }

    /// Returns the tasks that follow a page whose events are all from `second`, the last second of its task. The page
    /// was requested with a limit of `asked`.
    ///
    /// One task covers the earlier seconds. If `second` may have more events, two more tasks read it again with
    /// narrower filters. Each has half of the filter's longest list, such as its authors.
    async fn tasks_after_second(
        &mut self,
        task: &Task,
        second: i64,
        page: &Page,
        asked: u64,
    ) -> Result<Vec<Task>, Failure> {
        let events = page.times.len();
        let mut older = task.filter.clone().until(second - 1);
        older.limit = older.limit.map(|limit| limit - events as u64);
        let mut next = vec![task.with(older)];

        // The second may have more events if the page was full, or if the relay may have capped it below the limit.
        // `has_whole_second` tries to rule out such a cap.
        let crowded = task.filter.clone().since(second);
        let is_cut = events as u64 >= asked;
        if task.direction.downloads()
            && (is_cut
                || !self
                    .has_whole_second(&crowded, Some(events), ListingMethod::Pages)
                    .await?)
        {
            match by_list(&crowded) {
                Some(halves) => next.extend(halves.map(|half| Task {
                    by_pages: true,
                    direction: Direction::Down,
                    ..task.with(half)
                })),
                None => self.note_possible_gap(&format!(
                    "the relay returns at most {events} events at once, so some with created_at {second} may be missing; \
                     filters with lists of authors or kinds can reach them"
                )),
            }
        }
        Ok(next)
    }

    /// The number of events that the relay returns for a filter, up to a limit.
    pub(super) async fn size_of_page(&mut self, filter: &Filter, limit: u64) -> Result<usize, Failure> {
        Ok(self.request_page(filter, limit, PageUse::List).await?.times.len())
    }

    async fn request_page(
        &mut self,
        filter: &Filter,
        limit: u64,
        page_use: PageUse,
    ) -> Result<Page, Failure> {
        let downloads = page_use == PageUse::Download;
        // For a relay with exclusive bounds, the range is widened by a second at each end.
        let slack = i64::from(self.state.catch_up.limits.time_bounds == TimeBounds::Exclusive);
        let asked = Filter {
            since: filter
                .since
                .map(|since| since - slack)
                .filter(|since| *since >= 0),
            until: filter.until.map(|until| until.saturating_add(slack)),
            limit: Some(limit),
            ..filter.clone()
        };
        let mut request = self.state.peer.request(&asked).await?;

        let mut page = Page::default();
        let mut last = i64::MAX;
        for _ in 0..=PAGE_MAX {
            let json = match self.state.peer.next_part(&mut request).await? {
                ResponsePart::Event(json) => json,
                ResponsePart::End(hints) => {
                    page.hints = hints;
                    break;
                }
            };
            let Ok(event) = Event::parse(&json) else {
                page.unexpected += 1;
                if downloads {
                    self.count_invalid(&json);
                }
                continue;
            };

            let id = event.id();
            let time = event.created_at();
            if filter.since > Some(time) || filter.until.is_some_and(|until| time > until) {
                page.unexpected += 1;
                page.has_next_second |= Some(time - 1) == filter.until;
                continue;
            }

            page.is_unordered |= time > last;
            last = time;
            page.times.insert(id, time);
            if downloads
                && !self.options.is_dry_run
                && filter.matches(&event)
                && self.state.catch_up.found.add(id)
            {
                self.state.catch_up_made_progress();
                self.receive(event).await?;
            }
        }

        // In a dry run, this only reports the events that the store lacks.
        if downloads && self.options.is_dry_run {
            self.queue_downloads(page.times.keys().copied().collect()).await?;
        }

        // A relay that serves only withdrawals still refuses what the caller has asked for.
        if !self.is_fetching_extra_withdrawals() {
            self.state.catch_up.pass.access = RelayAccess::Served;
        }
        self.state
            .catch_up
            .limits
            .note_size(ListingMethod::Pages, page.times.len());
        Ok(page)
    }

    /// Counts a malformed event once, however many pages have it. Its hash stands in for its id.
    fn count_invalid(&mut self, json: &[u8]) {
        let digest = <sha2::Sha256 as sha2::Digest>::digest(json);
        if self.state.catch_up.found.add(EventId(digest.into())) {
            self.state.status.figures.received += 1;
            self.state.status.figures.invalid += 1;
        }
    }
}
