
-- A table in a publication refuses deletions unless it has a replica identity (DB-14). The whole row is this
-- table's key.
ALTER TABLE {schema}.event_tags REPLICA IDENTITY FULL;
