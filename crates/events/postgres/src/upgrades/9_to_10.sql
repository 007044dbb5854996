
-- An index answers alone only for the pages that have not changed since their last vacuum. By default, that waits until a table has
-- grown by a fifth. Replaced events and the rows that take their place have changed a third of its pages or more by then.
ALTER TABLE {schema}.events SET (autovacuum_vacuum_insert_scale_factor = 0.02, autovacuum_vacuum_scale_factor = 0.02);
ALTER TABLE {schema}.event_tags SET (autovacuum_vacuum_insert_scale_factor = 0.02, autovacuum_vacuum_scale_factor = 0.02);
