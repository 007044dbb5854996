//! Finds the processes that hold SQLite's locks on a store, and names them for messages. Only Linux lists its locks.
//!
//! SQLite takes POSIX locks on fixed byte ranges of two files: the database, and the *index* of its write-ahead log,
//! which is the `-shm` file. The range shows what the holder does. This module matches the ranges against
//! `/proc/locks`.

use std::{
    fs::{self, File},
    io::Read as _,
    ops::RangeInclusive,
    path::Path,
    process,
};

use super::file_id;
use crate::files::index_path;

/// Whether the system lists its locks. If it does not, no function here finds a process.
pub(crate) const ARE_KNOWN: bool = cfg!(all(target_os = "linux", not(esker_portable)));

/// The bytes of the log's index that readers lock, as SQLite's file format defines them.
const READ_LOCKS: RangeInclusive<u64> = 123..=127;

/// The bytes of the database file that each connection locks.
const CONNECTION_LOCKS: RangeInclusive<u64> = 0x4000_0002..=0x4000_01FF;

/// The byte of the log's index that each connection locks.
const LOG_LOCK: RangeInclusive<u64> = 128..=128;

/// The most processes that a message names.
const MAX_NAMED: usize = 5;

/// Names the processes that read the database now, such as `process 4321 (sqlite3)` (DB-03).
pub(crate) fn readers(database: &Path) -> String {
    let readers = holders(&index_path(database), &READ_LOCKS);
    if readers.is_empty() {
        return "another process".to_owned();
    }
    describe(&readers)
}

/// Names the processes that have the database open and may run another program than this process, for example an older version.
pub(crate) fn other_programs(database: &Path) -> Option<String> {
    let mut others = other_holders(database);
    others.retain(|pid| !runs_this_program(*pid));
    (!others.is_empty()).then(|| describe(&others))
}

/// Returns `true` if the process runs the same executable file as this one. Returns `false` if that is unknown, as it
/// is for another user's process.
fn runs_this_program(pid: u32) -> bool {
    let program = |pid: u32| fs::metadata(format!("/proc/{pid}/exe")).map(|program| file_id(&program));
    matches!((program(pid), program(process::id())), (Ok(other), Ok(own)) if other == own)
}

/// Names the other processes that have the database open.
pub fn others(database: &Path) -> Option<String> {
    let others = other_holders(database);
    (!others.is_empty()).then(|| describe(&others))
}

/// Returns `true` if a process has the database open, or may have.
pub(crate) fn has_any(database: &Path) -> bool {
    !ARE_KNOWN || !holders(database, &CONNECTION_LOCKS).is_empty()
}

/// Names the other processes that have the database open, but not the log beside it. They have opened the file by another name,
/// such as a hard link, or somebody has removed the log.
pub(crate) fn with_another_log(database: &Path) -> Option<String> {
    let mut others = other_holders(database);
    if others.is_empty() {
        return None;
    }

    let of_log = holders(&index_path(database), &LOG_LOCK);
    others.retain(|pid| !of_log.contains(pid));
    (!others.is_empty()).then(|| describe(&others))
}

fn other_holders(database: &Path) -> Vec<u32> {
    let mut others = holders(database, &CONNECTION_LOCKS);
    others.retain(|pid| *pid != process::id());
    others
}

/// The processes that have a shared lock on some of these bytes, each once.
fn holders(file: &Path, bytes: &RangeInclusive<u64>) -> Vec<u32> {
    let Ok(file) = fs::metadata(file) else {
        return Vec::new();
    };

    let locks = system_locks();
    let mut holders: Vec<u32> = locks
        .lines()
        .filter_map(|lock| holder(lock, file_id(&file).1, bytes))
        .collect();
    holders.sort_unstable();
    holders.dedup();
    holders
}

/// The text of `/proc/locks`.
///
/// Linux resumes each read at a line number, so a line is missed if an earlier one disappears between two reads. One
/// read returns up to a page of memory, so the buffer is at least that large.
fn system_locks() -> String {
    let mut locks = Vec::new();
    let mut page = vec![0; 64 << 10];
    if ARE_KNOWN && let Ok(mut file) = File::open("/proc/locks") {
        while let Ok(length @ 1..) = file.read(&mut page) {
            locks.extend_from_slice(&page[..length]);
        }
    }
    String::from_utf8_lossy(&locks).into_owned()
}

/// The process of a line in `/proc/locks`, if it is a shared lock on some of these bytes. Such a line is
/// `1: POSIX  ADVISORY  READ 4321 fe:00:1234 124 124`.
fn holder(lock: &str, inode: u64, bytes: &RangeInclusive<u64>) -> Option<u32> {
    let fields: Vec<&str> = lock.split_whitespace().collect();
    let [_, "POSIX", _, "READ", pid, device_and_inode, first, last] = fields[..] else {
        return None;
    };

    let is_of_file = device_and_inode.rsplit(':').next()?.parse() == Ok(inode);
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    let overlaps = first <= *bytes.end() && *bytes.start() <= last;
    if is_of_file && overlaps {
        pid.parse().ok()
    } else {
        None
    }
}

/// Lists the processes with their names, as in `process 4321 (sqlite3), this process`.
fn describe(pids: &[u32]) -> String {
    let names: Vec<String> = pids
        .iter()
        .take(MAX_NAMED)
        .map(|pid| match fs::read_to_string(format!("/proc/{pid}/comm")) {
            _ if *pid == process::id() => "this process".to_owned(),
            Ok(name) => format!("process {pid} ({})", name.trim()),
            Err(_) => format!("process {pid}"),
        })
        .collect();
    names.join(", ")
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::{READ_LOCKS, holder, runs_this_program};

    #[test]
    fn db_07_a_process_whose_program_is_hidden_counts_as_another_version() {
        assert!(runs_this_program(std::process::id()));
        assert!(!runs_this_program(std::os::unix::process::parent_id()));
        // A hidden process looks like one that does not exist.
        assert!(!runs_this_program(u32::MAX));
    }

    #[test]
    fn db_03_readers_are_found_among_the_locks_of_the_system() {
        let found = |line: &str| holder(line, 1234, &READ_LOCKS);
        assert_eq!(
            found("1: POSIX  ADVISORY  READ 4321 fe:00:1234 124 124"),
            Some(4321)
        );
        assert_eq!(found("22: POSIX  ADVISORY  READ 7 fe:00:1234 120 123"), Some(7));
        for other in [
            "1: POSIX  ADVISORY  READ 4321 fe:00:1235 124 124",
            "1: POSIX  ADVISORY  READ 4321 fe:00:1234 128 128",
            "1: POSIX  ADVISORY  WRITE 4321 fe:00:1234 124 124",
            "1: FLOCK  ADVISORY  WRITE 4321 fe:00:1234 0 EOF",
            "1: -> POSIX  ADVISORY  READ 4321 fe:00:1234 124 124",
            "1: OFDLCK ADVISORY  READ -1 fe:00:1234 124 124",
            "",
        ] {
            assert_eq!(found(other), None, "{other}");
        }
    }
}
