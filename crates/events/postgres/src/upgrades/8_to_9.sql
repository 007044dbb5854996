
-- The 24 bytes of the id that `id_order` lacks, for the reconciliation of an author's events (STORE-C03). Older events are read.
ALTER TABLE {schema}.events ADD id_rest bytea, ALTER id_rest SET STORAGE MAIN;
DROP INDEX {schema}.events_by_author;
CREATE INDEX events_by_author ON {schema}.events (author, kind, time, id_order) INCLUDE (seq, mark, id_rest);
