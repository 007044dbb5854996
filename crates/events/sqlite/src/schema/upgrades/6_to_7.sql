-- Events that were taken out of the store and can be put back (see `quarantine.rs`). `address` is a digest.
CREATE TABLE esker_quarantine (
    cursor INTEGER PRIMARY KEY AUTOINCREMENT, case_number INTEGER NOT NULL,
    id BLOB NOT NULL UNIQUE, address BLOB, owner BLOB NOT NULL, time INTEGER NOT NULL, json BLOB NOT NULL
) STRICT;
CREATE INDEX esker_quarantine_by_case ON esker_quarantine (case_number);
CREATE INDEX esker_quarantine_by_address ON esker_quarantine (address) WHERE address IS NOT NULL;
CREATE INDEX esker_quarantine_by_owner ON esker_quarantine (owner, time);
