-- The encrypted messages have sums of their own. The sums are built when the file is opened.
DROP TABLE esker_event_sums;
CREATE TABLE esker_event_sums (
    time INTEGER NOT NULL, id_prefix INTEGER NOT NULL,
    events INTEGER NOT NULL, total BLOB NOT NULL,
    private_events INTEGER NOT NULL, private_total BLOB NOT NULL,
    PRIMARY KEY (time, id_prefix)
) STRICT, WITHOUT ROWID;
