//! The free space for the relay's files, for the health report and for `doctor` (RELAY-77, 107).

use std::{io, path::PathBuf};

use esker_coord::Location;
use esker_relay::internal::{Finding, Level};

use crate::{config::Config, store, table::bytes};

const CHECK_NAME: &str = "free space";

/// The path at which a relay's files grow.
pub(crate) struct FreeSpace {
    /// What is stored there, for the finding.
    what: &'static str,
    /// `None` if the relay keeps no files on this machine.
    path: Option<PathBuf>,
}

impl FreeSpace {
    /// Chooses the path to watch: the SQLite file, or for other stores the folder of the search index.
    pub(crate) fn of(config: &Config, location: &Location) -> Self {
        let (what, path) = match location {
            Location::Sqlite { path, .. } => ("the store", Some(path.clone())),
            _ => (
                "the search index",
                store::search_folder(config, location).filter(|_| config.search.enabled),
            ),
        };
        Self {
            what,
            path: path.and_then(|path| std::path::absolute(path).ok()),
        }
    }

    /// Measures the free space on the path's disk.
    pub(crate) fn check(&self) -> Finding {
        let Some(path) = &self.path else {
            return Level::Skipped.of(CHECK_NAME, "the relay keeps no files on this machine");
        };
        // The nearest folder that exists is on the disk where the rest will be.
        let disk = path
            .ancestors()
            .map(esker_db_sqlite::disk)
            .find(|disk| !matches!(disk, Err(error) if error.kind() == io::ErrorKind::NotFound));
        match disk {
            Some(Ok(disk)) => judge(self.what, disk.free).gauge(
                "esker_free_bytes",
                "Free space for the relay's files.",
                disk.free,
            ),
            _ => Level::Skipped
                .of(CHECK_NAME, format!("cannot access {}", path.display()))
                .remedy("run `esker doctor` while the relay runs, with sudo or as the relay's user"),
        }
    }
}

/// Less than 1 GiB is a warning, and less than 128 MiB a problem.
fn judge(what: &str, free: u64) -> Finding {
    let found = format!("{} are free for {what}", bytes(free));
    let level = match free >> 20 {
        ..128 => Level::Problem,
        128..1024 => Level::Warning,
        _ => return Level::Ok.of(CHECK_NAME, found),
    };
    level
        .of(CHECK_NAME, format!("only {found}"))
        .remedy("enlarge the disk, or set `events.kept_bytes` and run `esker prune`, `esker purge` and `esker compact`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_77_free_space_warns_below_a_gibibyte_and_is_a_problem_below_128_mib() {
        let levels = [0, (128 << 20) - 1, 128 << 20, (1 << 30) - 1, 1 << 30]
            .map(|free| judge("the store", free).status);
        assert_eq!(
            levels,
            [
                Level::Problem,
                Level::Problem,
                Level::Warning,
                Level::Warning,
                Level::Ok
            ]
        );
    }
}
