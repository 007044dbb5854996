//! What the relay needs from its machine: open files, free space, and the store's file (RELAY-77).

use std::{fs, io, path::Path};

use esker_coord::Location;

use super::{Check, Finding, Process, Status};
use crate::{
    config::Config,
    package, store,
    system::{IS_LINUX, RESERVED_FILES},
    table::{bytes, number},
};

const FILES: Check = Check("open files");
const SPACE: Check = Check("free space");
const STORE: Check = Check("store");

const AS_ROOT: &str = "run `esker doctor` while the relay runs, with sudo or as the relay's user";

pub(super) fn open_files(config: &Config, relay: Option<&Process>) -> Finding {
    if !IS_LINUX {
        return FILES.needs_linux();
    }
    let Some((relay, limit)) = relay.zip(relay.and_then(Process::file_limit)) else {
        return FILES
            .skipped("the relay's process is not visible")
            .remedy(AS_ROOT);
    };
    let wanted = u64::from(config.limits.connections);
    let own = relay.files() + RESERVED_FILES;
    let room = limit.saturating_sub(own);
    let found = format!("the relay's limit of {} allows", number(limit));
    if room >= wanted {
        return FILES.ok(format!("{found} all {} connections", number(wanted)));
    }
    let enough = (wanted + own).next_power_of_two();
    FILES
        .warning(format!("{found} about {} of {} connections", number(room), number(wanted)))
        .remedy(format!(
            "set `LimitNOFILE={enough}` with `sudo systemctl edit esker`, or `ulimit -n {enough}` in its shell, or lower `limits.connections`"
        ))
}

pub(super) fn free_space(config: &Config, location: &Location) -> Finding {
    let (what, path) = match location {
        Location::Sqlite { path, .. } => ("the store", Some(path.clone())),
        _ => (
            "the search index",
            store::search_folder(config, location).filter(|_| config.search.enabled),
        ),
    };
    let Some(path) = path.and_then(|path| std::path::absolute(path).ok()) else {
        return SPACE.skipped("the relay keeps no files on this machine");
    };
    // The nearest folder that exists is on the disk where the rest will be.
    let disk = path
        .ancestors()
        .map(esker_db_sqlite::internal::disk)
        .find(|disk| !matches!(disk, Err(error) if error.kind() == io::ErrorKind::NotFound));
    match disk {
        Some(Ok(disk)) => space(what, disk.free),
        _ => SPACE
            .skipped(format!("cannot access {}", path.display()))
            .remedy(AS_ROOT),
    }
}

fn space(what: &str, free: u64) -> Finding {
    let found = format!("{} are free for {what}", bytes(free));
    let status = match free >> 20 {
        ..128 => Status::Problem,
        128..1024 => Status::Warning,
        _ => return SPACE.ok(found),
    };
    SPACE
        .ends(status, format!("only {found}"))
        .remedy("enlarge the disk, or set `events.kept_bytes` and run `esker prune`, `esker purge` and `esker compact`")
}

/// Looks at the file without opening it.
pub(super) fn store_file(config: &Config, path: &Path, relay: Option<&Process>) -> Finding {
    let (name, start) = (path.display(), package::start(config.file()));
    let elsewhere = || {
        STORE
            .problem(format!("the running relay does not use {name}"))
            .remedy(format!(
                "set `store` to the absolute path of its file, or restart it with `{start}`"
            ))
    };
    let file = match fs::metadata(path) {
        Ok(file) => file,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return STORE
                .skipped(format!("cannot access {name}: {error}"))
                .remedy(AS_ROOT);
        }
        Err(_) if relay.is_some() => return elsewhere(),
        Err(_) => {
            return STORE
                .warning(format!("there is no store at {name}"))
                .remedy(format!("`{start}` creates it"));
        }
    };
    let size = file.len();
    let most = config.sqlite.max_bytes.unwrap_or(0);
    match relay {
        Some(relay) if !relay.has_open(&file) => elsewhere(),
        _ if most > 0 && size >= most / 10 * 9 => STORE
            .warning(format!("{name} has {} of at most {}", bytes(size), bytes(most)))
            .remedy("raise `sqlite.max_bytes`, or set `events.kept_bytes` well below it"),
        Some(_) => STORE.ok(format!("the relay uses {name}, which has {}", bytes(size))),
        None if !IS_LINUX => STORE.skipped(format!("{name} exists, but only Linux shows who uses it")),
        None => STORE
            .skipped(format!("{name} exists, but the relay's process is not visible"))
            .remedy(AS_ROOT),
    }
}

#[cfg(test)]
mod tests {
    use super::{Status, space};

    #[test]
    fn relay_77_little_free_space_is_a_warning_and_then_a_problem() {
        let status = |mib: u64| space("the store", mib << 20).status;
        assert_eq!(
            [0, 127, 128, 1023, 1024].map(status),
            [
                Status::Problem,
                Status::Problem,
                Status::Warning,
                Status::Warning,
                Status::Ok
            ]
        );
    }
}
