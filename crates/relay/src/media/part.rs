//! The files' records as a part of the relay's state: how they are copied, restored, and forgotten when their owner asks to
//! vanish (RELAY-146, 147).
//!
//! Each feature implements `Part` for its stored data, so that operations on the whole relay include that data. The
//! *records* describe the uploaded files (see `catalog.rs`). The files' *bytes* are in a folder or a bucket, and this
//! file does not copy them. *Unreferenced* bytes belong to a running upload, which has a reservation, or await removal.

use std::collections::HashSet;

use esker_db_api::BoxFuture;
use esker_events_api::Error;

use super::{
    catalog::{self, ALL, File, Records, UNREFERENCED, USAGE},
    recovery,
};
use crate::{
    node::{Copier, Item, Node, Part, Restore, Transfer, Vanished, Work},
    services::ServiceError,
    settings::Target,
};

/// The blob in which a copy's destination keeps the source's usage record from the last copy. That record changes with any
/// file, so it shows whether either store has changed since. The blob is empty during a copy.
const COPIED: &str = "copy.media";

/// The seconds by which a client's clock may be behind, so that its request to vanish seems older than its last upload.
pub(super) const CLOCK_SKEW: i64 = 300;

/// The `Part` and the `Copier` for uploaded files.
pub(crate) struct Files;

async fn blob(node: &Node, name: &str) -> Result<Option<Vec<u8>>, Error> {
    node.store.log().state_of(name.to_owned()).await
}

impl Part for Files {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if name.starts_with(ALL))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn count_files<'n>(&'n self, node: &'n Node, target: Target) -> BoxFuture<'n, Result<u64, Error>> {
        Box::pin(catalog::count(node, target))
    }

    /// Takes from each vanished author the files that they uploaded up to the time of their request (NIP-62).
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> Work<'n> {
        Box::pin(async move {
            for (key, until) in vanished {
                catalog::disown_all(node, &key.to_string(), until.saturating_add(CLOCK_SKEW)).await?;
            }
            Ok(())
        })
    }

    /// Repeats in a restored backup the uploads and deletions of the store that it replaces.
    fn carry_over<'n>(&'n self, restore: &'n Restore) -> Work<'n> {
        Box::pin(async move {
            // A damaged record must not keep deletion requests from being carried over.
            if let Err(error) = recovery::carry_over(restore).await {
                tracing::warn!(%error, "cannot carry over all uploads and deletions of files");
                restore.lose_to_damage(recovery::UNREADABLE, 1);
            }
            Ok(())
        })
    }

    /// Adds the uploads and deletions of a backup to a live store.
    fn merge<'n>(&'n self, restore: &'n Restore, is_same_relay: bool) -> Work<'n> {
        Box::pin(recovery::merge(restore, is_same_relay))
    }
}

impl Copier for Files {
    /// Copies the records once the events are copied. A copy can be repeated to catch up with the source.
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> Work<'t> {
        Box::pin(async move {
            let Transfer { source, target, .. } = transfer;
            let usage = blob(source, USAGE).await?;
            let copied = blob(target, COPIED).await?;
            if usage.is_none() {
                return Ok(());
            }

            // The copy must not overwrite the destination's own changes. An interrupted copy is not such a change.
            let was_interrupted = copied.as_ref().is_some_and(Vec::is_empty);
            if !was_interrupted && blob(target, USAGE).await? != copied {
                if usage != copied {
                    transfer.omit("the uploaded files were not copied because the destination has changed its own; copy to a new store");
                }
                return Ok(());
            }
            // No file has changed since the last copy, but the unreferenced bytes may have.
            if usage == copied {
                return take_unreferenced(source, target, Vec::new()).await;
            }

            let log = target.store.log();
            log.save_state(COPIED.to_owned(), Some(Vec::new())).await?;
            make_equal(source, target).await?;
            // The source may have changed during the copy. Saving the earlier usage lets the next run notice that.
            log.save_state(USAGE.to_owned(), usage.clone()).await?;
            Ok(log.save_state(COPIED.to_owned(), usage).await?)
        })
    }
}

/// Replaces the target's records with the source's.
async fn make_equal(source: &Node, target: &Node) -> Result<(), ServiceError> {
    // The names of the records that the target keeps. `UNREFERENCED` is merged at the end instead of copied.
    let mut names = HashSet::from([UNREFERENCED.to_owned()]);
    // The names of the bytes that the target's files no longer refer to.
    let mut dropped = Vec::new();
    // The name of a file's bytes, or `None` if the record is not a file's.
    let bytes_of = |record: &[u8]| serde_json::from_slice(record).ok().map(|file: File| file.name);

    // Copy the records that differ.
    let mut records = Records::new(&*source.store, ALL);
    while let Some(page) = records.next().await? {
        let mut turn = target.begin_short().await?;
        for (name, record) in page.into_iter().filter(|(name, _)| name != UNREFERENCED) {
            let own = turn.state(&name).await?;
            if own.as_ref() != Some(&record) {
                let bytes = own.as_deref().and_then(bytes_of);
                dropped.extend(bytes.filter(|own| bytes_of(&record).is_some_and(|new| new != *own)));
                turn.save_state(&name, Some(record)).await?;
            }
            names.insert(name);
        }
        turn.commit().await?;
    }

    // Delete the records that the source lacks.
    let mut records = Records::new(&*target.store, ALL);
    while let Some(page) = records.next().await? {
        for (name, record) in page.into_iter().filter(|(name, _)| !names.contains(name)) {
            dropped.extend(bytes_of(&record));
            target.store.log().save_state(name, None).await?;
        }
    }
    take_unreferenced(source, target, dropped).await
}

/// Gives the target the source's unreferenced bytes, and those of the files that it has `dropped`. The bytes that already
/// await removal in the target stay on the list.
async fn take_unreferenced(source: &Node, target: &Node, dropped: Vec<String>) -> Result<(), ServiceError> {
    let mut unreferenced = catalog::unreferenced(target).await.unwrap_or_default();
    unreferenced.retain(|_, upload| upload.is_none());
    unreferenced.extend(catalog::unreferenced(source).await?);
    // The source's uploads may still be running, and their heartbeats do not reach the copy.
    for reservation in unreferenced.values_mut().flatten() {
        reservation.heartbeat = None;
    }
    unreferenced.extend(dropped.into_iter().map(|name| (name, None)));
    Ok(target.save_blob(UNREFERENCED, &unreferenced).await?)
}
