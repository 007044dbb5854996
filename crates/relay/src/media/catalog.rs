//! The metadata of uploaded files (RELAY-143). This file reads it, and a [`CatalogEdit`] changes it.
//! The records are JSON blobs:
//!
//! | name | content |
//! |---|---|
//! | `media.file.HASH` | a [`File`] |
//! | `media.owner.KEY` | the [`OwnedFile`] files of an author, oldest first |
//! | `media.deleted.DIGEST` | a [tombstone](tombstone_name): the time of an upload that was deleted |
//! | `media.lost.DIGEST` | a [loss](loss_name): `true` for an upload that `check --set-aside` gave up |
//! | `media.usage` | the [`Usage`] |
//! | `media.loose` | the [`Unreferenced`] bytes |
//!
//! A file's *bytes* are kept apart from these records, in the [`Storage`](super::Storage), under a random name.
//!
//! # Invariants
//!
//! - Bytes are recorded as unreferenced before they are written. They stay so until a file refers to them, or they are
//!   removed. So a crash leaves no bytes behind, and nobody has to list the storage.
//! - The owners' lists and the usage are derived from the files' records, and change in the same commit.

mod edit;

use std::collections::BTreeMap;

use esker_events_api::{Error, EventStore};
use esker_nostr::hex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};

pub(super) use self::edit::{CatalogEdit, disown_all, save};
use crate::{node::Node, settings::Target};

// The names of the records in the table above, or the prefixes of those names. `ALL` is the prefix of every record.
pub(super) const ALL: &str = "media.";
pub(super) const FILES: &str = "media.file.";
pub(super) const OWNERS: &str = "media.owner.";
pub(super) const TOMBSTONES: &str = "media.deleted.";
const LOSSES: &str = "media.lost.";
pub(super) const USAGE: &str = "media.usage";
pub(super) const UNREFERENCED: &str = "media.loose";

/// The record of a stored file. The file's SHA-256 is part of the record's name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct File {
    /// The name of its bytes. It is random, so removing one copy never touches a later upload of the same file.
    pub(super) name: String,
    pub(super) size: u64,
    #[serde(rename = "type")]
    pub(super) media_type: String,
    /// True if a browser may show it.
    pub(super) is_inline: bool,
    /// True if it has no known type, and its bytes look random.
    pub(super) is_encrypted: bool,
    /// True if deleting the file leaves a tombstone. It is false for an upload to an older release, which wrote none.
    #[serde(default)]
    pub(super) is_tracked: bool,
    /// The keys of those who have uploaded it, each with the time.
    pub(super) owners: BTreeMap<String, i64>,
}

/// An entry of an owner's list, which is stored as an array.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, u64, i64)", into = "(String, u64, i64)")]
pub(super) struct OwnedFile {
    pub(super) hash: String,
    pub(super) size: u64,
    pub(super) uploaded_at: i64,
}

impl From<(String, u64, i64)> for OwnedFile {
    fn from((hash, size, uploaded_at): (String, u64, i64)) -> Self {
        Self {
            hash,
            size,
            uploaded_at,
        }
    }
}

impl From<OwnedFile> for (String, u64, i64) {
    fn from(file: OwnedFile) -> Self {
        (file.hash, file.size, file.uploaded_at)
    }
}

/// The number and the total size of all files.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// The hashes of the latest uploads, oldest first.
    pub(super) latest: Vec<String>,
    /// A random number that changes with any file or owner.
    pub(super) version: u64,
}

/// The names of bytes that no file refers to. Those with a reservation belong to a running upload, and the others await removal.
pub(super) type Unreferenced = BTreeMap<String, Option<Reservation>>;

/// The space that a running upload takes from the quotas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Reservation {
    pub(super) owner: String,
    pub(super) size: u64,
    pub(super) began: i64,
    /// A random number that keeps changing while the upload runs, so that the leader notices when the uploading node
    /// has crashed. It is `None` for a node of release 0.1.1, and in a copy of the store.
    #[serde(default)]
    pub(super) heartbeat: Option<u32>,
}

/// Returns the name of a *tombstone*, which records that an owner's upload was deleted, so that no backup brings it
/// back. The name reveals neither the hash nor the owner, because it outlives a request to vanish.
pub(super) fn tombstone_name(hash: &str, owner: &str) -> String {
    format!("{TOMBSTONES}{}", digest(hash, owner))
}

/// The name of the record that an owner's file was lost by accident, and may come back. The owner is `None` if the
/// file's record was unreadable.
pub(super) fn loss_name(hash: &str, owner: Option<&str>) -> String {
    format!("{LOSSES}{}", digest(hash, owner.unwrap_or_default()))
}

fn digest(hash: &str, owner: &str) -> String {
    hex::encode(&Sha256::new().chain_update(hash).chain_update(owner).finalize()[..16])
}

/// Reads a record. A damaged record is an error, because `None` would mean that it does not exist.
async fn read<T: DeserializeOwned>(store: &dyn EventStore, name: String) -> Result<Option<T>, Error> {
    let blob = store.log().state_of(name.clone()).await?;
    blob.map(|blob| parse(&name, &blob)).transpose()
}

fn parse<T: DeserializeOwned>(name: &str, blob: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(blob)
        .map_err(|_| Error::Engine(format!("the record `{name}` is damaged; run `esker check`").into()))
}

pub(super) async fn file(node: &Node, hash: &str) -> Result<Option<File>, Error> {
    read(&*node.store, format!("{FILES}{hash}")).await
}

/// Returns `false` if a file was deleted or uploaded anew since its record `read` was read.
pub(super) async fn is_current(node: &Node, hash: &str, read: &File) -> Result<bool, Error> {
    Ok(file(node, hash).await?.is_some_and(|now| now.name == read.name))
}

/// Counts the files that a ban would hide: those that only this author owns, or the one whose hash is this id.
pub(super) async fn count_hidden_by_ban(node: &Node, target: Target) -> Result<u64, Error> {
    Ok(match target {
        Target::Author(key) => {
            let mut count = 0;
            for OwnedFile { hash, .. } in owned(node, &key.to_string()).await? {
                count += u64::from(
                    file(node, &hash)
                        .await?
                        .is_some_and(|file| file.owners.len() == 1),
                );
            }
            count
        }
        Target::Event(id) => file(node, &id.to_string()).await?.is_some().into(),
    })
}

pub(super) async fn usage(node: &Node) -> Result<Usage, Error> {
    Ok(read(&*node.store, USAGE.to_owned()).await?.unwrap_or_default())
}

pub(super) async fn unreferenced(node: &Node) -> Result<Unreferenced, Error> {
    Ok(read(&*node.store, UNREFERENCED.to_owned())
        .await?
        .unwrap_or_default())
}

pub(super) async fn owned(node: &Node, owner: &str) -> Result<Vec<OwnedFile>, Error> {
    Ok(read(&*node.store, format!("{OWNERS}{owner}"))
        .await?
        .unwrap_or_default())
}

/// Reads the records whose names have a prefix, page by page.
pub(super) struct Records<'s> {
    store: &'s dyn EventStore,
    prefix: &'static str,
    /// The name of the last record that was returned.
    after: String,
}

impl<'s> Records<'s> {
    pub(super) fn new(store: &'s dyn EventStore, prefix: &'static str) -> Self {
        Self {
            store,
            prefix,
            after: String::new(),
        }
    }

    /// Starts after the record whose name is the prefix and this text.
    pub(super) fn after(self, name: &str) -> Self {
        Self {
            after: format!("{}{name}", self.prefix),
            ..self
        }
    }

    /// Returns the full names and the contents of the next page of records.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<(String, Vec<u8>)>>, Error> {
        let page = self
            .store
            .log()
            .states_after(self.prefix.to_owned(), self.after.clone())
            .await?;
        let Some((last, _)) = page.last() else {
            return Ok(None);
        };
        self.after.clone_from(last);
        Ok(Some(page))
    }
}
