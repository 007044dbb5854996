//! The tables of the event store, and the upgrades of older files.
//!
//! A new file gets `TABLES`. An older file gets the entries of `upgrades` that it lacks, of which the first leads
//! from version 1 to 2. Both ways must end with the same tables, so `TABLES` ends with the SQL files of the later
//! upgrades. It omits `marks.sql`, which only concerns events that are stored already.
//!
//! The SQL uses these terms:
//!
//! - The *change log* is the stored events and their removals, in the order of `seq`.
//! - An *index key* is a 64-bit number that stands for a longer value: a hash of a tag or an address, or the first bits
//!   of an author or an id. The integer columns `tag`, `author`, `address` and `target` hold such keys.
//! - The *tag index* finds events by tag, author or id. A *slice* is one of its 128 shards. New rows collect in memory,
//!   and a *flush* writes those of one slice to the file.
//! - A *vanish request* (NIP-62) asks to delete all events that its author *owns*: those by that author, and the gift
//!   wraps to that author. It is *honoured* if it applies to this store.
//! - A *run* of sums is about 750 consecutive events. The sum of their ids speeds up reconciliation (NIP-77).
//! - A *handle* is an open store, in any process. It is a *follower* if it wants to hear of all commits.

use esker_db_sqlite::Schema;

/// The event store's tables, for a [`Database`](esker_db_sqlite::Database) that other components share.
pub const SCHEMA: Schema = Schema {
    component: "events",
    tables: TABLES,
    upgrades: &[
        NAMES,
        LOG,
        SUMS,
        DEFERRED,
        PRIVATE_SUMS,
        include_str!("quarantine.sql"),
        include_str!("reader_states.sql"),
        include_str!("indexes.sql"),
        include_str!("tag_index/runs.sql"),
        include_str!("tag_index/marks.sql"),
        include_str!("tag_index/newest.sql"),
        include_str!("recovery.sql"),
        include_str!("audiences.sql"),
        include_str!("public_removals.sql"),
    ],
};

// `seq` is the event's sequence number: assigned in commit order and never used again.
// The `esker_events_by_*` tables are indexes. Each has all columns that its scans need, and one lookup by `seq` fetches
// the event. Times are in unix seconds. `id_order` is the id's first 64 bits, inverted, so that a backward scan gives
// the newest event first and ascending ids within a second. `id_rest` is the id's other 24 bytes.
//
// The kinds 20000 to 29999 are ephemeral, and never stored as events. The initial row of `esker_event_sums` is the
// empty first run, which starts at time 0 and the lowest `id_prefix`. `esker_event_kinds` has statistics by kind.
const TABLES: &str = concat!(
    "
CREATE TABLE esker_events (
    seq     INTEGER PRIMARY KEY AUTOINCREMENT,
    kind    INTEGER NOT NULL CHECK (kind NOT BETWEEN 20000 AND 29999),
    expires INTEGER,
    json    BLOB NOT NULL
) STRICT;

CREATE TABLE esker_events_by_time (
    time INTEGER NOT NULL, id_order INTEGER NOT NULL, seq INTEGER NOT NULL,
    id_rest BLOB NOT NULL,
    PRIMARY KEY (time, id_order, seq)
) STRICT, WITHOUT ROWID;

CREATE TABLE esker_events_by_kind (
    kind INTEGER NOT NULL, time INTEGER NOT NULL, id_order INTEGER NOT NULL, seq INTEGER NOT NULL,
    author INTEGER NOT NULL,
    PRIMARY KEY (kind, time, id_order, seq)
) STRICT, WITHOUT ROWID;

-- Authors and ids have rows too: `tag` is then the key of an author or id.
CREATE TABLE esker_events_by_tag (
    tag INTEGER NOT NULL, kind INTEGER NOT NULL, time INTEGER NOT NULL, id_order INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    PRIMARY KEY (tag, kind, time, id_order, seq)
) STRICT, WITHOUT ROWID;

-- The one stored version of each replaceable or addressable event.
CREATE TABLE esker_events_by_address (
    address INTEGER NOT NULL, seq INTEGER NOT NULL,
    PRIMARY KEY (address, seq)
) STRICT, WITHOUT ROWID;

CREATE TABLE esker_events_by_expiry (
    expires INTEGER NOT NULL, seq INTEGER NOT NULL,
    PRIMARY KEY (expires, seq)
) STRICT, WITHOUT ROWID;

-- The events and addresses that stored deletion requests name, so that they stay out.
CREATE TABLE esker_deletions (
    target INTEGER NOT NULL, seq INTEGER NOT NULL,
    PRIMARY KEY (target, seq)
) STRICT, WITHOUT ROWID;

-- The honoured vanish requests, by author.
CREATE TABLE esker_vanishes (
    author INTEGER NOT NULL, seq INTEGER NOT NULL,
    PRIMARY KEY (author, seq)
) STRICT, WITHOUT ROWID;

-- The vanish requests whose events still have rows. An event is removed if `owner` owns it, its `created_at` is less than
-- `before`, and its `seq` is less than the request's (see `vanishing.rs`).
CREATE TABLE esker_vanishing (
    owner BLOB NOT NULL, seq INTEGER NOT NULL, before INTEGER NOT NULL,
    PRIMARY KEY (owner, seq)
) STRICT, WITHOUT ROWID;

-- The number of events in each run, and the sum of their ids; and the same of the encrypted messages alone (see `sums.rs`).
CREATE TABLE esker_event_sums (
    time INTEGER NOT NULL, id_prefix INTEGER NOT NULL,
    events INTEGER NOT NULL, total BLOB NOT NULL,
    private_events INTEGER NOT NULL, private_total BLOB NOT NULL,
    PRIMARY KEY (time, id_prefix)
) STRICT, WITHOUT ROWID;
INSERT INTO esker_event_sums VALUES (0, -9223372036854775808, 0, zeroblob(32), 0, zeroblob(32));

CREATE TABLE esker_event_kinds (
    kind INTEGER PRIMARY KEY, events INTEGER NOT NULL, bytes INTEGER NOT NULL
) STRICT;

-- `runs.sql` replaces this table, and renames esker_events_by_tag.
CREATE TABLE esker_tag_tombstones (
    tombstone INTEGER PRIMARY KEY, flush INTEGER NOT NULL,
    seq INTEGER NOT NULL, kind INTEGER NOT NULL, time INTEGER NOT NULL, id_order INTEGER NOT NULL,
    tags BLOB NOT NULL
) STRICT;
CREATE INDEX esker_tag_tombstones_by_flush ON esker_tag_tombstones (flush);

-- The removals of the change log. Their `seq` comes from the same sequence as that of the events. They are forgotten after a
-- while.
CREATE TABLE esker_event_removals (
    seq INTEGER PRIMARY KEY, id BLOB NOT NULL, reason TEXT NOT NULL, time INTEGER NOT NULL
) STRICT;

-- The positions of those who follow the change log by a name.
CREATE TABLE esker_event_consumers (
    name TEXT PRIMARY KEY, position TEXT NOT NULL
) STRICT, WITHOUT ROWID;

-- The handles whose observers are told of every commit, each until a time.
CREATE TABLE esker_event_followers (
    follower INTEGER PRIMARY KEY, until INTEGER NOT NULL
) STRICT;

-- Ephemeral events on their way to followers in other processes. `follower` is the handle that accepted the event.
CREATE TABLE esker_ephemeral_events (
    number INTEGER PRIMARY KEY AUTOINCREMENT, follower INTEGER NOT NULL, time INTEGER NOT NULL, json BLOB NOT NULL
) STRICT;

CREATE TABLE esker_event_store (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    -- The key of the hashes in this file's indexes.
    secret BLOB NOT NULL,
    -- Rows of the tag index are written later, one slice of the key range at a time (see `tag_index.rs`). For
    -- each of the 128 slices, this is the seq up to which the file has the rows of every event, eight bytes each.
    slices  BLOB NOT NULL,
    -- The number of slices flushed so far.
    flushes INTEGER NOT NULL,
    -- Removals up to this `seq` are forgotten.
    forgotten_to INTEGER NOT NULL DEFAULT 0
) STRICT;
INSERT INTO esker_event_store (one, secret, slices, flushes) VALUES (1, randomblob(16), zeroblob(128 * 8), 0);

",
    include_str!("quarantine.sql"),
    include_str!("reader_states.sql"),
    include_str!("indexes.sql"),
    include_str!("tag_index/runs.sql"),
    include_str!("tag_index/newest.sql"),
    include_str!("recovery.sql"),
    include_str!("audiences.sql"),
    include_str!("public_removals.sql")
);

/// Opens an in-memory database with these tables, and those that `esker_db_sqlite` itself needs.
#[cfg(test)]
pub(crate) fn in_memory() -> esker_db_sqlite::rusqlite::Connection {
    use esker_db_sqlite::{internal, rusqlite::Connection};

    let sql = Connection::open_in_memory().unwrap();
    for schema in [internal::WAKES, internal::HISTORY, SCHEMA] {
        sql.execute_batch(schema.tables).unwrap();
    }
    sql
}

/// From version 1 to 2: every name begins with `esker_`. Only the schema is rewritten, so the size of the store does not
/// matter.
const NAMES: &str = "
ALTER TABLE events RENAME TO esker_events;
ALTER TABLE by_id RENAME COLUMN place TO id_order;
ALTER TABLE by_id RENAME TO esker_events_by_id;
ALTER TABLE by_time RENAME COLUMN place TO id_order;
ALTER TABLE by_time RENAME TO esker_events_by_time;
ALTER TABLE by_kind RENAME COLUMN place TO id_order;
ALTER TABLE by_kind RENAME TO esker_events_by_kind;
ALTER TABLE by_author RENAME COLUMN place TO id_order;
ALTER TABLE by_author RENAME TO esker_events_by_author;
ALTER TABLE by_tag RENAME COLUMN place TO id_order;
ALTER TABLE by_tag RENAME TO esker_events_by_tag;
ALTER TABLE by_address RENAME TO esker_events_by_address;
ALTER TABLE by_expiry RENAME TO esker_events_by_expiry;
ALTER TABLE deletions RENAME TO esker_deletions;
ALTER TABLE vanishes RENAME TO esker_vanishes;
ALTER TABLE kinds RENAME TO esker_event_kinds;
DROP INDEX tag_graves_by_flush;
ALTER TABLE tag_graves RENAME COLUMN grave TO tombstone;
ALTER TABLE tag_graves RENAME COLUMN place TO id_order;
ALTER TABLE tag_graves RENAME TO esker_tag_tombstones;
CREATE INDEX esker_tag_tombstones_by_flush ON esker_tag_tombstones (flush);
ALTER TABLE event_store RENAME TO esker_event_store;
";

/// From version 2 to 3: the rows of vanished events are removed after the request was committed, and removals are part of the
/// change log.
const LOG: &str = "
CREATE TABLE esker_vanishing (
    owner BLOB NOT NULL, seq INTEGER NOT NULL, before INTEGER NOT NULL,
    PRIMARY KEY (owner, seq)
) STRICT, WITHOUT ROWID;
CREATE TABLE esker_event_removals (
    seq INTEGER PRIMARY KEY, id BLOB NOT NULL, reason TEXT NOT NULL, time INTEGER NOT NULL
) STRICT;
CREATE TABLE esker_event_consumers (
    name TEXT PRIMARY KEY, position TEXT NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE esker_event_followers (
    follower INTEGER PRIMARY KEY, until INTEGER NOT NULL
) STRICT;
CREATE TABLE esker_ephemeral_events (
    number INTEGER PRIMARY KEY AUTOINCREMENT, follower INTEGER NOT NULL, time INTEGER NOT NULL, json BLOB NOT NULL
) STRICT;
ALTER TABLE esker_event_store ADD COLUMN forgotten_to INTEGER NOT NULL DEFAULT 0;
";

/// From version 3 to 4: `esker_events_by_time` has whole ids. The sums are built when the file is opened.
///
/// The stored JSON begins with `{"id":"`, so the last 48 hex digits of the id start at character 24.
const SUMS: &str = "
ALTER TABLE esker_events_by_time RENAME TO esker_events_by_time_3;
CREATE TABLE esker_events_by_time (
    time INTEGER NOT NULL, id_order INTEGER NOT NULL, seq INTEGER NOT NULL,
    id_rest BLOB NOT NULL,
    PRIMARY KEY (time, id_order, seq)
) STRICT, WITHOUT ROWID;
INSERT INTO esker_events_by_time
SELECT t.time, t.id_order, t.seq, unhex(CAST(substr(e.json, 24, 48) AS TEXT))
FROM esker_events_by_time_3 t JOIN esker_events e USING (seq) ORDER BY t.time, t.id_order, t.seq;
DROP TABLE esker_events_by_time_3;
CREATE TABLE esker_event_sums (
    time INTEGER NOT NULL, id_prefix INTEGER NOT NULL,
    events INTEGER NOT NULL, total BLOB NOT NULL,
    PRIMARY KEY (time, id_prefix)
) STRICT, WITHOUT ROWID;
";

/// From version 4 to 5: the indexes by author and by id become part of the tag index, whose writes are deferred.
///
/// Each slice gets only the rows up to the `seq` to which it is flushed. The store derives the later rows from the
/// events, as it does for tags.
///
/// SQLite cannot cast a blob to an integer, so `complete` decodes each slice's eight bytes from their hex digits.
/// `(key >> 57) + 64` is the slice of a key, and the expression on `id_order` is the index key of an id.
const DEFERRED: &str = "
WITH RECURSIVE slice(number) AS (SELECT 0 UNION ALL SELECT number + 1 FROM slice WHERE number < 127),
digit(place) AS (SELECT 1 UNION ALL SELECT place + 1 FROM digit WHERE place < 16),
complete(slice, seq) AS MATERIALIZED (
    SELECT number, sum(instr('123456789ABCDEF', substr(hex(substr(slices, 8 * number + 1, 8)), place, 1)) << (64 - 4 * place))
    FROM esker_event_store, slice, digit GROUP BY number
)
INSERT INTO esker_events_by_tag (tag, kind, time, id_order, seq)
SELECT e.key, e.kind, e.time, e.id_order, e.seq FROM (
    SELECT author AS key, kind, time, id_order, seq FROM esker_events_by_author
    UNION ALL SELECT (id_order >> 4) - (15 << 59), kind, time, id_order, seq FROM esker_events_by_kind
) e JOIN complete ON complete.slice = (e.key >> 57) + 64 WHERE e.seq <= complete.seq ORDER BY e.key, e.kind, e.time, e.id_order;
DROP TABLE esker_events_by_author;
DROP TABLE esker_events_by_id;
";

/// From version 5 to 6: the encrypted messages have sums of their own. The sums are built when the file is opened.
const PRIVATE_SUMS: &str = "
DROP TABLE esker_event_sums;
CREATE TABLE esker_event_sums (
    time INTEGER NOT NULL, id_prefix INTEGER NOT NULL,
    events INTEGER NOT NULL, total BLOB NOT NULL,
    private_events INTEGER NOT NULL, private_total BLOB NOT NULL,
    PRIMARY KEY (time, id_prefix)
) STRICT, WITHOUT ROWID;
";
