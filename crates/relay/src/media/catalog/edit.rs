//! Changes the records of uploaded files in one write turn (RELAY-143).
//!
//! A [`CatalogEdit`] writes a file's record at once. It keeps the records that are derived from the files in memory, and
//! writes them when it commits.

use std::collections::BTreeMap;

use esker_events::{Turn, TurnError};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    FILES, File, OWNERS, OwnedFile, Reservation, UNREFERENCED, USAGE, Unreferenced, Usage, loss_name, owned,
    parse, tombstone_name, unreferenced, usage,
};
use crate::node::Node;

/// The number of latest uploads that the console lists.
const LATEST: usize = 30;

const FILES_PER_TURN: usize = 100;

/// A transaction over the records. Dropping it rolls it back.
pub(in crate::media) struct CatalogEdit<'n> {
    turn: Turn<'n>,
    pub(in crate::media) usage: Usage,
    pub(in crate::media) unreferenced: Unreferenced,
    /// The owners' lists that it has read. The commit writes them back.
    owners: BTreeMap<String, Vec<OwnedFile>>,
    /// True once a file's record has changed, so that the commit must also write the usage and the owners' lists.
    changes_files: bool,
    /// False if the files that it removes were lost by accident, so that a recovery may bring them back.
    pub(in crate::media) leaves_tombstones: bool,
}

impl<'n> CatalogEdit<'n> {
    /// Takes the write turn. The usage and the unreferenced bytes are read after that, so no other writer changes them.
    pub(in crate::media) async fn begin(node: &'n Node) -> Result<Self, TurnError> {
        Ok(Self {
            turn: node.begin_short().await?,
            usage: usage(node).await?,
            unreferenced: unreferenced(node).await?,
            owners: BTreeMap::new(),
            changes_files: false,
            leaves_tombstones: true,
        })
    }

    /// True if a running upload has reserved this name for its bytes.
    pub(in crate::media) fn is_reserved(&self, name: &str) -> bool {
        self.unreferenced.get(name).is_some_and(Option::is_some)
    }

    /// Lets the leader remove the bytes with this name, and cancels any reservation of it.
    pub(in crate::media) fn schedule_removal(&mut self, name: String) {
        self.unreferenced.insert(name, None);
    }

    async fn get<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, TurnError> {
        Ok(self
            .turn
            .state(name)
            .await?
            .map(|blob| parse(name, &blob))
            .transpose()?)
    }

    pub(in crate::media) async fn file(&mut self, hash: &str) -> Result<Option<File>, TurnError> {
        self.get(&format!("{FILES}{hash}")).await
    }

    /// Returns an owner's list of files, which is read only once per transaction.
    pub(in crate::media) async fn owned(&mut self, owner: &str) -> Result<&mut Vec<OwnedFile>, TurnError> {
        let mut stored = None;
        if !self.owners.contains_key(owner) {
            stored = self.get(&format!("{OWNERS}{owner}")).await?;
        }
        Ok(self
            .owners
            .entry(owner.to_owned())
            .or_insert_with(|| stored.unwrap_or_default()))
    }

    /// Stores a file's record, and updates the records that are derived from it. A file without owners is removed.
    pub(in crate::media) async fn set(&mut self, hash: &str, file: &File) -> Result<(), TurnError> {
        // Subtract the old version from the usage. Its bytes stay unreferenced unless the new version has them too.
        let before = self.file(hash).await?;
        if let Some(before) = &before {
            self.schedule_removal(before.name.clone());
            self.usage.files = self.usage.files.saturating_sub(1);
            self.usage.bytes = self.usage.bytes.saturating_sub(before.size);
        }

        let earlier_owners = before.map_or_default(|before| before.owners);
        self.update_owners(hash, &earlier_owners, file).await?;

        // Add the new version.
        let kept = Some(file).filter(|file| !file.owners.is_empty());
        if kept.is_some() {
            self.unreferenced.remove(&file.name);
            self.usage.files += 1;
            self.usage.bytes += file.size;
        } else {
            self.usage.latest.retain(|latest| latest != hash);
        }
        if earlier_owners.is_empty() {
            self.usage.latest.push(hash.to_owned());
            self.usage
                .latest
                .drain(..self.usage.latest.len().saturating_sub(LATEST));
        }

        self.changes_files = true;
        save(&mut self.turn, &format!("{FILES}{hash}"), kept).await
    }

    /// Updates the lists of the owners who leave a file, and of those who join it.
    async fn update_owners(
        &mut self,
        hash: &str,
        earlier_owners: &BTreeMap<String, i64>,
        file: &File,
    ) -> Result<(), TurnError> {
        for (owner, at) in earlier_owners {
            if !file.owners.contains_key(owner) {
                self.owned(owner).await?.retain(|owned| owned.hash != hash);
                if self.leaves_tombstones {
                    save(&mut self.turn, &tombstone_name(hash, owner), Some(at)).await?;
                } else {
                    save(&mut self.turn, &loss_name(hash, Some(owner)), Some(&true)).await?;
                }
            }
        }
        for (owner, at) in file
            .owners
            .iter()
            .filter(|(owner, _)| !earlier_owners.contains_key(*owner))
        {
            self.owned(owner).await?.push(OwnedFile {
                hash: hash.to_owned(),
                size: file.size,
                uploaded_at: *at,
            });
        }
        Ok(())
    }

    /// Removes the owners that pass a test from a file. Returns the changed file, or `None` if no owner passed.
    pub(in crate::media) async fn disown(
        &mut self,
        hash: &str,
        is_removed: impl Fn(&str) -> bool,
    ) -> Result<Option<File>, TurnError> {
        let Some(mut file) = self
            .file(hash)
            .await?
            .filter(|file| file.owners.keys().any(|owner| is_removed(owner)))
        else {
            return Ok(None);
        };

        file.owners.retain(|owner, _| !is_removed(owner));
        self.set(hash, &file).await?;
        Ok(Some(file))
    }

    pub(in crate::media) async fn commit(mut self) -> Result<(), TurnError> {
        if self.changes_files {
            self.usage.version = fastrand::u64(..);
            save(&mut self.turn, USAGE, Some(&self.usage)).await?;
            for (owner, owned) in &self.owners {
                save(
                    &mut self.turn,
                    &format!("{OWNERS}{owner}"),
                    Some(owned).filter(|owned| !owned.is_empty()),
                )
                .await?;
            }
        }

        save(
            &mut self.turn,
            UNREFERENCED,
            Some(&self.unreferenced).filter(|unreferenced| !unreferenced.is_empty()),
        )
        .await?;
        self.turn.commit().await
    }
}

/// Writes a record, or deletes it if it is `None`.
pub(in crate::media) async fn save<T: Serialize>(
    turn: &mut Turn<'_>,
    name: &str,
    record: Option<&T>,
) -> Result<(), TurnError> {
    let blob = record.map(|record| serde_json::to_vec(record).expect("the records are JSON"));
    turn.save_state(name, blob).await
}

/// Removes an owner from the files that they have uploaded up to the time `until`, and cancels their uploads that had
/// begun by then. A file that has other owners stays.
pub(in crate::media) async fn disown_all(node: &Node, owner: &str, until: i64) -> Result<(), TurnError> {
    // An upload whose reservation is removed can no longer be stored, and its bytes await removal.
    let is_own = |upload: &Reservation| upload.owner == owner && upload.began <= until;
    if unreferenced(node).await?.values().flatten().any(is_own) {
        let mut edit = CatalogEdit::begin(node).await?;
        for upload in edit.unreferenced.values_mut() {
            upload.take_if(|upload| is_own(upload));
        }
        edit.commit().await?;
    }

    let mut files = owned(node, owner).await?;
    files.retain(|file| file.uploaded_at <= until);
    for slice in files.chunks(FILES_PER_TURN) {
        let mut edit = CatalogEdit::begin(node).await?;
        for OwnedFile { hash, .. } in slice {
            edit.disown(hash, |key| key == owner).await?;
        }
        edit.commit().await?;
    }
    Ok(())
}
