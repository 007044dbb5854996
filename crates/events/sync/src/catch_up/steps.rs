//! Advances the catch-up's current task by one step.
//!
//! A task's work has a fixed order: fetch the events that are known to be missing, queue the uploads, list the store,
//! continue the reconciliation, and recheck the events that were not sent. Only then do its successors replace it.

use std::collections::HashSet;

use esker_events_api::sums::PRIVATE;
use esker_nostr::{Canonical, EventFields as _, EventId, Filter, Keys, PublicKey, kind};

use super::{Listing, Purpose, Task};
use crate::{
    Direction, Error, Failure, Progress, Synchronisation, status,
    withdrawals::{WITHDRAWALS, expand_lookup},
};

impl Synchronisation<'_> {
    /// Notes why events may be missing. A mirror also logs each new reason.
    pub(crate) fn note_possible_gap(&mut self, possible_gap: &str) {
        if status::add_possible_gap(&mut self.state.catch_up.possible_gaps, possible_gap)
            && self.mode.is_continuous()
        {
            tracing::warn!(reason = possible_gap, "events may be missing");
        }
    }

    /// True if the current task fetches withdrawals that the caller's filters do not ask for.
    pub(super) fn is_fetching_extra_withdrawals(&self) -> bool {
        let current = self.state.catch_up.tasks.last();
        !self.mode.is_client() && current.is_some_and(|task| task.purpose == Purpose::Deletions)
    }

    /// Takes one step: at most a few requests.
    pub(crate) async fn catch_up_step(&mut self) -> Result<(), Failure> {
        if let Some(index) = self.state.catch_up.addition_to_serve() {
            return self.read_first_page(index).await;
        }

        let Some(mut task) = self.state.catch_up.tasks.last().cloned() else {
            // A catch-up without tasks is unfinished only if it has postponed uploads.
            let filters = self.mode.upload_filters(&self.state).to_vec();
            self.state.catch_up.plan_whole_pass(&filters, Direction::Up);
            return Ok(());
        };
        // Events older than the horizon are not transferred.
        task.filter.since = task.filter.since.max((self.options.horizon)());
        self.check_for_missing_key(&task);

        let is_fetching = self.state.catch_up.work.is_fetching();
        match self.continue_task(&task, is_fetching).await {
            Err(failure @ (Failure::Refused(_) | Failure::Lost(_))) => {
                let request = self.state.catch_up.failed_request(&task, is_fetching);
                self.recover(&task, request, failure).await
            }
            // The relay has asked for authentication. The task begins its reconciliation again afterwards.
            Err(Failure::Challenged) => {
                self.state.end_comparison();
                Err(Failure::Challenged)
            }
            // The task stays, and the next step reads a page of it.
            Err(Failure::Overdue) => Ok(()),
            other => other,
        }
    }

    /// Notes a possible gap if a task asks for private events, and the relay has asked for a key that is not their
    /// user's.
    pub(super) fn check_for_missing_key(&mut self, task: &Task) {
        let Filter {
            kinds, authors, tags, ..
        } = &task.filter;
        let recipients = tags.iter().find(|condition| condition.name == 'p');
        // A filter without kinds finds messages by their recipient.
        let asks_for_private = match kinds {
            Some(kinds) => PRIVATE.iter().any(|kind| kinds.contains(kind)),
            None => recipients.is_some(),
        };

        let peer = &self.state.peer;
        let serves = |key: PublicKey| match (recipients, authors.as_deref()) {
            (_, Some([only])) if *only == key => true,
            (Some(recipients), _) => matches!(&recipients.values[..], [only] if **only == key.to_string()),
            (None, _) => self.options.has_users_key,
        };
        // An app asks for its user's conversations with others.
        let has_other_key = peer.has_used_keys
            && !self.mode.is_client()
            && !peer.keys.as_ref().map(Keys::public).is_some_and(serves);

        if task.direction.downloads() && asks_for_private && (peer.lacks_keys() || has_other_key) {
            self.state.status.needs_key = true;
            self.note_possible_gap("the relay asks for authentication, so private events may be missing; give their recipient's key");
        }
    }

    /// Does the next piece of a task. Events that were already found come first, which bounds their memory.
    async fn continue_task(&mut self, task: &Task, is_fetching: bool) -> Result<(), Failure> {
        let work = &mut self.state.catch_up.work;
        if is_fetching {
            self.fetch_needed(task).await
        } else if !work.pending_uploads.is_empty() {
            let count = self.state.outbox.free_slots().min(work.pending_uploads.len());
            for id in work.pending_uploads.drain(..count).collect::<Vec<_>>() {
                self.queue_upload(id);
            }
            Ok(())
        } else if work.listing.is_some() {
            self.list_page(task).await
        } else if work.comparison.is_some() {
            self.compare(task).await
        } else if work.successors.is_some() && !work.unsent.is_empty() {
            self.recheck_unsent(task).await
        } else if let Some(next) = work.successors.take() {
            // The task is finished. Its success ends the series of refusals for the method that it has used.
            if !work.has_failed {
                let reconciles = self.state.catch_up.reconciles(task);
                *self.state.catch_up.retries.narrowings_mut(reconciles) = 0;
            }
            self.state.replace_task(next);
            Ok(())
        } else {
            self.start_task(task).await
        }
    }

    /// Takes the first step of a task that has no work in progress.
    async fn start_task(&mut self, task: &Task) -> Result<(), Failure> {
        if task.is_empty() {
            self.state.replace_task(Vec::new());
            Ok(())
        } else if let Purpose::DeletionLookup { since } = task.purpose {
            // A deletion request that was discarded before its target arrived must be read again.
            self.state.catch_up.forget_found();
            // The lookup must see the downloads that are still being written.
            self.store_arrived().await?;
            // A request to vanish can be found only by its author.
            let is_client = self.mode.is_client();
            let kinds: &[u16] = if is_client {
                &[kind::DELETION]
            } else {
                &WITHDRAWALS
            };
            let is_from_relay = |id| is_client && self.mode.is_from_relay(id);
            let next = expand_lookup(&*self.store, &task.filter, since, kinds, is_from_relay).await?;
            self.state.replace_task(next);
            Ok(())
        } else if task.filter.limit.is_some() && !task.direction.downloads() {
            // This task uploads the store's newest matches. The relay's newest matches may be other events, so the
            // relay is asked about each id.
            self.state.plan_uploads(task, task.filter.clone(), HashSet::new());
            if let Some(listing) = &mut self.state.catch_up.work.listing {
                listing.asks_relay = true;
            }
            self.state.catch_up.work.successors = Some(Vec::new());
            Ok(())
        } else if let Some(halves) = self.state.catch_up.limits.split_if_too_long(&task.filter) {
            self.state.replace_task(halves.map(|half| task.with(half)).into());
            Ok(())
        } else if self.state.catch_up.reconciles(task) {
            self.begin_comparison(task).await
        } else {
            self.read_page(task).await
        }
    }

    /// Reads the next page of the listing from the store, and queues the events that the relay lacks.
    async fn list_page(&mut self, task: &Task) -> Result<(), Failure> {
        let left_out = self.options.excluded_kinds(&task.filter);
        let Some(listing) = &self.state.catch_up.work.listing else {
            return Ok(());
        };

        let page = self.store.page(listing.query.clone()).await?;
        let events = page
            .events
            .iter()
            .map(|json| Canonical::new(json))
            .filter(|event| !left_out.contains(&event.kind()));
        let mut ids: Vec<_> = events
            .map(|event| event.id())
            .filter(|id| !listing.except.contains(id))
            .collect();
        if listing.asks_relay {
            let present = self.times_at_relay(task, &ids).await?;
            ids.retain(|id| !present.contains_key(id));
        }

        // The listing continues with the next page, or ends if there is none.
        let listing = self.state.catch_up.work.listing.take();
        self.state.catch_up.work.listing = listing
            .zip(page.next)
            .map(|(listing, query)| Listing { query, ..listing });
        Ok(self.queue_missing(Direction::Up, ids)?)
    }

    /// Queues events that only one side has for transfer. A dry run reports them instead.
    pub(super) fn queue_missing(&mut self, direction: Direction, mut ids: Vec<EventId>) -> Result<(), Error> {
        ids.retain(|id| self.state.catch_up.found.add(*id));
        if !ids.is_empty() {
            self.state.catch_up_made_progress();
        }

        if self.options.is_dry_run {
            // Chunk 3 is the last 8 of the id's 32 bytes.
            return Ok(ids
                .into_iter()
                .filter(|id| self.state.catch_up.dry_run_ids.insert(id.0.as_chunks().0[3]))
                .try_for_each(|id| self.reporter.tell(Progress::Missing(direction, id)))?);
        }

        let work = &mut self.state.catch_up.work;
        if direction == Direction::Up {
            work.pending_uploads.extend(ids);
        } else {
            work.needed.extend(ids);
        }
        Ok(())
    }

    /// Queues those of the relay's events for download that the store lacks.
    pub(super) async fn queue_downloads(&mut self, mut ids: Vec<EventId>) -> Result<(), Error> {
        if !ids.is_empty() {
            let mut is_stored = self.store.contains(ids.clone()).await?.into_iter();
            ids.retain(|_| is_stored.next() != Some(true));
        }
        self.queue_missing(Direction::Down, ids)
    }
}
