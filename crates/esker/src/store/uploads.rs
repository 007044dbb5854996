//! The uploaded files of a store that a command has copied or restored (RELAY-147).

use std::path::{Path, PathBuf};

use crate::backup::uploads::{FileCounts, Transfer, mirror};

use super::{OpenStore, give_media, user_of};

/// Copies the uploaded files that a store's `folder` lacks from the folder `source`.
///
/// `database` is the store's SQLite file. If root runs the command, the system user who owns that file also becomes
/// the owner of the uploaded files, so that the relay can read them. `transfer` is the purpose of the copy, such as a
/// restore, which decides how existing files are compared.
///
/// Returns the counts of the files, and a message for each problem that remains.
pub(crate) async fn fill_media(
    store: &OpenStore,
    source: PathBuf,
    folder: &Path,
    database: &Path,
    transfer: Transfer,
) -> anyhow::Result<(FileCounts, Vec<String>)> {
    let counts = mirror(&**store.events(), &[source], folder, user_of(database), transfer).await;
    // Change the owner before checking the copy's result: the relay needs its folder even if the disk has filled up
    // halfway. `give_media` returns a message if the owner still cannot read some files.
    let unreadable = give_media(folder, database);
    let counts = counts?;
    let problems = unreadable.into_iter().chain(counts.problem()).collect();
    Ok((counts, problems))
}
