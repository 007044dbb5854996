
-- What a count needs to know of an event beside its keys (STORE-C03). Older events have neither, and are read.
ALTER TABLE {schema}.events
    -- It tells authors with the same key apart.
    ADD mark int,
    -- Of an event with `lists`: its author, and then the first 32 bits of each tag's key.
    ADD list_proof bytea,
    ALTER list_proof SET STORAGE MAIN;
