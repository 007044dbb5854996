
-- The CRC-32 of `json`. Older rows have none.
ALTER TABLE esker_events ADD COLUMN checksum INTEGER;

-- Events that `esker check --set-aside` has taken out. A request keeps its rows in `esker_deletions` or `esker_vanishes`, and
-- blocks by `author` and `time`.
CREATE TABLE esker_damaged_events (seq INTEGER PRIMARY KEY, author INTEGER, time INTEGER, json BLOB NOT NULL) STRICT;

-- Each jump of the offsets. Those between its two ends are of lost commits, or were never used (STORE-L05).
CREATE TABLE esker_event_forks (last_offset INTEGER PRIMARY KEY, resumed_at INTEGER NOT NULL) STRICT;
CREATE TRIGGER esker_events_jump AFTER UPDATE OF jumped_to ON esker_history
BEGIN
    INSERT INTO sqlite_sequence (name, seq) SELECT 'esker_events', 0
        WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = 'esker_events');
    INSERT OR REPLACE INTO esker_event_forks
        SELECT seq, max(seq + NEW.step, NEW.jumped_to) FROM sqlite_sequence WHERE name = 'esker_events';
    UPDATE sqlite_sequence SET seq = max(seq + NEW.step, NEW.jumped_to) WHERE name = 'esker_events';
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_events');
END;
-- These tables may be new in a store that has jumped.
UPDATE esker_history SET jumped_to = jumped_to WHERE jumped_to > 0;
