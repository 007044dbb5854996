//! The rows of a store in a form that every engine reads and writes, for copies between engines (CX-15).
//!
//! `esker copy` moves one object ([`ObjectKind`]) at a time: it reads each of the object's tables page by page, and writes the
//! rows to the other engine. A [`Table`] is a logical one, which each engine maps to its own schema. A copy stores a fingerprint
//! of the object's rows, to notice later whether the object has changed.

use super::counters::LaggingCounter;
use crate::{BoxFuture, Result};

/// The most rows of a page.
pub const PAGE_ROWS: usize = 2000;

/// The bytes after which a page takes no further row.
pub const PAGE_BYTES: usize = 4 << 20;

/// The type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnType {
    /// A whole number. Flags are 0 or 1.
    Integer,
    /// Text without NUL.
    Name,
    /// Any text.
    Text,
    /// Bytes.
    Bytes,
}

/// The value of a column.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Cell {
    /// No value.
    Null,
    /// A number or a flag.
    Integer(i64),
    /// A name or a text.
    Text(String),
    /// Bytes.
    Bytes(Vec<u8>),
}

impl Cell {
    /// Returns the number, if it is one.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// Returns the bytes of a text or of a byte string.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
            Self::Null | Self::Integer(_) => &[],
        }
    }
}

/// The cells of a row, in the order of [`Table::columns`].
pub type Row = Vec<Cell>;

/// A set of rows. Most belong to one queue, stream or schedule, whose name selects them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Table {
    /// One row with a queue's settings.
    Queue,
    /// A queue's live jobs.
    Jobs,
    /// A queue's dead jobs.
    DeadJobs,
    /// The done jobs that a queue keeps.
    DoneJobs,
    /// The steps of a queue's jobs.
    Steps,
    /// The child jobs that a queue's jobs have started.
    Children,
    /// One row with a stream's newest offset.
    Stream,
    /// A stream's events.
    Events,
    /// The saved offsets of a stream's consumers.
    Consumers,
    /// One row with a schedule.
    Schedule,
    /// One row with the store's newest job id. Writing it never lowers it.
    JobIds,
    /// The newest fencing token of each of the store's locks. Writing one never lowers it.
    Fences,
    /// The store's named secrets, such as a relay's own key. Writing one never replaces an existing one.
    Secrets,
    /// The progress that the handlers of a queue's jobs have reported.
    ///
    /// New variants must come last, because stored fingerprints include the numbers of the variants.
    Reports,
    /// The worker crashes that are stored with a queue's live jobs. They have their own table, because a further column
    /// of `Jobs` would change the stored fingerprints.
    Crashes,
    /// A queue's idempotency keys.
    IdempotencyKeys,
    /// One row if a stream was ever deleted.
    StreamDeletion,
}

impl Table {
    /// The names of the columns, whose meaning the engines' schemas define. Rows are ordered by the first two.
    pub fn columns(self) -> impl Iterator<Item = &'static str> + Clone {
        let columns = match self {
            Self::Queue => {
                "keeps_journal paused concurrency rate_jobs rate_seconds fair isolate slot_second slot_part round options"
            }
            Self::Jobs => {
                "id priority run_at attempts max_attempts visibility_timeout_s backoff_base_s dead_letter_retention_s \
                 created_at expires_at boundary last_error payload unique_key key_until_done serial_key serial_limit \
                 in_journal state token claimed_at claim_expires_at worker trace_context turn sleeps_on former_key options"
            }
            Self::DeadJobs => {
                "id priority run_at attempts max_attempts visibility_timeout_s backoff_base_s dead_letter_retention_s \
                 created_at expires_at boundary last_error payload unique_key key_until_done serial_key serial_limit \
                 in_journal died_at delete_at options holds_key"
            }
            Self::DoneJobs => {
                "id priority run_at attempts max_attempts visibility_timeout_s backoff_base_s created_at last_error payload \
                 unique_key serial_key serial_limit options done_at"
            }
            Self::Steps => {
                "job_id name created_at deadline has_children value answered_at begin_order answer_order signal_order timer \
                 is_unreadable"
            }
            Self::Children => "child_id job_id name ended result",
            Self::Stream => "last_offset",
            Self::Events => "event_offset created_at key payload job_id",
            Self::Consumers => "consumer saved_offset version paused",
            Self::Schedule => {
                "next_at spec queue priority expires_s max_attempts visibility_timeout_s backoff_base_s \
                 dead_letter_retention_s payload keys paused options"
            }
            Self::JobIds => "last_id",
            Self::Fences => "name fence",
            Self::Secrets => "name secret",
            Self::Reports => "job_id progress",
            Self::Crashes => "id crash",
            Self::IdempotencyKeys => "idempotency_key job_id ttl_s has_ended due_at",
            Self::StreamDeletion => "is_deleted",
        };
        columns.split_whitespace()
    }

    /// The types of the columns.
    pub fn types(self) -> impl Iterator<Item = ColumnType> + Clone {
        self.columns().map(|column| match column {
            "payload" | "value" | "secret" | "result" => ColumnType::Bytes,
            "last_error" | "worker" | "key" | "consumer" => ColumnType::Text,
            "unique_key" | "serial_key" | "former_key" | "state" | "trace_context" | "sleeps_on" | "name"
            | "ended" | "spec" | "queue" | "keys" | "options" | "timer" | "progress" | "crash"
            | "idempotency_key" => ColumnType::Name,
            _ => ColumnType::Integer,
        })
    }

    /// True if the table has at most one row for an object.
    pub fn has_one_row(self) -> bool {
        matches!(
            self,
            Self::Queue | Self::Stream | Self::StreamDeletion | Self::Schedule | Self::JobIds
        )
    }

    /// Returns the position from which `Tables::read` continues after the row `after`. For `None`, it is below every
    /// row.
    pub fn cursor(self, after: Option<&Row>) -> [Cell; 2] {
        let mut types = self.types();
        [0, 1].map(|index| {
            let lowest = match types.next() {
                Some(ColumnType::Name | ColumnType::Text) => Cell::Text(String::new()),
                _ => Cell::Integer(0),
            };
            let cell = after.and_then(|row| row.get(index));
            // Only `Steps` needs two columns to identify a row. The other tables get the lowest value as their second
            // cell.
            cell.filter(|_| index == 0 || self == Self::Steps)
                .cloned()
                .unwrap_or(lowest)
        })
    }
}

/// The things that are copied as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    /// A queue, with its jobs and their steps.
    Queue,
    /// A stream, with its events and consumers.
    Stream,
    /// A schedule.
    Schedule,
}

impl ObjectKind {
    /// The lower-case word for this kind.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Stream => "stream",
            Self::Schedule => "schedule",
        }
    }

    /// The tables of such an object, in the order in which they are written.
    pub fn tables(self) -> &'static [Table] {
        use Table::{
            Children, Consumers, Crashes, DeadJobs, DoneJobs, Events, IdempotencyKeys, Jobs, Queue, Reports,
            Schedule, Steps, Stream, StreamDeletion,
        };
        match self {
            Self::Queue => &[
                Queue,
                Jobs,
                DeadJobs,
                DoneJobs,
                Steps,
                Children,
                Reports,
                Crashes,
                IdempotencyKeys,
            ],
            Self::Stream => &[Stream, Events, Consumers, StreamDeletion],
            Self::Schedule => &[Schedule],
        }
    }
}

/// Raw access to an engine's rows. A `name` selects the queue, stream or schedule.
///
/// Writes bypass the usual rules of queues and streams, and add nothing to a queue's journal of job changes.
pub trait Tables: Send + Sync {
    /// Returns the names of all objects of a kind.
    fn names(&self, kind: ObjectKind) -> BoxFuture<'_, Result<Vec<String>>>;

    /// Reads the page after a [cursor](Table::cursor). It is empty at the end.
    fn read(&self, table: Table, name: String, after: [Cell; 2]) -> BoxFuture<'_, Result<Vec<Row>>>;

    /// Adds rows in one transaction. An event replaces the one at its offset.
    fn write(&self, table: Table, name: String, rows: Vec<Row>) -> BoxFuture<'_, Result<()>>;

    /// Returns one of `ids` that a job of a queue other than `queue` already has, or `None` if all are free.
    fn taken_id(&self, queue: String, ids: Vec<i64>) -> BoxFuture<'_, Result<Option<i64>>>;

    /// Deletes all rows of an object.
    fn clear(&self, kind: ObjectKind, name: String) -> BoxFuture<'_, Result<()>>;

    /// Finishes the copy of a queue: makes the jobs claimable that are stored as waiting only because the source engine
    /// had not updated them yet. A job can wait for a step, or for earlier jobs with the same serial key.
    fn settle(&self, queue: String) -> BoxFuture<'_, Result<()>>;

    /// Advances all counters of the store, also those of its events, past the values that a restore or a fail-over may
    /// have lost, so that none is handed out twice (DB-12, DB-23).
    fn jump(&self) -> BoxFuture<'_, Result<()>>;

    /// Returns the counters that are behind a number already in use, such as a job id, and so would hand it out again.
    /// With `repair`, it also moves them forward (DB-33).
    fn check_counters(&self, repair: bool) -> BoxFuture<'_, Result<Vec<LaggingCounter>>>;

    /// Sets a secret, whether or not it exists.
    fn replace_secret(&self, name: String, secret: Vec<u8>) -> BoxFuture<'_, Result<()>>;

    /// The greatest offset that a stream can have.
    fn max_offset(&self) -> i64 {
        i64::MAX
    }
}
