
-- The lines in which the waiters for locks take turns (CL-05).
CREATE TABLE esker_lock_waiters (
    name TEXT NOT NULL,
    waiter INTEGER NOT NULL,
    ticket INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    -- 1 from the moment a waiter of this line was overtaken, until this one's next request.
    is_absent INTEGER NOT NULL,
    PRIMARY KEY (name, waiter)
) STRICT, WITHOUT ROWID;
CREATE INDEX esker_lock_waiters_line ON esker_lock_waiters (name, ticket);
CREATE INDEX esker_lock_waiters_expiring ON esker_lock_waiters (expires_at);
