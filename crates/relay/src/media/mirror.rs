//! Gives another folder the bytes of a store's files, for a backup, a restore or a copy (RELAY-147).

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use esker_events_api::EventStore;
use tokio::task::spawn_blocking;

use super::{
    catalog::{FILES, File, Records},
    storage::is_name,
};
use crate::{services::ServiceError, system};

/// The numbers of files after [`mirror_files`].
#[derive(Debug, Default, Clone, Copy)]
#[non_exhaustive]
pub struct MirroredFiles {
    /// Those that the folder has now.
    pub present: u64,
    /// Those of the present files that it lacked before.
    pub added: u64,
    /// Those that no source has.
    pub missing: u64,
}

/// Gives a folder each file of the store that it lacks. Files never change, so a hard link serves wherever one can be made and
/// `may_link` accepts its source.
pub async fn mirror_files(
    store: &dyn EventStore,
    sources: &[PathBuf],
    folder: &Path,
    may_link: impl Fn(&Path) -> bool + Copy + Send + 'static,
) -> Result<MirroredFiles, ServiceError> {
    let (mut records, mut mirrored) = (Records::new(store, FILES), MirroredFiles::default());
    while let Some(page) = records.next().await? {
        let (sources, folder) = (sources.to_vec(), folder.to_owned());
        let work = move || {
            let before = mirrored.added;
            for (_, record) in page {
                let file = serde_json::from_slice(&record)
                    .ok()
                    .filter(|file: &File| is_name(&file.name));
                match file {
                    Some(file) if is_whole(&file, &folder.join(&file.name)) => mirrored.present += 1,
                    Some(file) if provide(&file, &sources, &folder, may_link)? => {
                        mirrored.present += 1;
                        mirrored.added += 1;
                    }
                    _ => mirrored.missing += 1,
                }
            }
            if mirrored.added > before {
                system::flush_folder(&folder)?;
            }
            io::Result::Ok(mirrored)
        };
        mirrored = spawn_blocking(work).await??;
    }
    Ok(mirrored)
}

fn is_whole(file: &File, path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.len() == file.size)
}

/// Returns `false` if no source has the file in readable form.
fn provide(
    file: &File,
    sources: &[PathBuf],
    folder: &Path,
    may_link: impl Fn(&Path) -> bool,
) -> io::Result<bool> {
    let copies: Vec<_> = sources
        .iter()
        .map(|source| source.join(&file.name))
        .filter(|copy| is_whole(file, copy) && fs::File::open(copy).is_ok())
        .collect();
    let Some(first) = copies.first() else {
        return Ok(false);
    };
    system::create_private_folder(folder)?;
    let path = folder.join(&file.name);
    let unfinished = path.with_extension("unfinished");
    let _missing = fs::remove_file(&unfinished);
    if !copies
        .iter()
        .any(|copy| may_link(copy) && fs::hard_link(copy, &unfinished).is_ok())
    {
        match fs::copy(first, &unfinished) {
            Ok(_) => fs::File::options().write(true).open(&unfinished)?.sync_all()?,
            // Its owner has deleted it just now.
            Err(_) if !first.exists() => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    fs::rename(unfinished, path).map(|()| true)
}
