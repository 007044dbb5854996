//! Finds the differences between the local store and a remote relay by reading the relay's events page by page.
//!
//! The catch-up uses pages where reconciliation is not possible.
//!
//! Any relay may cap its answer, so a page *settles* only the time after its oldest second: in that range, all the
//! relay's events are known. For example, a page with events from the seconds 90 to 100 settles the time from 91 on.
//! The next task has `until = 90`, because that second may have more events.

use std::{collections::HashMap, time::Duration};

use esker_nostr::{Event, EventFields as _, EventId, Filter};
use tokio::time::Instant;

use super::{RelayAccess, Task, result_caps::ListingMethod};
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

impl Synchronisation<'_> {
    /// Reads the newest page of the current task, and plans what follows: uploads for the settled range, and tasks for
    /// the rest.
    ///
    /// The tasks in `work.next` will replace this one. If it returns without setting them, the same task is read again.
    pub(super) async fn read_page(&mut self, task: &Task) -> Result<(), Failure> {
        let began = Instant::now();
        let filter = &task.filter;
        let size = task.page_size.unwrap_or(self.state.catch_up.limits.page_size);
        let limit = filter.limit.map_or(size, |limit| limit.min(size));
        let page = self.page(filter, limit, task.direction.downloads()).await?;

        self.state.catch_up.paging_time += began.elapsed().max(PAGE_TIME);
        self.state.catch_up.has_paged = true;
        self.state.catch_up.limits.recover_page_size();
        if self.learn_bounds(task, &page) {
            return Ok(());
        }

        if page.hints.needs_auth && task.direction.downloads() {
            self.state.status.needs_key = true;
            self.note_possible_gap(
                "the relay may have more events for a client that authenticates as their author or recipient",
            );
        }
        if page.times.is_empty() && page.unexpected > 0 {
            self.note_possible_gap("the relay answered with events that are invalid or were not asked for, so older ones may be missing");
        }

        let has_enough = filter.limit.is_some_and(|limit| page.times.len() as u64 >= limit);
        // `oldest` is `None` if nothing remains to be read: the page is empty, the relay says that it is finished,
        // or the filter's limit is reached.
        let oldest = page
            .times
            .values()
            .copied()
            .min()
            .filter(|_| !page.hints.is_finished && !has_enough);

        let (settled, next) = match oldest {
            None => (filter.clone(), Vec::new()),
            Some(_) if filter.search.is_some() => {
                self.note_possible_gap("a search returns only the best matches, so others may be missing");
                (filter.clone(), Vec::new())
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
                (
                    filter.clone().since(second),
                    self.after_second(task, second, page.times.len(), size).await?,
                )
            }
            Some(oldest) => self.after_page(task, oldest, &page),
        };

        // The relay lacks every stored event in the settled range that was not on the page. If the task uploads,
        // `list_stored` plans to upload those events.
        self.state
            .list_stored(task, settled, page.times.into_keys().collect());
        self.state.catch_up.work.next = Some(next);
        Ok(())
    }

    /// Returns the range that a page settles, and the tasks for the rest. `oldest` is the page's oldest second, which
    /// may have more events and is therefore read again.
    fn after_page(&mut self, task: &Task, oldest: i64, page: &Page) -> (Filter, Vec<Task>) {
        let mut older = task.filter.clone().until(oldest);
        // The events of the second `oldest` will come again, so only the newer ones use up the limit.
        older.limit = older
            .limit
            .map(|limit| limit - page.times.values().filter(|time| **time > oldest).count() as u64);
        let mut settled = task.filter.clone().since(oldest + 1);
        let mut next = vec![Task {
            // The relay is known to have an event at the new `until`, which `learn_bounds` relies on.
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
            next.push(task.with(task.filter.clone().since(newest)));
        }
        (settled, next)
    }

    /// Returns the tasks that follow a page whose events are all from `second`, the last second of its task. The page
    /// had `events` events, for a limit of `asked`.
    ///
    /// One task covers the earlier seconds. If `second` may have more events, two more tasks read it again with
    /// narrower filters. Each has half of the filter's longest list, such as its authors.
    async fn after_second(
        &mut self,
        task: &Task,
        second: i64,
        events: usize,
        asked: u64,
    ) -> Result<Vec<Task>, Failure> {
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

    /// Learns whether the relay treats `since` and `until` as exclusive, as old relays do. Returns `true` if
    /// the page must be read again.
    fn learn_bounds(&mut self, task: &Task, page: &Page) -> bool {
        let excludes = &mut self.state.catch_up.limits.has_exclusive_bounds;
        let before = excludes.unwrap_or(false);
        // `excludes` is `None` until it is known. While it is true, `page` widens each range by a second, and an event
        // after `until` then shows that the bounds are inclusive after all. While it is unknown, a task with a known
        // event at `until` decides: if the page lacks that second, the bounds are exclusive.
        if page.has_next_second && before {
            *excludes = Some(false);
        } else if task.has_last_second && excludes.is_none() {
            *excludes = Some(!page.times.values().any(|time| Some(*time) == task.filter.until));
        }
        excludes.unwrap_or(false) != before
    }

    /// The number of events that the relay returns for a filter, up to a limit.
    pub(super) async fn size_of_page(&mut self, filter: &Filter, limit: u64) -> Result<usize, Failure> {
        Ok(self.page(filter, limit, false).await?.times.len())
    }

    /// Requests one page. With `takes_events`, its new events are stored, or reported in a dry run.
    async fn page(&mut self, filter: &Filter, limit: u64, takes_events: bool) -> Result<Page, Failure> {
        // For a relay with exclusive bounds, the range is widened by a second at each end.
        let slack = i64::from(self.state.catch_up.limits.has_exclusive_bounds == Some(true));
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
            let json = match self.state.peer.next(&mut request).await? {
                ResponsePart::Event(json) => json,
                ResponsePart::End(hints) => {
                    page.hints = hints;
                    break;
                }
            };
            let Ok(event) = Event::parse(&json) else {
                page.unexpected += 1;
                if takes_events {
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
            if takes_events
                && !self.options.is_dry_run
                && filter.matches(&event)
                && self.state.catch_up.handled.add(id)
            {
                self.state.catch_up_made_progress();
                self.receive(event).await?;
            }
        }

        // In a dry run, this only reports the events that the store lacks.
        if takes_events && self.options.is_dry_run {
            self.queue_downloads(page.times.keys().copied().collect()).await?;
        }

        if !self.is_fetching_extra() {
            self.state.catch_up.access = RelayAccess::Served;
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
        if self.state.catch_up.handled.add(EventId(digest.into())) {
            self.state.status.figures.received += 1;
            self.state.status.figures.invalid += 1;
        }
    }
}
