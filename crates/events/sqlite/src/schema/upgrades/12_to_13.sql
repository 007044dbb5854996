-- The CRC-32 of `json`. Older rows have none.
ALTER TABLE esker_events ADD COLUMN checksum INTEGER;

-- Events that `esker check --set-aside` has taken out. A request keeps its rows in `esker_deletions` or `esker_vanishes`, and
-- blocks by `author` and `time`.
CREATE TABLE esker_damaged_events (seq INTEGER PRIMARY KEY, author INTEGER, time INTEGER, json BLOB NOT NULL) STRICT;

-- Each jump of the offsets. Those between its two ends are of lost commits, or were never used (STORE-L05).
CREATE TABLE esker_event_forks (last_offset INTEGER PRIMARY KEY, resumed_at INTEGER NOT NULL) STRICT;

-- The file may have jumped before this upgrade.
INSERT INTO sqlite_sequence (name, seq) SELECT 'esker_events', 0 FROM esker_history
    WHERE jumped_to > 0 AND NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = 'esker_events');
INSERT INTO esker_event_forks SELECT seq, max(seq + step, jumped_to) FROM sqlite_sequence, esker_history
    WHERE name = 'esker_events' AND jumped_to > 0;
UPDATE sqlite_sequence SET seq = resumed_at FROM esker_event_forks WHERE name = 'esker_events';
