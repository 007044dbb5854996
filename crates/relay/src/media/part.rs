//! Includes the records of uploaded files (`catalog.rs`) in copies, restores and merges, and forgets the files of
//! vanished authors (RELAY-146, 147). The files' bytes are not copied here.
//!
//! The record [`USAGE`] has a random version, so it changes whenever any file or owner does.

use std::collections::HashSet;

use esker_db_api::BoxFuture;
use esker_events_api::Error;
use esker_nostr::{EventId, PublicKey};

use super::{
    catalog::{self, ALL, File, Records, UNREFERENCED, USAGE},
    download::is_hidden,
    recovery,
};
use crate::{
    node::{Copier, FileFacts, Item, Node, Part, PartFuture, Restore, Transfer, Vanished},
    services::ServiceError,
    settings::Target,
};

/// The name of the target's blob that holds the source's `USAGE` as of the last copy. A store whose `USAGE` differs
/// from it has changed since that copy. The blob is absent before the first copy, and empty during a copy.
const COPIED: &str = "copy.media";

/// The seconds by which a client's clock may be behind. A request to vanish also covers uploads up to this long after
/// its own time.
pub(super) const CLOCK_SKEW: i64 = 300;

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
        Box::pin(catalog::count_hidden_by_ban(node, target))
    }

    fn describe_file<'n>(
        &'n self,
        node: &'n Node,
        hash: EventId,
    ) -> BoxFuture<'n, Result<Option<FileFacts>, Error>> {
        Box::pin(async move {
            let name = hash.to_string();
            Ok(catalog::file(node, &name).await?.map(|file| FileFacts {
                hash,
                is_hidden: is_hidden(&node.settings(), &name, &file),
                owners: file
                    .owners
                    .keys()
                    .filter_map(|owner| PublicKey::from_hex(owner))
                    .collect(),
                uploaded_at: file.owners.values().min().copied().unwrap_or_default(),
                size: file.size,
                media_type: file.media_type,
            }))
        })
    }

    /// Removes each vanished author as an owner of the files that they uploaded up to the time of their request. A file
    /// that has other owners stays.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> PartFuture<'n> {
        Box::pin(async move {
            for (key, until) in vanished {
                catalog::disown_all(node, &key.to_string(), until.saturating_add(CLOCK_SKEW)).await?;
            }
            Ok(())
        })
    }

    /// Repeats in a restored backup the uploads and deletions of the store that it replaces.
    fn carry_over<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(async move {
            // A damaged record must not abort the restore, which also has to carry over deletion requests. So the
            // failure only counts as one unreadable item in the report of the restore.
            if let Err(error) = recovery::carry_over(restore).await {
                tracing::warn!(%error, "cannot carry over all uploads and deletions of files");
                restore.count_damaged(recovery::UNREADABLE, 1);
            }
            Ok(())
        })
    }

    /// Adds the uploads and deletions of a backup to a live store. If the backup is from another relay, its files are
    /// only counted.
    fn merge<'n>(&'n self, restore: &'n Restore, is_same_relay: bool) -> PartFuture<'n> {
        Box::pin(recovery::merge(restore, is_same_relay))
    }
}

impl Copier for Files {
    /// Copies the records once the events are copied. A copy can be repeated to catch up with the source.
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            let Transfer { source, target, .. } = transfer;
            // A source without a usage record has no files to copy.
            let usage = blob(source, USAGE).await?;
            let copied = blob(target, COPIED).await?;
            if usage.is_none() {
                return Ok(());
            }

            // If the target has changed its files since the last copy, they must not be overwritten. An interrupted
            // copy is not such a change. The omission is reported only if the source has changed too.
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

            // Empty `COPIED` first, so that the next copy can recognise an interrupted one.
            let log = target.store.log();
            log.save_state(COPIED.to_owned(), Some(Vec::new())).await?;
            make_equal(source, target).await?;
            // The source may have changed during the copy. Saving the earlier usage lets the next copy notice that.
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
            let old = turn.state(&name).await?;
            if old.as_ref() != Some(&record) {
                // If the new record names other bytes, as after a new upload of the file, the old bytes are dropped.
                let bytes = old.as_deref().and_then(bytes_of);
                dropped.extend(bytes.filter(|old| bytes_of(&record).is_some_and(|new| new != *old)));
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

/// Rebuilds the target's `UNREFERENCED` record from three lists: the bytes that already await removal in the target,
/// the source's unreferenced bytes, and the `dropped` bytes, which are to be removed.
async fn take_unreferenced(source: &Node, target: &Node, dropped: Vec<String>) -> Result<(), ServiceError> {
    let mut unreferenced = catalog::unreferenced(target).await.unwrap_or_default();
    unreferenced.retain(|_, upload| upload.is_none());
    unreferenced.extend(catalog::unreferenced(source).await?);
    // A running upload keeps changing its heartbeat, and counts as abandoned when that stops. The source's heartbeats
    // do not reach the target, so clear them: an upload without one does not time out that way.
    for reservation in unreferenced.values_mut().flatten() {
        reservation.heartbeat = None;
    }
    unreferenced.extend(dropped.into_iter().map(|name| (name, None)));
    Ok(target.save_blob(UNREFERENCED, &unreferenced).await?)
}
