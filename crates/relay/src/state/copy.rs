//! Copies a relay into another store: its events in the order of the change log, and every part of its state
//! (RELAY-103).
//!
//! A copy follows the source's change log, and saves its position after each page. It can therefore be
//! interrupted, or repeated while the source still serves clients. Each part's [`Copier`] runs before each
//! page of events, and again when the events have caught up.
//!
//! The queues, streams, schedules, secrets and locks that no part of the relay owns belong to *applications*: other
//! programs that use the same store.

use std::{mem::take, sync::Arc};

use esker_coord_runtime::{ObjectKind, Store, Table, WakeReceiver};
use esker_events_api::{Change, Gap, LogPosition, LogTail, Outcome, PageLimits, Rejection, Tailed};
use esker_nostr::{Event, EventId, Filter};

use crate::{
    identity::{new_secret, replace_secret, stored_secret},
    node::{Copier, Item, Node, Transfer},
    services::ServiceError,
};

type Result<T = ()> = std::result::Result<T, CopyError>;

/// The reason why a copy failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The destination has events and this relay's key, but no earlier copy has saved a position. So it was made in
    /// another way, and cannot be brought up to date.
    #[error(
        "the destination holds another state of this relay, and would keep events that the source has \
         deleted; copy to a new store"
    )]
    OtherState,
    /// The source's change log does not continue at the saved position.
    #[error("cannot resume the copy: {0}; copy to a new store")]
    CannotResume(Gap),
    /// The destination failed to store an event.
    #[error("cannot store an event in the destination store: {0}")]
    NotStored(String),
    /// The destination failed to remove events.
    #[error("cannot remove events from the destination store: {0}")]
    NotRemoved(esker_events_api::Error),
    /// An event store failed.
    #[error(transparent)]
    Events(#[from] esker_events_api::Error),
    /// A coordination store failed.
    #[error(transparent)]
    Coordination(#[from] esker_coord_runtime::Error),
    /// The relay's key or state could not be loaded.
    #[error(transparent)]
    Relay(#[from] crate::error::Error),
    /// A part of the relay's state could not be copied.
    #[error(transparent)]
    Part(#[from] ServiceError),
}

/// The kinds of coordination objects that applications may keep in the relay's store.
const APP_OBJECT_KINDS: [ObjectKind; 3] = [ObjectKind::Queue, ObjectKind::Stream, ObjectKind::Schedule];

/// A kind of object, such as a queue, and the names of the applications' objects of that kind that a copy has
/// left out.
pub type LeftBehind = (&'static str, Vec<String>);

/// The kind of store that is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopySource {
    /// A relay's store. It records the position of the copy in its own change log.
    Relay,
    /// A store that has only the coordination side. The number is a hash of its location, which identifies it.
    JobDatabase(u64),
    /// A backup, identified by this hash. It is only read, so the destination records the position.
    Backup(u64),
}

/// Returns `true` if two handles lead to the same database. It writes a random mark to the target, and looks
/// for the mark in the source.
pub async fn is_same_store(source: &Store, target: &Store) -> esker_coord_runtime::Result<bool> {
    let name = format!("{}mark", Transfer::SECRETS);
    let mark = new_secret().to_vec();
    replace_secret(target, &name, mark.clone()).await?;
    Ok(stored_secret(source, &name).await? == Some(mark))
}

/// Where a copy saves its position in the source's change log.
enum Checkpoint {
    /// In the source's log, under this name, which has the destination's epoch.
    InSource(String),
    /// In this blob of the destination, because the source is a backup.
    InTarget(String),
}

impl Checkpoint {
    /// Returns the checkpoint of a copy, and the position that an earlier copy has saved, if there was one. `end` is the
    /// end of the source's log.
    async fn open(
        source: &Node,
        target: &Node,
        kind: CopySource,
        end: LogPosition,
        target_epoch: u64,
    ) -> Result<(Self, Option<LogPosition>)> {
        let name = format!("copy to {target_epoch:016x}");
        let in_source = source.store.log().position_of(name.clone()).await?;
        let CopySource::Backup(hash) = kind else {
            return Ok((Self::InSource(name), in_source));
        };

        // A backup has a position too, if it was made of a relay that was copied to this destination. The offset in the
        // destination overrides it.
        let blob = format!("{}offset.{hash:016x}", Transfer::BLOBS);
        let in_target = target.blob::<i64>(&blob).await?.map(|offset| {
            let base = in_source.unwrap_or(start_of_log(end));
            base.at(offset.min(end.offset()))
        });
        Ok((Self::InTarget(blob), in_target.or(in_source)))
    }

    /// Records the position at which the next copy continues. `is_end` is true if the whole log is copied.
    async fn save(&self, transfer: &Transfer, position: LogPosition, is_end: bool) -> Result {
        match self {
            Self::InSource(name) => transfer.source.store.log().save(name.clone(), position).await?,
            Self::InTarget(blob) => {
                // Each temporary copy of a backup skips a range of unused offsets (DB-23), so the next one's log ends at
                // a different offset. `i64::MAX` stands for the end, and `open` lowers it to the actual end.
                let offset = if is_end { i64::MAX } else { position.offset() };
                transfer.target.save_blob(blob, &offset).await?;
            }
        }
        Ok(())
    }
}

/// Returns the position before the first change of the log that ends at `end`.
fn start_of_log(end: LogPosition) -> LogPosition {
    LogPosition::start(end.epoch(), end.offset())
}

/// A copy in progress. It continues where an earlier one between the same stores has stopped.
pub struct StoreCopy {
    transfer: Transfer,
    /// One for each part that has state to copy.
    copiers: Vec<Box<dyn Copier>>,
    /// True if the queues, streams, schedules, secrets and locks of applications are copied too.
    takes_apps: bool,
    checkpoint: Checkpoint,
    /// Reads the source's change log from the saved position on.
    tail: LogTail,
    /// Signals that the source may have new records of the settings.
    settings_wakes: WakeReceiver,
    /// The number of events that were stored.
    pub copied: u64,
    /// The number of events that were removed.
    pub deleted: u64,
    /// The number of events that the destination has refused.
    pub refused: u64,
}

impl StoreCopy {
    /// Prepares a copy, which continues at the saved position if there is one. If the destination is unsuitable, this
    /// fails before it has changed the destination.
    pub(crate) async fn begin(
        source: Arc<Node>,
        target: Arc<Node>,
        kind: CopySource,
        takes_apps: bool,
    ) -> Result<Self> {
        let end = source.store.log().end().await?;
        let target_end = target.store.log().end().await?;
        let (checkpoint, saved_position) =
            Checkpoint::open(&source, &target, kind, end, target_end.epoch()).await?;
        let is_first_copy = saved_position.is_none();

        // These tell the source's events and its objects from those of other sources that were copied into the same
        // destination.
        let log_id = match kind {
            CopySource::Relay | CopySource::JobDatabase(_) => end.epoch(),
            CopySource::Backup(hash) => hash,
        };
        let origin = match kind {
            CopySource::Relay => end.epoch(),
            CopySource::JobDatabase(hash) | CopySource::Backup(hash) => hash,
        };

        let first_offset_blob = format!("{}from.{log_id:016x}", Transfer::BLOBS);
        let limits = PageLimits {
            events: 2_000,
            bytes: 4 << 20,
            ..PageLimits::default()
        };
        let mut copy = Self {
            copiers: source
                .extensions
                .parts
                .iter()
                .filter_map(|part| part.copier())
                .collect(),
            takes_apps,
            checkpoint,
            tail: LogTail::new(Arc::clone(&source.store), saved_position).with_limits(limits),
            settings_wakes: source.stream.listen().await?,
            transfer: Transfer {
                origin,
                first_offset: target.blob(&first_offset_blob).await?.unwrap_or(0),
                source: Arc::clone(&source),
                target: Arc::clone(&target),
                omissions: parking_lot::Mutex::default(),
            },
            copied: 0,
            deleted: 0,
            refused: 0,
        };

        if is_first_copy {
            check_destination_is_unrelated(&copy.transfer).await?;
        }
        copy.check_parts().await?;

        // The checks have passed, so a first copy records where it begins in both logs.
        if is_first_copy {
            target.save_blob(&first_offset_blob, &target_end.offset()).await?;
            copy.transfer.first_offset = target_end.offset();
            copy.checkpoint
                .save(&copy.transfer, start_of_log(end), false)
                .await?;
        }

        if kind == CopySource::Relay {
            // This creates the relay's key if the source has none. Otherwise, each of the two stores would make
            // a key of its own later.
            source.signer().await?;
        }
        Ok(copy)
    }

    /// Fails if any part cannot be copied.
    async fn check_parts(&mut self) -> Result {
        for copier in &mut self.copiers {
            copier.check(&self.transfer).await?;
        }
        Ok(())
    }

    /// The offset of the source's log up to which the events are copied.
    pub fn offset(&self) -> i64 {
        self.tail.position().map_or(0, |position| position.offset())
    }

    /// Copies the next page of events, and returns `true` if it was the last.
    pub async fn copy_events(&mut self) -> Result<bool> {
        for copier in &mut self.copiers {
            copier.before_events(&self.transfer).await?;
        }

        let before = self.tail.position();
        // After a gap in the log, the copy would keep the events that were removed in that gap.
        match self.tail.read().await? {
            Tailed::Changes(changes) => self.apply(changes).await?,
            Tailed::Broken(gap) => return Err(CopyError::CannotResume(gap)),
            _ => return Err(CopyError::CannotResume(Gap::OtherLog)),
        }

        if let Some(next) = self.tail.position().filter(|next| before != Some(*next)) {
            let is_end = self.tail.is_at_end();
            self.checkpoint.save(&self.transfer, next, is_end).await?;
        }
        Ok(self.tail.is_at_end())
    }

    /// Copies the rest of the state. Call it when the events have caught up.
    pub async fn copy_state(&mut self) -> Result {
        self.check_parts().await?;
        for copier in &mut self.copiers {
            copier.after_events(&self.transfer).await?;
        }

        if let count @ 1.. = self.transfer.source.damaged_events().await?.len() {
            self.transfer.omit(format!(
                "damaged events were left out ({count} or more); run `esker check`"
            ));
        }

        if self.takes_apps {
            copy_apps(&self.transfer).await?;
        }
        Ok(())
    }

    /// Returns when the source may have new events or settings.
    pub async fn changed(&mut self) {
        tokio::select! {
            () = self.tail.wait() => {}
            Some(_) = self.settings_wakes.recv() => {}
        }
    }

    /// Says what could not be copied, and why.
    pub fn omissions(&self) -> Vec<String> {
        self.transfer.omissions.lock().iter().cloned().collect()
    }

    /// Returns the applications' objects that are left out. There are none if the copy takes them.
    pub async fn left_behind(&self) -> Result<Vec<LeftBehind>> {
        let mut left = Vec::new();
        for kind in APP_OBJECT_KINDS.into_iter().filter(|_| !self.takes_apps) {
            let mut names = self.transfer.objects(kind).await?;
            names.retain(|name| is_of_app(&self.transfer, kind, name));
            left.extend((!names.is_empty()).then_some((kind.name(), names)));
        }
        Ok(left)
    }

    /// Applies changes to the destination in their order. Consecutive inserts share a call, and so do
    /// consecutive removals.
    async fn apply(&mut self, changes: Vec<Change>) -> Result {
        let mut events = Vec::new();
        let mut removed = Vec::new();
        for change in changes {
            match change {
                Change::Accepted(accepted) => {
                    self.remove(take(&mut removed)).await?;
                    events.push(accepted.event);
                }
                Change::Removed(removal) => {
                    self.insert(take(&mut events)).await?;
                    removed.push(removal.id);
                }
            }
        }

        self.remove(removed).await?;
        self.insert(events).await
    }

    /// Inserts events into the destination, and counts them as copied or refused.
    async fn insert(&mut self, events: Vec<Arc<Event>>) -> Result {
        if events.is_empty() {
            return Ok(());
        }

        for outcome in self.transfer.target.store.insert_batch(events).await {
            match outcome {
                Outcome::Stored => self.copied += 1,
                // An earlier copy has brought the event, or it has just expired.
                Outcome::Duplicate | Outcome::Ephemeral | Outcome::Rejected(Rejection::Expired) => {}
                Outcome::Replaced | Outcome::Rejected(_) => self.refused += 1,
                Outcome::Failed(reason) => return Err(CopyError::NotStored(reason)),
            }
        }
        Ok(())
    }

    async fn remove(&mut self, ids: Vec<EventId>) -> Result {
        if !ids.is_empty() {
            let deleted = self
                .transfer
                .target
                .store
                .delete([Filter::default().ids(ids)].into())
                .await;
            self.deleted += deleted.map_err(CopyError::NotRemoved)?;
        }
        Ok(())
    }
}

/// A first copy reads only the events that the source still has, and no earlier removals. If the destination is an
/// older copy of the same relay, it would therefore keep the events that the source has deleted since.
async fn check_destination_is_unrelated(transfer: &Transfer) -> Result {
    if transfer.target.store.stats().await?.events > 0 && transfer.has_same_key().await? == Some(true) {
        return Err(CopyError::OtherState);
    }
    Ok(())
}

/// Copies the objects, secrets and locks of applications.
async fn copy_apps(transfer: &Transfer) -> Result {
    for kind in APP_OBJECT_KINDS {
        transfer
            .copy_objects(kind, |name| is_of_app(transfer, kind, name))
            .await?;
    }
    transfer
        .copy_secrets(|name| !transfer.source.owns(Item::Secret(name)))
        .await?;

    // Of the applications' locks, only the fencing tokens are copied, so that they keep increasing in the
    // destination. The name is empty because this table belongs to the whole store, and not to one object.
    transfer
        .copy_rows(Table::Fences, "", |name| !transfer.source.owns(Item::Lock(name)))
        .await?;
    Ok(())
}

/// Returns `true` if an object belongs to an application, and not to the relay.
fn is_of_app(transfer: &Transfer, kind: ObjectKind, name: &str) -> bool {
    match kind {
        ObjectKind::Queue => !transfer.source.owns(Item::Queue(name)),
        ObjectKind::Stream => !transfer.source.owns(Item::Stream(name)),
        ObjectKind::Schedule => true,
    }
}
