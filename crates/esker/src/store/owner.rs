//! Files that root creates for another user's store go to that user, whose relay needs them (RELAY-82).
//!
//! The command cannot become that user instead: systemd keeps the service's folder inside one that only root
//! may enter.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use esker_coord::Location;
use parking_lot::Mutex;

use crate::{package, system};

/// The files of the stores that this process has opened as root.
static OPENED: Mutex<Vec<Files>> = Mutex::new(Vec::new());

#[derive(PartialEq)]
struct Files {
    database: Option<PathBuf>,
    index: Option<PathBuf>,
    is_index_new: bool,
}

/// A user other than root, and a group.
type Owner = (u32, u32);

/// Notes a store and the folder of its search index, before they are opened.
pub(crate) fn note(location: &Location, index: Option<PathBuf>) {
    let files = Files {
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
    OPENED.lock().iter().for_each(Files::restore);
}

impl Files {
    fn restore(&self) {
        // Elsewhere, SQLite itself gives its two side files to the owner of the database.
        if let Some(database) = &self.database
            && let Some(service) = service_owner(database)
        {
            for suffix in ["", "-wal", "-shm", "-seen"] {
                let mut file = database.clone().into_os_string();
                file.push(suffix);
                give(Path::new(&file), service);
            }
        }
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

/// Gives a folder of uploaded files that root has filled to the owner of its store.
pub(crate) fn give_media(folder: &Path, database: &Path) {
    if let Some(owner) = owner_of(database).filter(|_| system::is_root()) {
        give(folder, owner);
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        files
            .filter(|file| file.file_name().len() == 32)
            .for_each(|file| give(&file.path(), owner));
    }
}

/// The service's user, if the path is in the service's folder.
fn service_owner(path: &Path) -> Option<Owner> {
    let folder = Path::new(package::FOLDER);
    owner_of(folder).filter(|_| super::is_same(folder_of(path), folder))
}

fn folder_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// `search.folder` may name a folder that has other files too.
fn is_of_index(name: &str) -> bool {
    let is_segment = name.split_once('.').is_some_and(|(id, _)| id.len() == 32);
    is_segment || name.starts_with(".tantivy-") || matches!(name, "meta.json" | ".managed.json")
}

fn give(path: &Path, owner: Owner) {
    match system::chown(folder_of(path), path.file_name().unwrap_or_default(), owner) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => eprintln!(
            "warning: the relay may be unable to use {} ({error}); give it to user {} with `chown`",
            path.display(),
            owner.0
        ),
        _ => {}
    }
}

fn owner_of(path: &Path) -> Option<Owner> {
    let found = system::file_status(&path.metadata().ok()?);
    (found.user != 0).then_some((found.user, found.group))
}
