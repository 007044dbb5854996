//! The sync position: the unfinished work of a synchronisation, which survives restarts (STORE-L06).
//!
//! The position never runs ahead of the store, because received events are stored before it is saved. A
//! crash can therefore repeat work, but cannot skip any.
//!
//! A *single run* ends once it has caught up. A *mirror* (`self.following` is set) runs forever, and a *client*
//! (`self.client` is set) is the mirror of an app. The *catch-up* has a list of *tasks*, each a filter whose events
//! are yet to be compared with the relay's. A *pass* is a catch-up over all matching events. The *outbox* holds the
//! events that wait for upload. A *possible gap* is a reason why unknown events may be missing.

use esker_events_api::LogPosition;
use esker_nostr::{EventId, Filter};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    Direction, Error, Synchronisation,
    catch_up::{Purpose, Task},
    client::{Checkpoint, sets},
    following::Following,
    holding::DECLINED_AS_PRIVATE,
};

/// The stored form, whose field names must not change. It is saved as one value, so its parts agree after a
/// crash or a fail-over.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct SyncPosition {
    /// The filters that the catch-up has yet to go through, each with whether it only uploads.
    tasks: Vec<(String, bool)>,
    /// True if uploads were skipped in favour of downloads, so that a pass for them must follow.
    owes_upload: bool,
    /// The possible gaps.
    doubts: Vec<String>,
    /// The ids in the outbox, and those of a client's refused events.
    waiting: Vec<String>,
    /// The position in the store's log up to which each event is delivered, refused or waiting.
    position: Option<String>,
    /// The time up to which every event that reached the relay is stored or has a task, in unix seconds.
    contact: Option<i64>,
    /// The earliest time for a mirror's next pass, in unix seconds.
    next_pass: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<ClientPosition>,
}

/// The part that only a client's mirror has.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ClientPosition {
    /// The filters whose events are already transferred or have a task.
    checkpoint: Checkpoint,
    /// The purpose of each entry of `tasks`, such as fetching deletion requests.
    purposes: Vec<Purpose>,
}

/// Reads a saved filter. Long tag names count as indexed, because the filter would otherwise match nothing.
pub(crate) fn parse_filter(text: &str) -> Option<Filter> {
    let filter = Filter::parse(text.as_bytes()).ok()?;
    Some(filter.with_indexed_tags(|_| true))
}

impl Synchronisation<'_> {
    /// The key of the saved position, which depends on the relay, the direction, the filters and the public
    /// key. It is a hash, because the URL may hold a secret.
    ///
    /// A client's filters change, so its mirror has a name instead (SYNC-04).
    fn sync_position_key(&self) -> String {
        let filters: Vec<_> = self.filters.iter().map(ToString::to_string).collect();
        let key = self.peer.keys.as_ref().map(|keys| keys.public().to_string());
        let direction = [self.direction.downloads(), self.direction.uploads()];
        let (prefix, selection) = match &self.client {
            Some(client) => ("client", vec![client.name.clone()]),
            None if self.following.is_some() => ("mirror", filters),
            None => ("sync", filters),
        };

        let identity = serde_json::json!([self.peer.url, direction, selection, key]);
        let digest = esker_nostr::hex::encode(&Sha256::digest(identity.to_string())[..16]);
        format!("{prefix} {digest}")
    }

    /// Resumes the saved work, and returns the saved position in the store's change log. Unreadable state is
    /// ignored.
    pub(crate) async fn load_sync_position(&mut self) -> Result<Option<LogPosition>, Error> {
        let name = self.sync_position_key();
        self.saved = if self.resumes {
            self.store.log().state_of(name).await?
        } else {
            None
        };
        let sync_position: SyncPosition = self
            .saved
            .as_ref()
            .and_then(|saved| serde_json::from_slice(saved).ok())
            .unwrap_or_default();

        let task = |(filter, only_uploads): &(String, bool)| {
            // Each task of a client has one direction. Any other task has the direction of the synchronisation.
            let direction = if *only_uploads {
                Direction::Up
            } else if self.client.is_some() {
                Direction::Down
            } else {
                self.direction
            };
            Some(Task::new(parse_filter(filter)?, direction))
        };
        let Some(mut tasks) = sync_position.tasks.iter().map(task).collect::<Option<Vec<_>>>() else {
            if self.client.is_some() {
                // This makes the next contact the first, which compares everything.
                self.contact = None;
            }
            return Ok(None);
        };

        if let Some(client) = &mut self.client {
            let saved = sync_position.client.unwrap_or_default();
            client.checkpoint = saved.checkpoint;
            client.saved_position.clone_from(&sync_position.position);
            for (task, purpose) in tasks.iter_mut().zip(saved.purposes) {
                task.purpose = purpose;
                task.filter = sets::normalise(task.filter.clone());
            }
        }

        self.catch_up
            .resume(tasks, sync_position.owes_upload, sync_position.doubts);
        for id in sync_position
            .waiting
            .iter()
            .filter_map(|id| EventId::from_hex(id))
        {
            self.outbox.add(id);
        }
        self.contact = sync_position.contact;
        self.next_pass = sync_position.next_pass;
        self.is_whole_pass = false;
        // Resumed tasks count as paging, so that a single run keeps saving them.
        self.catch_up.has_paged = !self.catch_up.is_done();
        Ok(sync_position.position.and_then(|position| position.parse().ok()))
    }

    /// Saves the work that is left, once all events that have arrived are stored.
    pub(crate) async fn save_sync_position(&mut self) -> Result<(), Error> {
        let is_mirror = self.following.is_some();
        // A single run saves only if it reads the relay page by page. A new reconciliation (NIP-77) skips the
        // finished work anyway.
        let is_needed = is_mirror || self.catch_up.has_paged && !self.catch_up.is_done();
        // Before `has_begun`, a save would overwrite work that is not loaded yet. A position that is not needed
        // still goes on if an earlier one is in the store (`self.saved`), which must be replaced or deleted.
        if !self.resumes || !self.has_begun || !is_needed && self.saved.is_none() {
            return Ok(());
        }

        self.store_arrived().await?;

        // The counts of left-out events are not saved, so a possible gap stands in for them after a restart.
        let mut possible_gaps = self.catch_up.possible_gaps.clone();
        let retried = self.uploads_to_retry();
        let refused = self.status.refused_events().saturating_sub(retried.len() as u64);
        let left_out = refused + self.status.figures.unavailable + self.status.figures.invalid;
        // A mirror finds declined events again in its next pass, but a single run has only one pass.
        let has_declined = !is_mirror && self.status.declined.contains_key(DECLINED_AS_PRIVATE);
        // A mirror that is not a client and has no tasks begins with a new pass, which finds those events again.
        let restarts_without_pass = self.client.is_some() || !self.catch_up.is_done();
        if (left_out > 0 || has_declined) && restarts_without_pass {
            let possible_gap = if self.client.is_some() {
                "some events were left out before the last restart, and the next full comparison retries them"
            } else {
                "some events were left out before the last restart"
            };
            crate::status::add_possible_gap(&mut possible_gaps, possible_gap);
        }

        let mut sync_position = SyncPosition {
            tasks: self
                .catch_up
                .tasks
                .iter()
                .map(|task| (task.filter.to_string(), !task.direction.downloads()))
                .collect(),
            owes_upload: self.catch_up.owes_upload,
            doubts: possible_gaps,
            waiting: self
                .outbox
                .stored_ids()
                .chain(retried)
                .map(|id| id.to_string())
                .collect(),
            position: self
                .following
                .as_ref()
                .and_then(Following::position)
                .map(|position| position.to_string()),
            contact: self.contact,
            next_pass: self.next_pass,
            client: self.client.as_ref().map(|client| ClientPosition {
                checkpoint: client.checkpoint.clone(),
                purposes: self.catch_up.tasks.iter().map(|task| task.purpose).collect(),
            }),
        };

        // Every download moves the position. That alone is no reason to write a client's long filters again.
        if let Some(client) = &mut self.client {
            // Compare with the old log position in place, and skip the write if nothing else has changed.
            let position = std::mem::replace(&mut sync_position.position, client.saved_position.clone());
            let has_delivered = client.saved_deliveries != self.status.figures.sent;
            if !has_delivered && serde_json::to_vec(&sync_position).ok() == self.saved {
                return Ok(());
            }
            client.saved_deliveries = self.status.figures.sent;
            client.saved_position.clone_from(&position);
            sync_position.position = position;
        }

        // A single run that has finished deletes its position.
        let sync_position = serde_json::to_vec(&sync_position)
            .ok()
            .filter(|_| is_mirror || !self.catch_up.is_done());
        if sync_position != self.saved {
            let name = self.sync_position_key();
            self.store.log().save_state(name, sync_position.clone()).await?;
            self.saved = sync_position;
        }
        Ok(())
    }
}
