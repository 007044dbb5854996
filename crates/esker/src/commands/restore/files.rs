//! The files of a restore. The backup is prepared in a copy, so the store is either the present or the restored one.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail};
use esker_coord::Location;
use esker_db_sqlite::{
    Error,
    internal::{note_path, store_files},
};
use esker_terminal::whole::{copy_access, flush_name};
use tempfile::TempDir;

use crate::{
    config::Config,
    store::{self, Purpose},
};

const NO_BACKUP: &str = "that is no backup of Esker; for an export, use `esker import`";

/// A verified copy of a backup. Dropping it removes the copy.
pub(super) struct Staged {
    file: PathBuf,
    _folder: TempDir,
}

impl Staged {
    /// Copies a backup to the disk of the store.
    pub(super) async fn copy(config: &Config, backup: Location, store: &Path) -> anyhow::Result<Self> {
        let store = std::path::absolute(store)?;
        let parent = store.parent().unwrap_or(&store);
        let folder = tempfile::Builder::new()
            .prefix(".esker-restore-")
            .tempdir_in(parent);
        let folder = folder.with_context(|| format!("cannot write in {}", parent.display()))?;
        let database = store::open_whole(config, backup).map_err(|error| match error.downcast_ref() {
            Some(Error::NotADatabase(_) | Error::ForeignFile { .. }) => anyhow!(NO_BACKUP),
            _ => error,
        })?;
        let file = folder.path().join("esker.db");
        let copied = database.back_up(&file, |_| true).await;
        database.close().await;
        match copied {
            Err(Error::DamagedCopy(problem)) => bail!("the backup is damaged ({problem}); try an older one"),
            Err(Error::NoTables(_)) => bail!(NO_BACKUP),
            copied => copied.context("cannot copy the backup")?,
        };
        Ok(Self {
            file,
            _folder: folder,
        })
    }

    pub(super) fn location(&self) -> Location {
        Location::Sqlite {
            path: self.file.clone(),
            options: String::new(),
        }
    }

    /// Fails if it has no tables of Esker at all.
    pub(super) fn has_events(&self, config: &Config) -> anyhow::Result<bool> {
        let has = |purpose| {
            let opened = store::inspect_file(config, &self.file, purpose);
            !opened.is_err_and(|error| matches!(error.downcast_ref(), Some(Error::NoTables(_))))
        };
        match (has(Purpose::Events), has(Purpose::Coordination)) {
            (false, false) => bail!("the backup has neither events nor queues, so nothing was changed"),
            (has_events, _) => Ok(has_events),
        }
    }

    /// Lets its counters jump beyond those of a store, whatever the clock says.
    pub(super) fn follow(&self, store: &Path) -> io::Result<()> {
        unless_missing(fs::copy(note_path(store), note_path(&self.file)).map(drop))
    }

    /// Makes it the store, and returns the new name of the present one.
    pub(super) fn swap(self, store: &Path) -> anyhow::Result<Option<PathBuf>> {
        let [staged, staged_log, _] = store_files(&self.file);
        if staged_log.metadata().is_ok_and(|log| log.len() > 0) {
            bail!(
                "the restored store could not be written completely, so nothing was changed; is the disk full?"
            );
        }
        let ([database, log, index], note) = (store_files(store), note_path(&self.file));
        if let Ok(present) = database.metadata() {
            for file in [&staged, &note] {
                unless_missing(
                    File::options()
                        .write(true)
                        .open(file)
                        .and_then(|file| copy_access(&file, &present)),
                )?;
            }
        }
        File::options().write(true).open(&staged)?.sync_all()?;
        let is_free = |name: &PathBuf| {
            store_files(name)
                .iter()
                .all(|file| file.symlink_metadata().is_err())
        };
        let aside = (1..=u32::MAX)
            .map(|number| store.with_added_extension(format!("before-restore-{number}")))
            .find(is_free);
        let aside = aside.filter(|_| database.exists() || log.exists());
        if let Some(aside) = &aside {
            // With a link, there is a store at every moment.
            for (file, name) in [&database, &log].into_iter().zip(store_files(aside)) {
                unless_missing(fs::hard_link(file, &name).or_else(|_| fs::rename(file, &name)))?;
            }
            flush_name(aside)?;
        }
        [log, index]
            .iter()
            .try_for_each(|file| unless_missing(fs::remove_file(file)))?;
        flush_name(store)?;
        fs::rename(staged, &database)?;
        unless_missing(fs::rename(note, note_path(store)))?;
        flush_name(store)?;
        store::note_owner(
            &Location::Sqlite {
                path: database,
                options: String::new(),
            },
            None,
        );
        store::restore_owners();
        Ok(aside)
    }
}

fn unless_missing(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}
