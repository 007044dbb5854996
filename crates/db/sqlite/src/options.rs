//! The options of a handle: its limits, with their defaults.

use std::{num::NonZero, thread, time::Duration};

use crate::Error;

/// The size of a database page, in bytes.
pub(crate) const PAGE_SIZE: u32 = 4096;

/// Whether a write is answered right after its commit, or only after that commit is flushed (CX-08).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Synchronous {
    /// A write is answered after its commit was flushed to the disk. Neither a crash nor a power cut loses it. Readers
    /// and [after-commit hooks](crate::Savepoint::after_commit) may see it before the flush.
    #[default]
    Full,
    /// A write is answered when the operating system has its commit. A crash of the process loses nothing. A power cut
    /// or a crash of the system can lose the commits since the last checkpoint, which is up to [`Options::wal_limit`]
    /// bytes. It never damages the file.
    Normal,
}

/// The options of a handle. The defaults suit a server. No time may be longer than 2,147,483,647 ms (24 days).
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
pub struct Options {
    /// The durability of an answered write. Default [`Synchronous::Full`].
    pub synchronous: Synchronous,
    /// The time that a write waits for another process's lock before it fails with [`Error::Busy`]. Make it longer than
    /// the [`idle_transaction`](Self::idle_transaction) of every process, so that a forgotten transaction makes no
    /// write fail (CT-05). Default 40 s.
    pub busy_timeout: Duration,
    /// The number of reader threads. Default: one per core, but at least 2.
    pub readers: usize,
    /// The most writes that the queue holds. Further callers wait until there is capacity. Default 1,024.
    pub write_queue: usize,
    /// The most reads that the queue holds. Further callers wait until there is capacity. Default 1,024.
    pub read_queue: usize,
    /// The most writes in one group commit. Default 256.
    pub max_batch: usize,
    /// The page cache of the writer, in KiB, less than 2^31. SQLite walks through all of it after each commit, so a
    /// large one slows down writes. Default 16,000.
    pub writer_cache: u32,
    /// The page cache of each reader, in KiB, less than 2^31. Default 64,000.
    pub reader_cache: u32,
    /// The number of prepared statements that each connection keeps. Default 256.
    pub statement_cache: usize,
    /// The size of the write-ahead log, in bytes, at which the writer checkpoints and restarts it. While a long read
    /// prevents that, the log grows. Default 40 MiB.
    pub wal_limit: u64,
    /// The time without commits after which the log is copied to the database file (DB-02). Default 1 s.
    pub idle_checkpoint: Duration,
    /// Opens a file whose write-ahead log is missing (DB-62). The writes that only the log had are lost then. Default
    /// `false`.
    pub accept_missing_log: bool,
    /// Adds Esker's tables to another program's database, such as that of your application (CJ-05). Later opens do not need
    /// this. Default `false`.
    pub adopt: bool,
    /// The longest pause between two calls of a held transaction. After it the transaction is rolled back (CT-05).
    /// Default 30 s.
    pub idle_transaction: Duration,
    /// Lets the watcher use inotify, which only Linux has. Turn it off for a file system without notifications, such as
    /// one that another virtual machine writes to. Default `true`.
    pub inotify: bool,
    /// The time between the watcher's checks without inotify: when [`inotify`](Self::inotify) is off, on systems other
    /// than Linux, and when the user has no inotify instance left. Default 2 ms.
    pub watch_interval: Duration,
    /// The time between the watcher's checks when inotify reports nothing. If a notification is ever missed, a wake is
    /// late by at most this. Default 1 s.
    pub safety_poll: Duration,
    /// The most pages of 4 KiB that the file may have. Writes that need more fail with [`Error::DiskFull`]. Default: no
    /// limit.
    pub max_pages: Option<u32>,
    /// The free space of the disk, in bytes, below which the file stops growing (DB-05). Default 64 MiB, or an eighth of a
    /// smaller disk.
    pub disk_reserve: Option<u64>,
    /// Opens an existing file for reading only (DB-07). Writes fail with [`Error::ReadOnly`]. Default `false`.
    pub read_only: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            synchronous: Synchronous::Full,
            busy_timeout: Duration::from_secs(40),
            readers: thread::available_parallelism().map_or(2, NonZero::get).max(2),
            write_queue: 1024,
            read_queue: 1024,
            max_batch: 256,
            writer_cache: 16_000,
            reader_cache: 64_000,
            statement_cache: 256,
            wal_limit: 40 << 20,
            idle_checkpoint: Duration::from_secs(1),
            accept_missing_log: false,
            adopt: false,
            idle_transaction: Duration::from_secs(30),
            inotify: true,
            watch_interval: Duration::from_millis(2),
            safety_poll: Duration::from_secs(1),
            max_pages: None,
            disk_reserve: None,
            read_only: false,
        }
    }
}

impl Options {
    /// The most entries that a queue, a batch or a pool may have.
    const MAX_COUNT: usize = 1 << 20;

    /// The largest log, in bytes. SQLite cannot count the pages of a larger one.
    const MAX_WAL_LIMIT: u64 = 1 << 40;

    pub(crate) fn check(&self) -> Result<(), Error> {
        let counts = [
            ("readers", self.readers),
            ("write_queue", self.write_queue),
            ("read_queue", self.read_queue),
            ("max_batch", self.max_batch),
            ("statement_cache", self.statement_cache),
        ];
        for (option, value) in counts {
            if !(1..=Self::MAX_COUNT).contains(&value) {
                return Err(Error::InvalidOption {
                    option,
                    reason: "must be between 1 and 1048576",
                });
            }
        }

        for (option, kib) in [
            ("writer_cache", self.writer_cache),
            ("reader_cache", self.reader_cache),
        ] {
            if i32::try_from(kib).is_err() {
                return Err(Error::InvalidOption {
                    option,
                    reason: "must be 2147483647 KiB or less",
                });
            }
        }

        let min_wal_limit = 16 * u64::from(PAGE_SIZE);
        if !(min_wal_limit..=Self::MAX_WAL_LIMIT).contains(&self.wal_limit) {
            return Err(Error::InvalidOption {
                option: "wal_limit",
                reason: "must be between 65536 and 1099511627776",
            });
        }
        if self.max_pages == Some(0) {
            return Err(Error::InvalidOption {
                option: "max_pages",
                reason: "must be more than zero",
            });
        }

        // Zero is allowed here: a write need not wait at all.
        check_duration("busy_timeout", self.busy_timeout.max(Duration::from_millis(1)))?;
        check_duration("idle_checkpoint", self.idle_checkpoint)?;
        check_duration("idle_transaction", self.idle_transaction)?;
        check_duration("watch_interval", self.watch_interval)?;
        check_duration("safety_poll", self.safety_poll)
    }
}

/// Refuses a duration of zero, and one that is longer than SQLite can count.
pub fn check_duration(option: &'static str, span: Duration) -> Result<(), Error> {
    if span.is_zero() || i32::try_from(span.as_millis()).is_err() {
        return Err(Error::InvalidOption {
            option,
            reason: "must be more than zero and at most 2147483647 ms",
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(options: &Options) -> &'static str {
        match options.check() {
            Err(Error::InvalidOption { option, .. }) => option,
            other => panic!("{other:?}"),
        }
    }

    type Set<T> = fn(&mut Options) -> &mut T;

    /// Asserts that this value is refused and that the error names the option.
    fn refuses<T>(field: Set<T>, value: T, name: &str) {
        let mut options = Options::default();
        *field(&mut options) = value;
        assert_eq!(refused(&options), name);
    }

    #[test]
    fn cx_05_options_that_cannot_work_are_refused_by_name() {
        assert!(Options::default().check().is_ok());
        let counts: [(&str, Set<usize>); 5] = [
            ("readers", |options| &mut options.readers),
            ("write_queue", |options| &mut options.write_queue),
            ("read_queue", |options| &mut options.read_queue),
            ("max_batch", |options| &mut options.max_batch),
            ("statement_cache", |options| &mut options.statement_cache),
        ];
        for (name, field) in counts {
            for value in [0, (1 << 20) + 1, usize::MAX] {
                refuses(field, value, name);
            }
        }
        for value in [0, 1, (1 << 40) + 1, u64::MAX] {
            refuses(|options| &mut options.wal_limit, value, "wal_limit");
        }
        for value in [1 << 31, u32::MAX] {
            refuses(|options| &mut options.writer_cache, value, "writer_cache");
            refuses(|options| &mut options.reader_cache, value, "reader_cache");
        }
        refuses(|options| &mut options.max_pages, Some(0), "max_pages");
    }

    #[test]
    fn ct_05_by_default_a_write_waits_longer_than_an_idle_transaction_lasts() {
        let options = Options::default();
        assert!(options.busy_timeout > options.idle_transaction + Duration::from_secs(5));
    }

    #[test]
    fn cx_05_durations_that_cannot_work_are_refused_by_name() {
        let longest = Duration::from_millis((1 << 31) - 1);
        let spans: [(&str, Set<Duration>); 5] = [
            ("busy_timeout", |options| &mut options.busy_timeout),
            ("idle_checkpoint", |options| &mut options.idle_checkpoint),
            ("idle_transaction", |options| &mut options.idle_transaction),
            ("watch_interval", |options| &mut options.watch_interval),
            ("safety_poll", |options| &mut options.safety_poll),
        ];
        for (name, field) in spans {
            for value in [longest + Duration::from_millis(1), Duration::MAX] {
                refuses(field, value, name);
            }
            let mut options = Options::default();
            *field(&mut options) = longest;
            assert!(options.check().is_ok(), "{name}");
            if name == "busy_timeout" {
                *field(&mut options) = Duration::ZERO;
                assert!(options.check().is_ok());
            } else {
                refuses(field, Duration::ZERO, name);
            }
        }
    }
}
