-- The first tables of the event store. A new store also runs the upgrades that `schema.rs` appends, which add
-- and drop columns and indexes.
--
-- Times are unix seconds. `seq` is an event's sequence number: its offset in the log.
-- `id_order` is the id's first 64 bits, inverted, so that a walk backwards through an index gives the newest first and, at
-- equal times, ids ascending. `author`, `address`, `tag` and `target` are 64-bit keys (`esker_events_api::keys`).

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
    forgotten_to bigint NOT NULL DEFAULT 0
) WITH (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
INSERT INTO {schema}.event_log (last_offset, secret, epoch) VALUES (0, uuid_send(gen_random_uuid()), hashtextextended(gen_random_uuid()::text, 0));

-- One row, or none. Relays forget the index rows that they remember when its number changes. The server empties the table after a crash
-- and at a fail-over, which may both lose commits.
CREATE UNLOGGED TABLE {schema}.event_era (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    number bigint NOT NULL DEFAULT hashtextextended(gen_random_uuid()::text, 0)
);
INSERT INTO {schema}.event_era DEFAULT VALUES;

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
    -- `event_lists` takes the place of this column (see `upgrades/13_to_14.sql`).
    lists int[]
);
CREATE INDEX events_by_id ON {schema}.events (id_order);
-- No two of these have the same order for Postgres, so each query can name its own. Otherwise Postgres would look for the events
-- of a busy author or kind among all events.
CREATE INDEX events_by_time ON {schema}.events ((time + 0), id_order);
CREATE INDEX events_by_kind ON {schema}.events (kind, time NULLS FIRST, id_order) INCLUDE (seq, author);
CREATE INDEX events_by_author ON {schema}.events (author, kind, time, id_order) INCLUDE (seq);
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
);
CREATE INDEX event_tags_by_tag ON {schema}.event_tags (tag, kind, time, id_order, seq);

-- The events that the stored deletion and vanish requests of their owners keep out.
CREATE TABLE {schema}.event_requests (
    author bigint NOT NULL,
    -- An event or an address, or 0 for everything that the author owns.
    target bigint NOT NULL,
    time bigint NOT NULL,
    seq bigint NOT NULL,
    PRIMARY KEY (author, target, time, seq)
);

-- The removals of the change log. Their `seq` comes from the same counter as that of the events. They are forgotten after a
-- while.
CREATE TABLE {schema}.event_removals (
    seq bigint PRIMARY KEY,
    id bytea NOT NULL,
    reason text NOT NULL,
    time bigint NOT NULL
);

-- Ephemeral events on their way to the observers of other relays. They are in the same order as all changes, and are deleted
-- after seconds. A crash of the server may lose them.
CREATE UNLOGGED TABLE {schema}.ephemeral_events (
    seq bigint PRIMARY KEY,
    time bigint NOT NULL,
    json bytea NOT NULL
);
CREATE INDEX ephemeral_events_by_time ON {schema}.ephemeral_events (time);

-- The positions of those who follow the change log by a name.
CREATE TABLE {schema}.event_consumers (
    name text PRIMARY KEY,
    epoch bigint NOT NULL,
    last_offset bigint NOT NULL,
    position text NOT NULL
);

CREATE TABLE {schema}.event_kinds (
    kind int PRIMARY KEY,
    events bigint NOT NULL,
    bytes bigint NOT NULL
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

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
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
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
);
CREATE INDEX event_quarantine_by_case ON {schema}.event_quarantine (case_number, cursor);
CREATE INDEX event_quarantine_by_address ON {schema}.event_quarantine (address) WHERE address IS NOT NULL;
CREATE INDEX event_quarantine_by_owner ON {schema}.event_quarantine (owner, time);
