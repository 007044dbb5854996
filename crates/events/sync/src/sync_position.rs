//! The sync position: the unfinished work of a synchronisation, which survives restarts (STORE-L06).
//!
//! The position never runs ahead of the store, because received events are stored before it is saved. A
//! crash can therefore repeat work, but cannot skip any.

use std::{iter::repeat, mem};

use esker_events_api::LogPosition;
use esker_nostr::{EventId, Filter};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    Direction, Error, Synchronisation,
    catch_up::{Purpose, Task},
    client::{Coverage, sets},
    following::Following,
    holding::DECLINED_AS_PRIVATE,
    mode::Mode,
    state::State,
};

/// What the store has of the sync position.
#[derive(Default)]
pub(crate) struct SavedPosition {
    /// The position as it was last loaded or saved.
    json: Option<Vec<u8>>,
    /// Set once the saved work is resumed. An earlier save would overwrite it.
    pub(crate) is_loaded: bool,
}

/// A client's progress when it last saved its sync position.
#[derive(Default)]
pub(crate) struct LastSave {
    log_position: Option<String>,
    delivered_events: u64,
}

impl LastSave {
    /// Returns `true` if no event was uploaded since this save, and the rest of `current` is as it was saved. It leaves
    /// `current` unchanged.
    fn differs_at_most_in_log_position(&self, current: &mut SyncPosition, state: &State) -> bool {
        if self.delivered_events != state.status.figures.sent {
            return false;
        }
        let log_position = mem::replace(&mut current.position, self.log_position.clone());
        let is_unchanged = serde_json::to_vec(&*current).ok() == state.saved.json;
        current.position = log_position;
        is_unchanged
    }
}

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
    /// The time of the last contact, in unix seconds. Every event that reached the relay by then is stored or has a
    /// task.
    contact: Option<i64>,
    /// The earliest time for a mirror's next pass, in unix seconds.
    next_pass: i64,
    /// Released clients have saved these under the name `client`.
    #[serde(rename = "client")]
    details: Details,
}

/// The details of the tasks.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Details {
    /// A client's filters whose events are already transferred or have a task.
    #[serde(rename = "checkpoint", skip_serializing_if = "Option::is_none")]
    coverage: Option<Coverage>,
    /// The purpose of each entry of `tasks`, such as fetching deletion requests.
    purposes: Vec<Purpose>,
}

/// Parses a saved filter. A condition on a tag name longer than one letter matches nothing unless the name is marked as
/// indexed, so all such names are marked.
pub(crate) fn parse_filter(text: &str) -> Option<Filter> {
    let filter = Filter::parse(text.as_bytes()).ok()?;
    Some(filter.with_indexed_tags(|_| true))
}

impl Synchronisation<'_> {
    /// Returns the name under which the store has the position. It depends on the relay, the direction, the filters and
    /// this side's public key. It is a hash, because the URL may hold a secret.
    ///
    /// A client's filters change, so the client's name takes their place in the hash (SYNC-04).
    fn sync_position_key(&self) -> String {
        let filters: Vec<_> = self.state.filters.iter().map(ToString::to_string).collect();
        let key = self
            .state
            .peer
            .keys
            .as_ref()
            .map(|keys| keys.public().to_string());
        let direction = [
            self.options.direction.downloads(),
            self.options.direction.uploads(),
        ];
        let (prefix, selection) = match &self.mode {
            Mode::OneShot => ("sync", filters),
            Mode::Mirror(_) => ("mirror", filters),
            Mode::Client(client) => ("client", vec![client.name.clone()]),
        };

        let identity = serde_json::json!([self.state.peer.url, direction, selection, key]);
        let digest = esker_nostr::hex::encode(&Sha256::digest(identity.to_string())[..16]);
        format!("{prefix} {digest}")
    }

    fn keeps_position(&self) -> bool {
        self.mode.is_continuous() || self.options.is_resumable
    }

    /// Resumes the saved work, and returns the saved position in the store's change log. Unreadable state is
    /// ignored.
    pub(crate) async fn load_sync_position(&mut self) -> Result<Option<LogPosition>, Error> {
        let name = self.sync_position_key();
        self.state.saved.json = if self.keeps_position() {
            self.store.log().state_of(name).await?
        } else {
            None
        };
        let sync_position: SyncPosition = self
            .state
            .saved
            .json
            .as_ref()
            .and_then(|saved| serde_json::from_slice(saved).ok())
            .unwrap_or_default();

        let Details { coverage, purposes } = sync_position.details;
        let task = |((filter, only_uploads), purpose): (&(String, bool), Purpose)| {
            // Each task of a client has one direction, and only tasks for events upload.
            let direction = if *only_uploads {
                Direction::Up
            } else if self.mode.is_client() || purpose != Purpose::Events {
                Direction::Down
            } else {
                self.options.direction
            };
            Some(Task::new(parse_filter(filter)?, direction).with_purpose(purpose))
        };
        let purposes = purposes.into_iter().chain(repeat(Purpose::Events));
        // If any saved filter cannot be parsed, the whole position is ignored.
        let tasks = sync_position.tasks.iter().zip(purposes).map(task);
        let Some(mut tasks) = tasks.collect::<Option<Vec<_>>>() else {
            if self.mode.is_client() {
                // Without a time of last contact, the client compares all events when it next connects.
                self.state.contact = None;
            }
            return Ok(None);
        };

        if let Mode::Client(client) = &mut self.mode {
            client.coverage = coverage.unwrap_or_default();
            client.last_save.log_position.clone_from(&sync_position.position);
            for task in &mut tasks {
                task.filter = sets::normalise(task.filter.clone());
            }
        }

        self.state
            .catch_up
            .resume(tasks, sync_position.owes_upload, sync_position.doubts);
        for id in sync_position
            .waiting
            .iter()
            .filter_map(|id| EventId::from_hex(id))
        {
            self.state.outbox.add(id);
        }
        self.state.contact = sync_position.contact;
        if let Mode::Mirror(mirror) = &mut self.mode {
            mirror.next_pass = sync_position.next_pass;
        }

        self.state.catch_up.pass.has_paged = !self.state.catch_up.is_done();
        Ok(sync_position.position.and_then(|position| position.parse().ok()))
    }

    /// Saves the work that is left, once all events that have arrived are stored.
    pub(crate) async fn save_sync_position(&mut self) -> Result<(), Error> {
        if !self.has_position_to_update() {
            return Ok(());
        }
        self.store_arrived().await?;

        let mut sync_position = self.current_sync_position();
        if let Mode::Client(client) = &mut self.mode {
            // Every download advances the log position. That alone is no reason to write a client's long filters again.
            if client
                .last_save
                .differs_at_most_in_log_position(&mut sync_position, &self.state)
            {
                return Ok(());
            }
            client.last_save.delivered_events = self.state.status.figures.sent;
            client.last_save.log_position.clone_from(&sync_position.position);
        }

        // A one-shot sync that has finished deletes its position.
        let json = serde_json::to_vec(&sync_position)
            .ok()
            .filter(|_| self.mode.is_continuous() || !self.state.catch_up.is_done());
        if json != self.state.saved.json {
            let name = self.sync_position_key();
            self.store.log().save_state(name, json.clone()).await?;
            self.state.saved.json = json;
        }
        Ok(())
    }

    /// Returns `true` if a position is needed, or the store has an earlier one to replace or delete.
    fn has_position_to_update(&self) -> bool {
        let State { catch_up, saved, .. } = &self.state;
        // A mirror always needs a position. A one-shot sync needs one only while it has tasks left and has read the
        // relay page by page, because a new reconciliation skips the finished work anyway.
        let is_needed = self.mode.is_continuous() || catch_up.pass.has_paged && !catch_up.is_done();
        self.keeps_position() && saved.is_loaded && (is_needed || saved.json.is_some())
    }

    fn current_sync_position(&self) -> SyncPosition {
        let catch_up = &self.state.catch_up;
        let retried_uploads = if self.mode.is_client() {
            self.state.uploads_to_retry()
        } else {
            Vec::new()
        };
        let doubts = self.possible_gaps_after_restart(&retried_uploads);
        let waiting = self.state.outbox.stored_ids().chain(retried_uploads);
        let log_position = self.mode.following().and_then(Following::position);

        let mut sync_position = SyncPosition {
            tasks: catch_up
                .tasks
                .iter()
                .map(|task| (task.filter.to_string(), !task.direction.downloads()))
                .collect(),
            owes_upload: catch_up.owes_upload,
            doubts,
            waiting: waiting.map(|id| id.to_string()).collect(),
            position: log_position.map(|position| position.to_string()),
            contact: self.state.contact,
            ..SyncPosition::default()
        };
        sync_position.details.purposes = catch_up.tasks.iter().map(|task| task.purpose).collect();
        match &self.mode {
            Mode::OneShot => {}
            Mode::Mirror(mirror) => sync_position.next_pass = mirror.next_pass,
            Mode::Client(client) => sync_position.details.coverage = Some(client.coverage.clone()),
        }
        sync_position
    }

    /// The counts of refused, unavailable and invalid events are not saved, so a possible gap stands in for them after a
    /// restart. `retried_uploads` do not count, because a client saves their ids and sends them again.
    fn possible_gaps_after_restart(&self, retried_uploads: &[EventId]) -> Vec<String> {
        let State { catch_up, status, .. } = &self.state;
        let refused = status
            .refused_events()
            .saturating_sub(retried_uploads.len() as u64);
        let left_out = refused + status.figures.unavailable + status.figures.invalid;
        // A mirror finds the downloads that were declined as private again in its next pass, but a one-shot sync has
        // only one.
        let has_declined = !self.mode.is_continuous() && status.declined.contains_key(DECLINED_AS_PRIVATE);
        // Without tasks, a restart begins with a new pass, which finds all these events again, so there is no gap. A
        // client does not begin with such a pass.
        let restarts_without_pass = self.mode.is_client() || !catch_up.is_done();

        let mut possible_gaps = catch_up.possible_gaps.clone();
        if (left_out > 0 || has_declined) && restarts_without_pass {
            let possible_gap = if self.mode.is_client() {
                "some events were left out before the last restart, and the next full comparison retries them"
            } else {
                "some events were left out before the last restart"
            };
            crate::status::add_possible_gap(&mut possible_gaps, possible_gap);
        }
        possible_gaps
    }
}
