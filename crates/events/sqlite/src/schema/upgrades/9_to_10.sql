-- The tag index as packed runs (see `tag_index.rs`). Readers still use the rows that an older version wrote.
ALTER TABLE esker_events_by_tag RENAME TO esker_unpacked_tag_rows;

-- A run is `building` while its merge lasts, and `obsolete` once it was merged. It has no row of an event that was removed up to the
-- offset `clean_to`. `output` is the run that it is being merged into, and `rest` the first row that its own merge has not read.
CREATE TABLE esker_tag_runs (
    run INTEGER PRIMARY KEY, slice INTEGER NOT NULL, state TEXT NOT NULL, rows INTEGER NOT NULL,
    began INTEGER NOT NULL, clean_to INTEGER NOT NULL, output INTEGER, rest BLOB
) STRICT;
CREATE INDEX esker_tag_runs_by_slice ON esker_tag_runs (slice);

CREATE TABLE esker_tag_parts (
    first_block INTEGER PRIMARY KEY, blocks INTEGER NOT NULL, run INTEGER NOT NULL, stamp INTEGER NOT NULL,
    last BLOB NOT NULL, fences BLOB NOT NULL, filter BLOB NOT NULL
) STRICT;
CREATE INDEX esker_tag_parts_by_run ON esker_tag_parts (run);

CREATE TABLE esker_tag_blocks (block INTEGER PRIMARY KEY, packed BLOB NOT NULL) STRICT;

-- For each slice, eight random bytes that change with its runs.
ALTER TABLE esker_event_store ADD COLUMN stamps BLOB NOT NULL DEFAULT x'';
UPDATE esker_event_store SET stamps = zeroblob(128 * 8);

-- A bit for each removed event, by its `seq`: 8,000 in a page, and the first of a byte in its lowest bit.
CREATE TABLE esker_removed_events (page INTEGER PRIMARY KEY, bits BLOB NOT NULL) STRICT;
WITH RECURSIVE place(byte) AS (SELECT 0 UNION ALL SELECT byte + 1 FROM place WHERE byte < 999),
bytes(number, bits) AS MATERIALIZED (SELECT seq / 8, sum(DISTINCT 1 << (seq % 8)) FROM esker_tag_tombstones GROUP BY 1),
pages(page) AS (SELECT DISTINCT number / 1000 FROM bytes)
INSERT INTO esker_removed_events
SELECT page, unhex(group_concat(printf('%02X', coalesce(bits, 0)), '' ORDER BY byte))
FROM pages CROSS JOIN place LEFT JOIN bytes ON number = page * 1000 + byte GROUP BY page;
DROP TABLE esker_tag_tombstones;
