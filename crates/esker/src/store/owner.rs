//! Gives the files that root creates in another user's store to that user, whose relay needs them (RELAY-82).
//!
//! A command that runs with `sudo` creates files that belong to root. It cannot become the store's user instead:
//! systemd keeps the service's folder inside one that only root may enter. So each store is [noted](note) before it is
//! opened, and [`restore_owners`] changes the owners afterwards.
//!
//! To *give* a file is to change its owner. Only files that belong to root are ever changed.

use std::{
    fs, io,
    iter::once,
    path::{Path, PathBuf},
};

use esker_coord::Location;
use esker_db_sqlite::with_suffix;
use parking_lot::Mutex;

use crate::{package, system};

/// The files of the stores that this process has opened as root.
static OPENED: Mutex<Vec<StoreFiles>> = Mutex::new(Vec::new());

/// The paths of one store.
#[derive(PartialEq)]
struct StoreFiles {
    /// The SQLite file, or `None` for a store in PostgreSQL.
    database: Option<PathBuf>,
    /// The folder of the search index.
    index: Option<PathBuf>,
    /// True if that folder did not exist before the command.
    is_index_new: bool,
}

/// The bits of a mode that let a group or everybody read.
const READ_BY_OTHERS: u32 = 0o044;

/// A user other than root, and a group.
#[derive(Clone, Copy)]
struct Owner {
    user: u32,
    group: u32,
}

/// Notes a store and the folder of its search index, before they are opened.
pub(crate) fn note(location: &Location, index: Option<PathBuf>) {
    let files = StoreFiles {
        database: match location {
            Location::Sqlite { path, .. } => Some(path.clone()),
            _ => None,
        },
        is_index_new: index.as_ref().is_some_and(|index| !index.exists()),
        index,
    };
    let mut opened = OPENED.lock();
    if system::is_root() && !opened.contains(&files) {
        opened.push(files);
    }
}

/// Gives root's files in the noted stores to their owners.
pub(crate) fn restore_owners() {
    OPENED.lock().iter().for_each(StoreFiles::restore);
}

impl StoreFiles {
    /// Gives root's files of this store to the user who needs them.
    fn restore(&self) {
        // Outside the service's folder, SQLite itself gives its two side files to the owner of the database.
        if let Some(database) = &self.database
            && let Some(service) = service_owner(database)
        {
            // The database, its write-ahead log, the log's index, and the file with which Esker detects a restore.
            for suffix in ["", "-wal", "-shm", "-seen"] {
                give(&with_suffix(database, suffix), service);
            }
            give_backups(&super::backup_folder(database), service);
        }

        // The search index's folder goes to the service's user if it is in the service's folder. Otherwise it goes to
        // the owner of the database, but only if this command has created it. The index's files then go to the owner of
        // that folder.
        let Some(index) = &self.index else { return };
        let database = self.database.as_deref().filter(|_| self.is_index_new);
        if let Some(owner) = service_owner(index).or_else(|| owner_of(database?)) {
            give(index, owner);
        }
        if let Some(owner) = owner_of(index) {
            let files = fs::read_dir(index).into_iter().flatten().flatten();
            files
                .filter(|file| is_of_index(&file.file_name().to_string_lossy()))
                .for_each(|file| give(&file.path(), owner));
        }
    }
}

/// Lets the service add and remove backups in a folder that root has copied back. For that, it must own only the
/// folders: this one, and each backup's `…-media` folder of uploaded files.
fn give_backups(folder: &Path, service: Owner) {
    give(folder, service);
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().ends_with("-media"))
        .for_each(|entry| give(&entry.path(), service));
}

/// The user whose relay has this store, or will have it, unless that is root.
pub(crate) fn user_of(database: &Path) -> Option<u32> {
    Some(owner_of(database).or_else(|| service_owner(database))?.user)
}

/// Gives a folder of uploaded files that root has filled to the owner of the store. Returns a message if that user
/// still cannot read some of the files.
pub(crate) fn give_media(folder: &Path, database: &Path) -> Option<String> {
    let owner = owner_of(database).filter(|_| system::is_root())?;
    for path in media_paths(folder) {
        let _reported_below = system::chown(
            folder_of(&path),
            path.file_name().unwrap_or_default(),
            (owner.user, owner.group),
        );
    }
    unreadable_media(folder, database)
}

/// Describes the problem if a folder has uploaded files that the owner of their store cannot read.
pub(crate) fn unreadable_media(folder: &Path, database: &Path) -> Option<String> {
    let Owner { user, group } = owner_of(database)?;
    let mut all = media_paths(folder).filter_map(|path| Some(system::file_status(&path.metadata().ok()?)));
    all.any(|found| found.user != user && found.mode & READ_BY_OTHERS == 0)
        .then(|| {
            format!(
                "the store's user cannot read all uploaded files; run `sudo chown -R {user}:{group} {}/`",
                package::quoted(&folder.to_string_lossy())
            )
        })
}

/// A folder, and the uploaded files in it, whose names have 32 characters.
fn media_paths(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let uploads = files.filter(|file| file.file_name().len() == 32);
    once(folder.to_owned()).chain(uploads.map(|file| file.path()))
}

/// The service's user, if the path is in the service's folder.
fn service_owner(path: &Path) -> Option<Owner> {
    let folder = Path::new(package::FOLDER);
    owner_of(folder).filter(|_| super::is_same(folder_of(path), folder))
}

/// The folder that contains a path. For a bare name, that is `.`.
pub(crate) fn folder_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// True for a file of the search index. `search.folder` may name a folder that has other files too.
fn is_of_index(name: &str) -> bool {
    // The index is Tantivy's, which names the files of a segment by an id of 32 characters.
    let is_segment = name.split_once('.').is_some_and(|(id, _)| id.len() == 32);
    is_segment || name.starts_with(".tantivy-") || matches!(name, "meta.json" | ".managed.json")
}

/// Changes the owner of one of root's files, and warns if that fails.
fn give(path: &Path, owner: Owner) {
    match system::chown(
        folder_of(path),
        path.file_name().unwrap_or_default(),
        (owner.user, owner.group),
    ) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => eprintln!(
            "warning: the relay may be unable to use {} ({error}); give it to user {} with `chown`",
            path.display(),
            owner.user
        ),
        _ => {}
    }
}

/// The owner of a file, unless it is root or the file does not exist.
fn owner_of(path: &Path) -> Option<Owner> {
    let found = system::file_status(&path.metadata().ok()?);
    (found.user != 0).then_some(Owner {
        user: found.user,
        group: found.group,
    })
}
