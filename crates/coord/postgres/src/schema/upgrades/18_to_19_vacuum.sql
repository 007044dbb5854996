
-- A vacuum that cuts off the free end of a table locks it exclusively. That stalls writers, and cancels a dump
-- on a standby (DB-52). New rows soon fill that space again.
DO $$
DECLARE
    table_name text;
BEGIN
    FOREACH table_name IN ARRAY '{
        cancelled_claims, changed_keys, consumer_failures, consumers, dead_jobs, deleted_streams,
        done_jobs, idempotency_keys, job_children, job_id_marks, job_reports, job_steps, jobs,
        late_events, lock_waiters, locked_keys, locks, queue_activity, queue_settings, schedules,
        stream_events, streams, unsettled_keys, workers
    }'::text[] LOOP
        EXECUTE format('ALTER TABLE {schema}.%I SET (vacuum_truncate = off, toast.vacuum_truncate = off)', table_name);
    END LOOP;
END $$;
