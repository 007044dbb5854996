-- Schedules have specifications in place of intervals.
CREATE TABLE esker_schedules_4 (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    spec TEXT NOT NULL,
    next_at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    priority INTEGER NOT NULL,
    expires_s INTEGER,
    max_attempts INTEGER NOT NULL,
    visibility_timeout_s INTEGER NOT NULL,
    backoff_base_s INTEGER NOT NULL,
    dead_letter_retention_s INTEGER,
    payload BLOB NOT NULL
) STRICT;
INSERT INTO esker_schedules_4 SELECT id, name, '@every ' || CASE
        WHEN every_s % 86400 = 0 THEN (every_s / 86400) || 'd'
        WHEN every_s % 3600 = 0 THEN (every_s / 3600) || 'h'
        WHEN every_s % 60 = 0 THEN (every_s / 60) || 'm'
        ELSE every_s || 's' END,
    next_at, queue, priority, expires_s, max_attempts, visibility_timeout_s, backoff_base_s, dead_letter_retention_s, payload
    FROM esker_schedules;
DROP TABLE esker_schedules;
ALTER TABLE esker_schedules_4 RENAME TO esker_schedules;
CREATE INDEX esker_schedules_next ON esker_schedules (next_at);
