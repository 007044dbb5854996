//! Checks what the relay needs from its machine: enough open files, and the store's file (RELAY-77).
//!
//! In both checks, `relay` is `None` if no relay runs, or if this user cannot see its process.

use std::{fs, io, path::Path};

use super::{Check, Finding, Process};
use crate::{
    config::Config,
    package,
    system::{IS_LINUX, RESERVED_FILES},
    table::{bytes, number},
};

const FILES: Check = Check("open files");
const STORE: Check = Check("store");

/// The remedy for a check that was skipped because the relay's process or file is not accessible.
const AS_ROOT: &str = "run `esker doctor` while the relay runs, with sudo or as the relay's user";

/// Checks that the relay's limit of open files allows `limits.connections`.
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
    // Each connection needs one descriptor. The rest are the files that are open now, and a reserve for later ones.
    let other_files = relay.files() + RESERVED_FILES;
    let possible_connections = limit.saturating_sub(other_files);
    let found = format!("the relay's limit of {} allows", number(limit));
    if possible_connections >= wanted {
        return FILES.ok(format!("{found} all {} connections", number(wanted)));
    }

    let enough = (wanted + other_files).next_power_of_two();
    FILES
        .warning(format!("{found} about {} of {} connections", number(possible_connections), number(wanted)))
        .remedy(format!(
            "set `LimitNOFILE={enough}` with `sudo systemctl edit esker`, or `ulimit -n {enough}` in its shell, or lower `limits.connections`"
        ))
}

/// Checks that the running relay uses the configured SQLite file, and that the file is not nearly full. It does not
/// open the file.
pub(super) fn store_file(config: &Config, path: &Path, relay: Option<&Process>) -> Finding {
    let name = path.display();
    let start = package::start(config.file());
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
        Err(_) if let Err(lost) = crate::store::ensure_not_lost(path) => {
            return STORE
                .problem("the relay would not start")
                .remedy(lost.to_string());
        }
        Err(_) => {
            return STORE
                .warning(format!("there is no store at {name}"))
                .remedy(format!("`{start}` creates it"));
        }
    };

    let size = file.len();
    let max_bytes = config.sqlite.max_bytes.unwrap_or(0);
    match relay {
        Some(relay) if !relay.has_open(&file) => elsewhere(),
        // Warn from 90% of the limit.
        _ if max_bytes > 0 && size >= max_bytes / 10 * 9 => STORE
            .warning(format!(
                "{name} has {} of at most {}",
                bytes(size),
                bytes(max_bytes)
            ))
            .remedy("raise `sqlite.max_bytes`, or set `events.kept_bytes` well below it"),
        Some(_) => STORE.ok(format!("the relay uses {name}, which has {}", bytes(size))),
        None if !IS_LINUX => STORE.skipped(format!("{name} exists, but only Linux shows who uses it")),
        None => STORE
            .skipped(format!("{name} exists, but the relay's process is not visible"))
            .remedy(AS_ROOT),
    }
}
