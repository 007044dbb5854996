-- `esker_events_by_time` has whole ids. The sums are built when the file is opened.
--
-- The stored JSON begins with `{"id":"`, so the last 48 hex digits of the id start at character 24.
ALTER TABLE esker_events_by_time RENAME TO esker_events_by_time_3;
CREATE TABLE esker_events_by_time (
    time INTEGER NOT NULL, id_order INTEGER NOT NULL, seq INTEGER NOT NULL,
    id_rest BLOB NOT NULL,
    PRIMARY KEY (time, id_order, seq)
) STRICT, WITHOUT ROWID;
INSERT INTO esker_events_by_time
SELECT t.time, t.id_order, t.seq, unhex(CAST(substr(e.json, 24, 48) AS TEXT))
FROM esker_events_by_time_3 t JOIN esker_events e USING (seq) ORDER BY t.time, t.id_order, t.seq;
DROP TABLE esker_events_by_time_3;
CREATE TABLE esker_event_sums (
    time INTEGER NOT NULL, id_prefix INTEGER NOT NULL,
    events INTEGER NOT NULL, total BLOB NOT NULL,
    PRIMARY KEY (time, id_prefix)
) STRICT, WITHOUT ROWID;
