//! The measurements, and the contenders in each table.

/// The names of the measurements of stores, in the order of the output.
const STORES: &[&str] = &[
    "enqueue-1",
    "enqueue-64",
    "enqueue-batch",
    "claim-1",
    "claim-8",
    "claim-32",
    "claim-128",
    "claim-1x64",
    "claim-8x16",
    "depth-1000",
    "depth-100000",
    "publish-1",
    "publish-64",
    "publish-batch",
    "read",
    "wake",
    "idle",
];

/// The names of the measurements of libraries that run handlers for jobs.
const LIBRARIES: &[&str] = &[
    "enqueue-1",
    "enqueue-64",
    "order-1",
    "order-64",
    "work-1",
    "work-8",
    "work-64",
    "start",
    "idle",
];

/// The measurement that creates an event store. It runs once, and all rounds use that store.
pub(crate) const FILL: &str = "fill";

/// The figures, with their descriptions.
pub(crate) const FIGURES: &[(&str, &str)] = &[
    ("enqueue-1", "enqueue, 1 caller"),
    ("enqueue-64", "enqueue, 64 callers, one by one"),
    ("enqueue-batch", "enqueue, 1,000 in a transaction"),
    ("claim-1", "claim 1 and acknowledge"),
    ("claim-8", "claim 8 and acknowledge"),
    ("claim-32", "claim 32 and acknowledge"),
    ("claim-128", "claim 128 and acknowledge"),
    ("claim-1x64", "claim 1 and acknowledge, 64 workers"),
    ("claim-8x16", "claim 8 and acknowledge, 16 workers"),
    ("depth-1000", "one claim, 1,000 waiting, p50"),
    ("depth-100000", "one claim, 100,000 waiting, p50"),
    ("publish-1", "publish, 1 caller"),
    ("publish-64", "publish, 64 callers, one by one"),
    ("publish-batch", "publish, 1,000 in a transaction"),
    ("read", "read, pages of 1,000"),
    ("wake-p50", "wake of another process, p50"),
    ("wake-p90", "wake of another process, p90"),
    ("wake-p99", "wake of another process, p99"),
    ("idle", "100 listeners, idle"),
    ("order-1", "a row and a job in a transaction, 1 caller"),
    ("order-64", "a row and a job in a transaction, 64 callers"),
    ("work-1", "claim and finish, 1 worker"),
    ("work-8", "claim and finish, 8 workers"),
    ("work-64", "claim and finish, 64 workers"),
    ("start-p50", "from enqueue to handler in another process, p50"),
    ("start-p90", "from enqueue to handler in another process, p90"),
    ("idle-processor", "8 idle workers, processor"),
    ("idle-transactions", "8 idle workers, transactions"),
    ("insert-batch", "insert, batch of 2,000"),
    ("insert-1", "insert alone"),
    ("duplicate", "duplicate"),
    ("open", "open, read a profile"),
    ("feed-first", "feed"),
    ("feed-again", "feed, again"),
    ("profile-first", "profile"),
    ("profile-again", "profile, again"),
    ("id-first", "by id"),
    ("id-again", "by id, again"),
    ("thread-first", "thread"),
    ("thread-again", "thread, again"),
    ("disk", "on disk"),
];

/// Contenders with the same durability.
pub(crate) struct Table {
    pub(crate) title: &'static str,
    pub(crate) postgres: bool,
    pub(crate) measures: &'static [&'static str],
    /// Esker must be the first.
    pub(crate) columns: &'static [Column],
}

/// A contender with a set of options.
pub(crate) struct Column {
    pub(crate) title: &'static str,
    /// The folder of its program, relative to the workspace.
    pub(crate) folder: &'static str,
    pub(crate) program: &'static str,
    pub(crate) variant: &'static str,
    /// The beginnings of the names of its measurements; empty for all.
    only: &'static [&'static str],
}

impl Column {
    /// Returns `true` if it takes part in a measurement.
    pub(crate) fn measures(&self, measure: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| measure.starts_with(name))
    }
}

const ESKER: (&str, &str) = ("target/release", "contender-esker");
const ESKER_JOBS: (&str, &str) = ("target/release", "contender-esker-jobs");
const ROWS: (&str, &str) = ("target/release", "contender-rows");
const ALKSTORE: (&str, &str) = ("target/peers/release", "contender-alkstore");
const HONKER: (&str, &str) = ("target/peers/release", "contender-honker");

const RIVER: (&str, &str) = ("target/jobs/release", "contender-river");
const APALIS: (&str, &str) = ("target/jobs/release", "contender-apalis");
const AWA: (&str, &str) = ("target/jobs/release", "contender-awa");
const GRAPHILE: (&str, &str) = ("target/jobs/release", "contender-graphile");
const UNDERWAY: (&str, &str) = ("target/jobs/release", "contender-underway");

const ESKER_EVENTS: (&str, &str) = ("target/events/release", "contender-esker-events");
const NOSTRDB: (&str, &str) = ("target/events/release", "contender-nostrdb");
const NOSTR_LMDB: (&str, &str) = ("target/events/release", "contender-nostr-lmdb");

const fn column(
    title: &'static str,
    (folder, program): (&'static str, &'static str),
    variant: &'static str,
) -> Column {
    Column {
        title,
        folder,
        program,
        variant,
        only: &[],
    }
}

const fn partly(column: Column, only: &'static [&'static str]) -> Column {
    Column { only, ..column }
}

pub(crate) const TABLES: &[Table] = &[
    Table {
        title: "SQLite, each commit on the disk before it is answered (Esker's default)",
        postgres: false,
        measures: STORES,
        columns: &[
            column("Esker", ESKER, "default"),
            column("alkstore, synchronous=FULL", ALKSTORE, "full"),
            column("honker, synchronous=FULL", HONKER, "full"),
        ],
    },
    Table {
        title: "SQLite, a power cut can lose the newest commits (the others' default)",
        postgres: false,
        measures: STORES,
        columns: &[
            column("Esker, synchronous=normal", ESKER, "normal"),
            column("alkstore", ALKSTORE, "default"),
            column("honker", HONKER, "default"),
            partly(
                column("honker, kernel watcher", HONKER, "kernel"),
                &["wake", "idle"],
            ),
        ],
    },
    Table {
        title: "Postgres, synchronous_commit=on",
        postgres: true,
        measures: STORES,
        columns: &[
            column("Esker", ESKER, "default"),
            column("alkstore", ALKSTORE, "default"),
            // Without `idle`: each listener needs a connection, which would be unfair with a hundred.
            partly(
                column("row at a time", ROWS, "default"),
                &["enqueue", "claim", "depth", "publish", "read", "wake"],
            ),
            partly(column("row at a time, unordered", ROWS, "sequence"), &["publish"]),
        ],
    },
    Table {
        title: "Job libraries on SQLite, each commit on the disk before it is answered",
        postgres: false,
        measures: LIBRARIES,
        columns: &[
            column("Esker", ESKER_JOBS, "default"),
            column("River, synchronous=FULL", RIVER, "default"),
        ],
    },
    Table {
        title: "Job libraries on Postgres, synchronous_commit=on",
        postgres: true,
        measures: LIBRARIES,
        columns: &[
            column("Esker", ESKER_JOBS, "default"),
            column("River", RIVER, "default"),
            column("apalis", APALIS, "default"),
            column("awa", AWA, "default"),
            column("graphile_worker", GRAPHILE, "default"),
            column("underway", UNDERWAY, "default"),
        ],
    },
    Table {
        title: "Event stores, each insert verified and flushed",
        postgres: false,
        measures: &[FILL, "client"],
        columns: &[
            column("Esker", ESKER_EVENTS, "default"),
            column("nostrdb", NOSTRDB, "default"),
            column("nostr-lmdb", NOSTR_LMDB, "default"),
        ],
    },
];
