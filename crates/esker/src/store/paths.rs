//! Finds a store's file and folders from the configuration, without opening the store.

use std::path::{Path, PathBuf};

use esker_coord::Location;
use esker_events::internal;

use crate::{config::Config, exit::Usage, location, package};

/// True for a backup: a SQLite file that no program has used as a live store (DB-30).
pub(crate) fn is_backup(location: &Location) -> bool {
    matches!(location, Location::Sqlite { path, .. } if esker_db_sqlite::is_backup(path))
}

/// The location of the configured store.
pub(crate) fn configured(config: &Config) -> Result<Location, Usage> {
    let mut location = location::parse(&config.store)?;
    if let Location::Sqlite { path, .. } = &mut location {
        *path = config.locate(&config.origins.store, path.clone());
    }
    Ok(location)
}

/// The file of the configured store, if it is on SQLite.
pub(crate) fn file(config: &Config) -> Option<PathBuf> {
    match configured(config) {
        Ok(Location::Sqlite { path, .. }) => Some(path),
        _ => None,
    }
}

/// The usual folder for the backups of a SQLite file.
pub(crate) fn backup_folder(file: &Path) -> PathBuf {
    esker_db_sqlite::with_suffix(file, "-backups")
}

/// The store that the user probably means: a different, existing file that a relative `store` names when it is resolved
/// from the configuration's folder instead of the working folder (RELAY-81).
pub(crate) fn probably_meant_file(config: &Config) -> Option<PathBuf> {
    let file = file(config)?;
    let other = config.relay_folder_for(&config.origins.store)?.join(&file);
    (other.exists() && !is_same(&file, &other)).then_some(other)
}

pub(crate) fn warn_of_wrong_folder(config: &Config) {
    if let Some(other) = probably_meant_file(config) {
        tracing::warn!(
            "`store` is relative to the working folder, so {} is not used; to use it from any folder, set \
             `store` to its absolute path",
            other.display()
        );
    }
}

/// True if both paths lead to one existing file or folder.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

/// The folder of the search index, if search is on. A store in memory has none, and keeps the index in memory too.
pub(crate) fn search_folder(config: &Config, location: &Location) -> Option<PathBuf> {
    let usual = match location {
        Location::Memory => return None,
        Location::Postgres(url) => esker_events::search_folder(internal::postgres_name(url)?),
        Location::Sqlite { path, .. } => esker_events::search_folder(path),
    };
    let chosen = config.search.folder.as_ref().map(PathBuf::from);
    Some(match (chosen, location) {
        (None, Location::Sqlite { .. }) => usual,
        (chosen, _) => config.locate(&config.origins.search_folder, chosen.unwrap_or(usual)),
    })
}

/// Fails if only the note of a store is left. A new store would lack the operators' limits (RELAY-229).
pub(crate) fn ensure_not_lost(path: &Path) -> anyhow::Result<()> {
    // Another process that creates the store writes the note last, so it is looked for first.
    let note = esker_db_sqlite::note_path(path);
    anyhow::ensure!(
        !note.exists() || path.exists(),
        "the store {} is gone; bring it back with `esker restore BACKUP`, or delete {} to start empty",
        path.display(),
        note.display()
    );
    Ok(())
}

/// Says where the store may be, at the end of the error for a SQLite file that does not exist.
pub(crate) fn missing_hint(config: &Config) -> &'static str {
    if config.origins.store.is_chosen() {
        ""
    } else if config.file().is_none() && package::is_installed() {
        "; specify one with --store, or use sudo for the service's store"
    } else {
        "; specify one with --store, or change to its folder"
    }
}
