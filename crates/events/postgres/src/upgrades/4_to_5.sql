-- Events that were taken out of the store and can be put back (see `quarantine.rs`). `address` is a digest.
CREATE TABLE {schema}.event_quarantine (
    cursor bigint GENERATED ALWAYS AS IDENTITY,
    case_number bigint NOT NULL,
    time bigint NOT NULL,
    id bytea PRIMARY KEY,
    address bytea,
    owner bytea NOT NULL,
    json bytea NOT NULL
);
CREATE INDEX event_quarantine_by_case ON {schema}.event_quarantine (case_number, cursor);
CREATE INDEX event_quarantine_by_address ON {schema}.event_quarantine (address) WHERE address IS NOT NULL;
CREATE INDEX event_quarantine_by_owner ON {schema}.event_quarantine (owner, time);
