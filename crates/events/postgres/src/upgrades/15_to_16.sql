-- A vacuum that cuts off the free end of a table locks it exclusively. That stalls writers, and cancels a dump
-- on a standby (DB-52). New rows soon fill that space again.
DO $$
DECLARE
    table_name text;
BEGIN
    FOREACH table_name IN ARRAY '{
        ephemeral_events, event_consumers, event_kinds, event_lists, event_log, event_quarantine,
        event_reader_states, event_removals, event_requests, event_sums, event_tags, events
    }'::text[] LOOP
        EXECUTE format('ALTER TABLE {schema}.%I SET (vacuum_truncate = off, toast.vacuum_truncate = off)', table_name);
    END LOOP;
END $$;
