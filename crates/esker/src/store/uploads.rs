//! The uploaded files of a store that a command has copied or restored (RELAY-147).

use std::path::{Path, PathBuf};

use crate::backup::uploads::{FileCounts, Transfer, fill_media_folder};

use super::{OpenStore, give_media, user_of};

/// Copies the uploaded files that a store's `folder` lacks from the folder `source`.
///
/// If root runs the command, the owner of the SQLite file `database` also gets the uploaded files,
/// so that the relay can read them.
///
/// Returns the counts of the files, and a message for each problem that remains.
pub(crate) async fn fill_media(
    store: &OpenStore,
    source: PathBuf,
    folder: &Path,
    database: &Path,
    transfer: Transfer,
) -> anyhow::Result<(FileCounts, Vec<String>)> {
    let counts = fill_media_folder(&**store.events(), &[source], folder, user_of(database), transfer).await;
    // Change the owner before checking the copy's result: the relay needs its folder even if the
    // disk has filled up halfway.
    let unreadable = give_media(folder, database);
    let counts = counts?;
    let problems = unreadable.into_iter().chain(counts.problem()).collect();
    Ok((counts, problems))
}
