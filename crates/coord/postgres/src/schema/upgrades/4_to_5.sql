-- Schedules have specifications in place of intervals.
ALTER TABLE {schema}.schedules ALTER every_s TYPE text USING '@every ' || CASE
    WHEN every_s % 86400 = 0 THEN (every_s / 86400) || 'd'
    WHEN every_s % 3600 = 0 THEN (every_s / 3600) || 'h'
    WHEN every_s % 60 = 0 THEN (every_s / 60) || 'm'
    ELSE every_s || 's' END;
ALTER TABLE {schema}.schedules RENAME every_s TO spec;

-- Events whose offsets the commit of a joined transaction assigns.
CREATE TABLE {schema}.late_events (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id(),
    stream text COLLATE "C" NOT NULL,
    created_at bigint NOT NULL,
    key text,
    payload bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX late_events_transaction ON {schema}.late_events (transaction_id);
