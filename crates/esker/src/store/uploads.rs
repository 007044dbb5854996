//! The uploaded files of a store that a command has copied or restored (RELAY-147).

use std::path::{Path, PathBuf};

use super::{OpenStore, give_media, user_of};
use crate::media;

/// The reason for which files go to another folder.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Transfer {
    /// Backups and copies are made often, so they compare only sizes.
    Copy,
    /// Compares hashes too.
    Restore,
    /// Also leaves room for the events of the running relay.
    Merge,
}

/// The numbers of a store's files in a folder.
#[derive(Default)]
pub(crate) struct FileCounts {
    pub(crate) present: u64,
    /// Those of the present files that the folder lacked before.
    pub(crate) added: u64,
    pub(crate) missing: u64,
}

impl FileCounts {
    /// Describes the problem if files are missing.
    pub(crate) fn problem(&self) -> Option<String> {
        let missing = self.missing;
        (missing > 0).then(|| {
            format!("{missing} of the uploaded files are missing or damaged; `esker check` names them")
        })
    }
}

/// Adds the missing files to a store's folder, for the owner of `database`. Also returns the problems that remain.
pub(crate) async fn fill_media(
    store: &OpenStore,
    source: PathBuf,
    folder: &Path,
    database: &Path,
    transfer: Transfer,
) -> anyhow::Result<(FileCounts, Vec<String>)> {
    let counts = media::mirror(&**store.events(), &[source], folder, user_of(database), transfer).await;
    // The relay needs its folder even if the disk has filled up halfway.
    let unreadable = give_media(folder, database);
    let counts = counts?;
    let problems = unreadable.into_iter().chain(counts.problem()).collect();
    Ok((counts, problems))
}
