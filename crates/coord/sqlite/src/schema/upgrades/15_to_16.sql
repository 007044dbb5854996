-- Consumers remember failures, streams can be deleted, and the waiters for locks take turns.
CREATE TABLE esker_consumer_failures (
    stream_id INTEGER NOT NULL,
    consumer TEXT NOT NULL,
    saved_offset INTEGER NOT NULL,
    failure TEXT NOT NULL,
    PRIMARY KEY (stream_id, consumer)
) STRICT;

CREATE TABLE esker_deleted_streams (
    stream_id INTEGER PRIMARY KEY
) STRICT;

CREATE TABLE esker_lock_waiters (
    name TEXT NOT NULL,
    waiter INTEGER NOT NULL,
    ticket INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    is_absent INTEGER NOT NULL,
    PRIMARY KEY (name, waiter)
) STRICT, WITHOUT ROWID;
CREATE INDEX esker_lock_waiters_line ON esker_lock_waiters (name, ticket);
CREATE INDEX esker_lock_waiters_expiring ON esker_lock_waiters (expires_at);
