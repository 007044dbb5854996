-- The rows of vanished events are removed after the request was committed, and removals are part of the
-- change log.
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
