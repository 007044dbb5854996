-- The tables of the event store. Times are unix seconds. Upgrades append columns, so a new column goes last.
--
-- The `esker_events_by_*` tables are indexes. Each has all columns that its scans need, and one lookup by `seq` fetches
-- the event. `id_order` is the id's first 64 bits, inverted, so that a backward scan gives the newest event first and
-- ascending ids within a second. `id_rest` is the id's other 24 bytes. The integer columns `tag`, `author`, `address`
-- and `target` are 64-bit keys (`esker_events_api::keys`).

-- `seq` is assigned in commit order, and never used again. Ephemeral kinds are never stored as events.
CREATE TABLE esker_events (
    seq     INTEGER PRIMARY KEY AUTOINCREMENT,
    kind    INTEGER NOT NULL CHECK (kind NOT BETWEEN 20000 AND 29999),
    expires INTEGER,
    json    BLOB NOT NULL,
    -- The CRC-32 of `json`. Older rows have none.
    checksum INTEGER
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
-- The empty first run starts at time 0 and the lowest `id_prefix`.
INSERT INTO esker_event_sums VALUES (0, -9223372036854775808, 0, zeroblob(32), 0, zeroblob(32));

-- Statistics by kind.
CREATE TABLE esker_event_kinds (
    kind INTEGER PRIMARY KEY, events INTEGER NOT NULL, bytes INTEGER NOT NULL,
    -- The events that have an audience (see `audiences.rs`).
    room_events INTEGER NOT NULL DEFAULT 0
) STRICT;

-- The tag index, as packed runs (see `tag_index.rs`). Authors and ids have rows there too.
--
-- A run is `building` while its merge lasts, and `obsolete` once it was merged. It has no row of an event that was removed up to the
-- offset `clean_to`. `output` is the run that it is being merged into, and `rest` the first row that its own merge has not read.
CREATE TABLE esker_tag_runs (
    run INTEGER PRIMARY KEY, slice INTEGER NOT NULL, state TEXT NOT NULL, rows INTEGER NOT NULL,
    began INTEGER NOT NULL, clean_to INTEGER NOT NULL, output INTEGER, rest BLOB,
    -- No row of the run has a later time than this.
    newest INTEGER NOT NULL DEFAULT 9223372036854775807
) STRICT;
CREATE INDEX esker_tag_runs_by_slice ON esker_tag_runs (slice);

CREATE TABLE esker_tag_parts (
    first_block INTEGER PRIMARY KEY, blocks INTEGER NOT NULL, run INTEGER NOT NULL, stamp INTEGER NOT NULL,
    last BLOB NOT NULL, fences BLOB NOT NULL, filter BLOB NOT NULL
) STRICT;
CREATE INDEX esker_tag_parts_by_run ON esker_tag_parts (run);

CREATE TABLE esker_tag_blocks (block INTEGER PRIMARY KEY, packed BLOB NOT NULL) STRICT;

-- The rows of the tag index that an older release wrote, until they are packed.
CREATE TABLE esker_unpacked_tag_rows (
    tag INTEGER NOT NULL, kind INTEGER NOT NULL, time INTEGER NOT NULL, id_order INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    PRIMARY KEY (tag, kind, time, id_order, seq)
) STRICT, WITHOUT ROWID;

-- A bit for each removed event, by its `seq`: 8,000 in a page, and the first of a byte in its lowest bit.
CREATE TABLE esker_removed_events (page INTEGER PRIMARY KEY, bits BLOB NOT NULL) STRICT;

-- The removals of the change log. Their `seq` comes from the same sequence as that of the events. They are forgotten after a
-- while.
CREATE TABLE esker_event_removals (
    seq INTEGER PRIMARY KEY, id BLOB NOT NULL, reason TEXT NOT NULL, time INTEGER NOT NULL,
    room TEXT,
    -- Whether the event was neither in a room nor held (STORE-A02). It is null if the store gave no audiences at the time,
    -- so the index of a store without rooms stays empty.
    was_public INTEGER
) STRICT;
CREATE INDEX esker_event_removals_of_rooms ON esker_event_removals (id) WHERE room IS NOT NULL;
CREATE INDEX esker_event_removals_by_id ON esker_event_removals (id) WHERE was_public IS NOT NULL;

-- Each jump of the offsets. Those between its two ends are of lost commits, or were never used (STORE-L05).
CREATE TABLE esker_event_forks (last_offset INTEGER PRIMARY KEY, resumed_at INTEGER NOT NULL) STRICT;
-- The file may have jumped before it got these tables (DB-23).
INSERT INTO esker_event_forks SELECT 0, jumped_to FROM esker_history WHERE jumped_to > 0;
INSERT INTO sqlite_sequence (name, seq) SELECT 'esker_events', resumed_at FROM esker_event_forks;

-- The positions of those who follow the change log by a name.
CREATE TABLE esker_event_consumers (
    name TEXT PRIMARY KEY, position TEXT NOT NULL
) STRICT, WITHOUT ROWID;

-- The saved states of readers of the change log that need more than a position, such as mirrors.
CREATE TABLE esker_event_reader_states (
    name TEXT PRIMARY KEY, state BLOB NOT NULL
) STRICT;

-- The handles whose observers are told of every commit, each until a time.
CREATE TABLE esker_event_followers (
    follower INTEGER PRIMARY KEY, until INTEGER NOT NULL
) STRICT;

-- Ephemeral events on their way to followers in other processes. `follower` is the handle that accepted the event.
CREATE TABLE esker_ephemeral_events (
    number INTEGER PRIMARY KEY AUTOINCREMENT, follower INTEGER NOT NULL, time INTEGER NOT NULL, json BLOB NOT NULL
) STRICT;

-- Events that were taken out of the store and can be put back (see `quarantine.rs`). `address` is a digest.
CREATE TABLE esker_quarantine (
    cursor INTEGER PRIMARY KEY AUTOINCREMENT, case_number INTEGER NOT NULL,
    id BLOB NOT NULL UNIQUE, address BLOB, owner BLOB NOT NULL, time INTEGER NOT NULL, json BLOB NOT NULL
) STRICT;
CREATE INDEX esker_quarantine_by_case ON esker_quarantine (case_number);
CREATE INDEX esker_quarantine_by_address ON esker_quarantine (address) WHERE address IS NOT NULL;
CREATE INDEX esker_quarantine_by_owner ON esker_quarantine (owner, time);

-- Events that `esker check --set-aside` has taken out. A request keeps its rows in `esker_deletions` or `esker_vanishes`, and
-- blocks by `author` and `time`.
CREATE TABLE esker_damaged_events (seq INTEGER PRIMARY KEY, author INTEGER, time INTEGER, json BLOB NOT NULL) STRICT;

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
    forgotten_to INTEGER NOT NULL DEFAULT 0,
    -- The optional indexes, each with the `seq` up to which events lack their rows (see `indexes.rs`).
    indexes TEXT NOT NULL DEFAULT 'author+tag=0',
    -- For each slice, eight random bytes that change with its runs.
    stamps BLOB NOT NULL DEFAULT x'',
    has_audiences INTEGER NOT NULL DEFAULT 0
) STRICT;
INSERT INTO esker_event_store (one, secret, slices, flushes, stamps)
    VALUES (1, randomblob(16), zeroblob(128 * 8), 0, zeroblob(128 * 8));
