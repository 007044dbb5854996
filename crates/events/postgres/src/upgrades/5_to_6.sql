
-- The timeline on which the log last grew, and the offset to which it jumped when that began (STORE-L05).
ALTER TABLE {schema}.event_log ADD timeline int, ADD resumed_at bigint NOT NULL DEFAULT 0;
UPDATE {schema}.event_log SET timeline = coalesce({schema}.timeline(), 1);

-- Each jump. The offsets between its two ends are of commits that were lost in a fail-over, or were never used.
CREATE TABLE {schema}.event_forks (
    last_offset bigint PRIMARY KEY,
    resumed_at bigint NOT NULL
);

-- The saved states of readers of the change log that need more than a position, such as mirrors.
CREATE TABLE {schema}.event_reader_states (
    name text PRIMARY KEY,
    state bytea NOT NULL
);
