//! The uploaded files of a store that a command has copied or restored (RELAY-147).

use std::path::{Path, PathBuf};

use esker_backup::uploads::{FileCounts, Transfer, mirror};

use super::{OpenStore, give_media, user_of};

/// Copies the files that a store's `folder` lacks from `source`, and gives them to the owner of `database`.
///
/// Returns the counts, and the problems that remain.
pub(crate) async fn fill_media(
    store: &OpenStore,
    source: PathBuf,
    folder: &Path,
    database: &Path,
    transfer: Transfer,
) -> anyhow::Result<(FileCounts, Vec<String>)> {
    let counts = mirror(&**store.events(), &[source], folder, user_of(database), transfer).await;
    // The relay needs its folder even if the disk has filled up halfway.
    let unreadable = give_media(folder, database);
    let counts = counts?;
    let problems = unreadable.into_iter().chain(counts.problem()).collect();
    Ok((counts, problems))
}
