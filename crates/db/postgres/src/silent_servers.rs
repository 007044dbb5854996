//! The servers that have not answered this process. New connections try them last (DB-43).
//!
//! Only silence is remembered. A server that refuses a connection costs no time, so it keeps its place in the URL.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// When each server was last found silent, or last checked. All connection pools of the process share this.
static SILENT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Records the result of an attempt to connect.
pub(crate) fn record(server: &str, was_silent: bool) {
    if was_silent {
        silent().insert(server.to_owned(), Instant::now());
    } else {
        silent().remove(server);
    }
}

pub(crate) fn is_silent(server: &str) -> bool {
    silent().contains_key(server)
}

/// Returns `true` for one caller in each interval, who should check whether a silent server is back.
pub(crate) fn take_check(server: &str, interval: Duration) -> bool {
    let mut silent = silent();
    let due = silent.get_mut(server).filter(|last| last.elapsed() >= interval);
    due.map(|last| *last = Instant::now()).is_some()
}

/// Ignores poisoning, because a panic cannot leave the map half changed.
fn silent() -> MutexGuard<'static, BTreeMap<String, Instant>> {
    SILENT.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn db_43_a_silent_server_is_checked_once_in_each_interval() {
        let server = "checked once";
        let interval = Duration::from_mins(1);
        assert!(!take_check(server, Duration::ZERO), "it is not silent");

        record(server, true);
        assert!(!take_check(server, interval));
        *silent().get_mut(server).unwrap() -= interval;
        assert!(take_check(server, interval));
        assert!(!take_check(server, interval));

        assert!(is_silent(server));
        record(server, false);
        assert!(!is_silent(server));
    }
}
