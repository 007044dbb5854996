-- The saved states of readers of the change log that need more than a position, such as mirrors.
CREATE TABLE esker_event_reader_states (
    name TEXT PRIMARY KEY, state BLOB NOT NULL
) STRICT;
