//! Reconciles the uploaded files of two copies of a store, without undoing a deletion (RELAY-161).
//!
//! A store may lack an upload because its owner has deleted it, or because the store never had it. A
//! [tombstone](catalog::tombstone_name) tells these cases apart.
//!
//! A restore and a merge both first repeat the previous store's deletions in the destination, and then add its files.

use std::collections::HashSet;

use esker_nostr::{EventId, PublicKey};

use super::{
    catalog::{self, CatalogEdit, FILES, File, Records, TOMBSTONES, Usage},
    part::CLOCK_SKEW,
};
use crate::{
    node::{Node, Restore},
    services::{ServiceError, retention::Timeline},
    settings::Target,
};

type Result<T = ()> = std::result::Result<T, ServiceError>;

// The labels under which the report of a restore counts files.
const INFERRED: &str = "files of an older release that seem to have been deleted";
const CHANGES: &str = "uploads and deletions of files";
pub(super) const UNREADABLE: &str = "unreadable records of files";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Restore,
    Merge,
}

/// Gives a restored store the uploads and deletions of the previous one.
pub(super) async fn carry_over(restore: &Restore) -> Result {
    // The previous store's bytes that no restored file uses are marked for removal afterwards.
    repeat_all_deletions(restore, Operation::Restore).await?;
    let mut unused = add_files(restore, Operation::Restore).await?;
    unused.extend(catalog::unreferenced(&restore.previous).await?.into_keys());
    remove_unused(&restore.node, unused).await
}

/// Adds the files that the destination has never had, and repeats the deletions that it has missed. The files of
/// another relay are only counted as lost.
pub(super) async fn merge(restore: &Restore, is_same_relay: bool) -> Result {
    if !is_same_relay {
        let files = catalog::usage(&restore.previous).await?.files;
        restore.count_lost("files of another relay", usize::try_from(files)?);
        return Ok(());
    }
    repeat_all_deletions(restore, Operation::Merge).await?;
    add_files(restore, Operation::Merge).await.map(drop)
}

/// Returns `true` if a store has deleted the upload that an owner made at this time.
async fn has_tombstone(node: &Node, hash: &str, owner: &str, at: i64) -> Result<bool> {
    let deleted: Option<i64> = node.blob(&catalog::tombstone_name(hash, owner)).await?;
    Ok(deleted.is_some_and(|deleted| at <= deleted))
}

/// Guesses whether a store that lacks an upload has deleted it. This applies only to uploads to an older release, which
/// wrote no tombstones (`is_tracked` is false). If the store's relay was running at the time of the upload, the store
/// must have had the file, and so has deleted it, unless the file was given up as lost.
async fn seems_deleted(node: &Node, hash: &str, file: &File, owner: &str, at: i64) -> Result<bool> {
    // A store without any files is no evidence of a deletion.
    if file.is_tracked || catalog::usage(node).await? == Usage::default() {
        return Ok(false);
    }
    // A loss is recorded for each owner, or without an owner if the file's record was unreadable.
    for owner in [Some(owner), None] {
        if node
            .blob::<bool>(&catalog::loss_name(hash, owner))
            .await?
            .is_some()
        {
            return Ok(false);
        }
    }
    let timeline: Option<Timeline> = node.blob(Timeline::BLOB).await?;
    Ok(timeline.is_some_and(|timeline| timeline.has_witnessed(at)))
}

async fn repeat_all_deletions(restore: &Restore, operation: Operation) -> Result {
    let mut records = Records::new(&*restore.node.store, FILES);
    while let Some(page) = records.next().await? {
        for (name, record) in page {
            if let Ok(file) = serde_json::from_slice::<File>(&record) {
                repeat_deletions(restore, &name[FILES.len()..], &file, operation).await?;
            }
        }
    }
    Ok(())
}

/// Removes from a file of the destination each owner whose upload the previous store has deleted. A merge requires a
/// tombstone as proof, while a restore also accepts the guess of `seems_deleted`.
async fn repeat_deletions(restore: &Restore, hash: &str, file: &File, operation: Operation) -> Result {
    let previous = &*restore.previous;
    // An unreadable record does not mean that the file was deleted. `add_files` reports it.
    let Ok(other) = catalog::file(previous, hash).await else {
        return Ok(());
    };
    let other_owners = other.map_or_default(|other| other.owners);

    for (owner, at) in &file.owners {
        if other_owners.get(owner) == Some(at) {
            continue;
        }

        let is_recorded = has_tombstone(previous, hash, owner, *at).await?;
        let is_deleted = if operation == Operation::Merge {
            // If the live store has both the file and the tombstone, the owner has uploaded the file again within the
            // same second. That newer upload must stay.
            is_recorded && !has_tombstone(&restore.node, hash, owner, *at).await?
        } else {
            is_recorded || seems_deleted(previous, hash, file, owner, *at).await?
        };
        if !is_deleted {
            continue;
        }

        let mut edit = CatalogEdit::begin(&restore.node).await?;
        // A running relay may have got the file again meanwhile.
        if edit
            .file(hash)
            .await?
            .is_some_and(|now| now.owners.get(owner) == Some(at))
        {
            edit.disown(hash, |key| key == owner).await?;
            edit.commit().await?;
            if is_recorded {
                restore.count_kept(CHANGES, 1);
            } else {
                restore.count_lost(INFERRED, 1);
            }
        }
    }
    Ok(())
}

/// Adds the previous store's files and tombstones to the destination. For each file whose record was missing or
/// different there, it returns the name of the previous store's bytes, which may have ended up unused.
async fn add_files(restore: &Restore, operation: Operation) -> Result<HashSet<String>> {
    let mut names = HashSet::new();
    let mut records = Records::new(&*restore.previous.store, FILES);
    while let Some(page) = records.next().await? {
        for (name, record) in page {
            let hash = &name[FILES.len()..];
            // `own` is `None` if the record is unreadable, and `Some(None)` if `restore.node` lacks the file.
            let own = catalog::file(&restore.node, hash).await.ok();
            match serde_json::from_slice::<File>(&record).ok().zip(own) {
                Some((file, own)) if own.as_ref() == Some(&file) => {}
                Some((file, _)) => {
                    add_file(restore, hash, &file, operation).await?;
                    names.insert(file.name);
                }
                None => restore.count_damaged(UNREADABLE, 1),
            }
        }
    }

    // Copy each tombstone that the destination lacks, or has with an earlier time.
    let mut records = Records::new(&*restore.previous.store, TOMBSTONES);
    while let Some(page) = records.next().await? {
        let mut turn = restore.node.begin_short().await?;
        for (name, record) in page {
            if restore.node.blob::<i64>(&name).await? < serde_json::from_slice::<i64>(&record).ok() {
                turn.save_state(&name, Some(record)).await?;
            }
        }
        turn.commit().await?;
    }
    Ok(names)
}

/// Adds the owners of `other`, a file's record in the previous store, to the destination's record. It omits those who
/// have deleted their upload or asked to vanish. A merge also omits banned owners and files.
async fn add_file(restore: &Restore, hash: &str, other: &File, operation: Operation) -> Result {
    let node = &*restore.node;
    let mut edit = CatalogEdit::begin(node).await?;
    let own = edit.file(hash).await?;

    // The name of the bytes comes from the store that ran last, because only its bytes are known to exist. In a merge
    // that is the destination, if it has the file, and in a restore the previous store. The owners always begin as
    // those of the destination.
    let mut file = own
        .as_ref()
        .filter(|_| operation == Operation::Merge)
        .unwrap_or(other)
        .clone();
    file.owners = own.as_ref().map_or_default(|own| own.owners.clone());

    // The label for the report if no owner remains.
    let mut reason = "files that are deleted or banned";
    for (owner, at) in &other.owners {
        let stays_out = has_vanished(restore, owner, *at)
            || has_tombstone(node, hash, owner, *at).await?
            || operation == Operation::Merge && is_banned(restore, hash, owner);
        if stays_out {
            continue;
        }
        if operation == Operation::Merge && seems_deleted(node, hash, other, owner, *at).await? {
            reason = INFERRED;
        } else {
            file.owners.entry(owner.clone()).or_insert(*at);
        }
    }

    if file.owners.is_empty() {
        restore.count_lost(reason, 1);
    } else if own.as_ref() != Some(&file) {
        edit.set(hash, &file).await?;
        edit.commit().await?;
        restore.count_kept(CHANGES, 1);
    }
    Ok(())
}

/// Returns `true` if the owner's request to vanish (NIP-62) covers an upload, allowing for a client's slow clock.
fn has_vanished(restore: &Restore, owner: &str, uploaded_at: i64) -> bool {
    let until = PublicKey::from_hex(owner).and_then(|key| restore.vanished.get(&key));
    until.is_some_and(|until| uploaded_at <= until.saturating_add(CLOCK_SKEW))
}

/// Returns `true` if the owner or the file is banned. A file is banned like an event, with its hash as the id.
fn is_banned(restore: &Restore, hash: &str, owner: &str) -> bool {
    let author = PublicKey::from_hex(owner).map(Target::Author);
    let file = EventId::from_hex(hash).map(Target::Event);
    author.into_iter().chain(file).any(|target| restore.bans(target))
}

/// Takes the names of bytes that may be unused. Those that no file's record names are listed as unreferenced, so that
/// the relay removes them.
async fn remove_unused(node: &Node, mut names: HashSet<String>) -> Result {
    let mut records = Records::new(&*node.store, FILES);
    while let Some(page) = records.next().await? {
        for (_, record) in page {
            if let Ok(file) = serde_json::from_slice::<File>(&record) {
                names.remove(&file.name);
            }
        }
    }

    if names.is_empty() {
        return Ok(());
    }
    let mut edit = CatalogEdit::begin(node).await?;
    // `None` means that no running upload has reserved the bytes.
    edit.unreferenced
        .extend(names.into_iter().map(|name| (name, None)));
    Ok(edit.commit().await?)
}
