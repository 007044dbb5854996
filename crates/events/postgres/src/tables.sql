-- The tables of the event store. Upgrades append columns, so a new column goes last.
--
-- Times are unix seconds. `seq` is an event's sequence number: its offset in the log.
-- `id_order` is the id's first 64 bits, inverted, so that a walk backwards through an index gives the newest first and, at
-- equal times, ids ascending. `author`, `address`, `tag` and `target` are 64-bit keys (`esker_events_api::keys`).
--
-- A vacuum that cuts off the free end of a table locks it exclusively. That stalls writers, and cancels a dump on a standby
-- (DB-52). So each table whose rows change has `vacuum_truncate = off`.

-- One row. Who changes events holds its lock from the first look at them to the commit, so that offsets follow the order of
-- commits.
CREATE TABLE {schema}.event_log (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    -- The newest offset.
    last_offset bigint NOT NULL,
    -- The key of the hashes in the indexes.
    secret bytea NOT NULL,
    -- A part of the number that tells this log from others.
    epoch bigint NOT NULL,
    -- Removals up to this offset are forgotten.
    forgotten_to bigint NOT NULL DEFAULT 0,
    -- The timeline on which the log last grew, and the offset to which it jumped when that began (STORE-L05).
    timeline int,
    resumed_at bigint NOT NULL DEFAULT 0,
    -- The optional indexes, each with the `seq` up to which events lack their rows (see `indexes.rs`).
    indexes text NOT NULL DEFAULT '',
    has_audiences boolean NOT NULL DEFAULT false
) WITH (
    fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
INSERT INTO {schema}.event_log (last_offset, secret, epoch, timeline)
    VALUES (0, uuid_send(gen_random_uuid()), hashtextextended(gen_random_uuid()::text, 0), coalesce({schema}.timeline(), 1));

-- Each jump. The offsets between its two ends are of commits that were lost in a fail-over, or were never used.
CREATE TABLE {schema}.event_forks (
    last_offset bigint PRIMARY KEY,
    resumed_at bigint NOT NULL
);

-- One row, or none. Relays forget the index rows that they remember when its number changes. The server empties the table after a crash
-- and at a fail-over, which may both lose commits.
CREATE UNLOGGED TABLE {schema}.event_era (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    number bigint NOT NULL DEFAULT hashtextextended(gen_random_uuid()::text, 0)
);
INSERT INTO {schema}.event_era DEFAULT VALUES;

-- An index answers alone only for the pages that have not changed since their last vacuum, so this table and `event_tags` are
-- vacuumed early.
CREATE TABLE {schema}.events (
    seq bigint PRIMARY KEY,
    time bigint NOT NULL,
    id_order bigint NOT NULL,
    author bigint NOT NULL,
    kind int NOT NULL CHECK (kind NOT BETWEEN 20000 AND 29999),
    expires bigint,
    -- Of a replaceable or addressable event, which has one stored version.
    address bigint,
    json bytea NOT NULL,
    -- These two let counts and reconciliations trust an index (STORE-C03). Older events have neither, and are read.
    -- `mark` tells authors with the same key apart, and `id_rest` is the 24 bytes of the id that `id_order` lacks.
    mark int,
    id_rest bytea,
    -- The CRC-32 of `json`. Older rows have none.
    checksum int
) WITH (
    autovacuum_vacuum_insert_scale_factor = 0.02, autovacuum_vacuum_scale_factor = 0.02,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
ALTER TABLE {schema}.events ALTER id_rest SET STORAGE MAIN;
CREATE INDEX events_by_id ON {schema}.events (id_order);
-- No two of these have the same order for Postgres, so each query can name its own. Otherwise Postgres would look for the events
-- of a busy author or kind among all events.
CREATE INDEX events_by_time ON {schema}.events ((time + 0), id_order);
CREATE INDEX events_by_kind ON {schema}.events (kind, time NULLS FIRST, id_order) INCLUDE (seq, author);
CREATE INDEX events_by_author ON {schema}.events (author, kind, time, id_order) INCLUDE (seq, mark, id_rest);
CREATE INDEX events_by_address ON {schema}.events (address) WHERE address IS NOT NULL;
CREATE INDEX events_by_expiry ON {schema}.events (expires) WHERE expires IS NOT NULL;

-- LZ4 takes a third of the time of Postgres's own compression. A server may have been built without it.
DO $$ BEGIN
    ALTER TABLE {schema}.events ALTER json SET COMPRESSION lz4;
EXCEPTION WHEN feature_not_supported THEN NULL;
END $$;

-- The tags of events that are not replaceable.
CREATE TABLE {schema}.event_tags (
    tag bigint NOT NULL,
    kind int NOT NULL,
    time bigint NOT NULL,
    id_order bigint NOT NULL,
    seq bigint NOT NULL
) WITH (
    autovacuum_vacuum_insert_scale_factor = 0.02, autovacuum_vacuum_scale_factor = 0.02,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX event_tags_by_tag ON {schema}.event_tags (tag, kind, time, id_order, seq);
-- A table in a publication refuses deletions unless it has a replica identity (DB-14). The whole row is this
-- table's key.
ALTER TABLE {schema}.event_tags REPLICA IDENTITY FULL;

-- The tags of replaceable events (see `lists.rs`). Its rows are small, so a count of followers reads few pages.
CREATE TABLE {schema}.event_lists (
    seq bigint PRIMARY KEY REFERENCES {schema}.events ON DELETE CASCADE,
    time bigint NOT NULL,
    id_order bigint NOT NULL,
    kind int NOT NULL,
    -- Events that were stored before version 8 have none, and only the last 32 bits of each entry.
    pubkey bytea,
    -- The key of each tag, combined with the kind.
    entries bigint[] NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
-- Hashes cannot be compressed.
ALTER TABLE {schema}.event_lists ALTER entries SET STORAGE EXTERNAL;
CREATE INDEX event_lists_by_kind ON {schema}.event_lists (kind, time, id_order);
-- New entries wait in a part that each search reads, up to this number of KB.
CREATE INDEX event_lists_by_entry ON {schema}.event_lists USING gin (entries) WITH (gin_pending_list_limit = 1024);

-- The events that the stored deletion and vanish requests of their owners keep out.
CREATE TABLE {schema}.event_requests (
    author bigint NOT NULL,
    -- An event or an address, or 0 for everything that the author owns.
    target bigint NOT NULL,
    time bigint NOT NULL,
    seq bigint NOT NULL,
    PRIMARY KEY (author, target, time, seq)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The removals of the change log. Their `seq` comes from the same counter as that of the events. They are forgotten after a
-- while.
CREATE TABLE {schema}.event_removals (
    seq bigint PRIMARY KEY,
    id bytea NOT NULL,
    reason text NOT NULL,
    time bigint NOT NULL,
    room bytea,
    -- Whether the event was neither in a room nor held (STORE-A02). It is null if the store gave no audiences at the time,
    -- so the index of a store without rooms stays empty.
    was_public boolean
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX event_removals_of_rooms ON {schema}.event_removals (id) WHERE room IS NOT NULL;
CREATE INDEX event_removals_by_id ON {schema}.event_removals (id) WHERE was_public IS NOT NULL;

-- Ephemeral events on their way to the observers of other relays. They are in the same order as all changes, and are deleted
-- after seconds. A crash of the server may lose them.
CREATE UNLOGGED TABLE {schema}.ephemeral_events (
    seq bigint PRIMARY KEY,
    time bigint NOT NULL,
    json bytea NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX ephemeral_events_by_time ON {schema}.ephemeral_events (time);

-- The positions of those who follow the change log by a name.
CREATE TABLE {schema}.event_consumers (
    name text PRIMARY KEY,
    epoch bigint NOT NULL,
    last_offset bigint NOT NULL,
    position text NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The saved states of readers of the change log that need more than a position, such as mirrors.
CREATE TABLE {schema}.event_reader_states (
    name text PRIMARY KEY,
    state bytea NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

CREATE TABLE {schema}.event_kinds (
    kind int PRIMARY KEY,
    events bigint NOT NULL,
    bytes bigint NOT NULL,
    -- The events that have an audience (see `audiences.rs`).
    room_events bigint NOT NULL DEFAULT 0
) WITH (
    fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

-- The number of events in each run, and the sum of their ids modulo 2^256. A run begins at its `time` and at the first 64 bits
-- of an id, `id_prefix`, and ends at the next (see `sums.rs`). The encrypted messages have sums of their own, too.
CREATE TABLE {schema}.event_sums (
    time bigint NOT NULL,
    id_prefix bigint NOT NULL,
    events bigint NOT NULL,
    total numeric NOT NULL,
    private_events bigint NOT NULL DEFAULT 0,
    private_total numeric NOT NULL DEFAULT 0,
    PRIMARY KEY (time, id_prefix)
) WITH (
    fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
INSERT INTO {schema}.event_sums VALUES (0, -9223372036854775808, 0, 0);

-- Events that were taken out of the store and can be put back (see `quarantine.rs`). `address` is a digest.
CREATE TABLE {schema}.event_quarantine (
    cursor bigint GENERATED ALWAYS AS IDENTITY,
    case_number bigint NOT NULL,
    time bigint NOT NULL,
    id bytea PRIMARY KEY,
    address bytea,
    owner bytea NOT NULL,
    json bytea NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX event_quarantine_by_case ON {schema}.event_quarantine (case_number, cursor);
CREATE INDEX event_quarantine_by_address ON {schema}.event_quarantine (address) WHERE address IS NOT NULL;
CREATE INDEX event_quarantine_by_owner ON {schema}.event_quarantine (owner, time);

-- Events that `esker check --set-aside` has taken out. A request keeps its rows in `event_requests`.
CREATE TABLE {schema}.damaged_events (seq bigint PRIMARY KEY, json bytea NOT NULL);
