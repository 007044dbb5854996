DROP FUNCTION IF EXISTS {schema}.expire_claims;

-- The last failure of a consumer that a worker runs, as JSON. It counts while the consumer is at `saved_offset` (CS-15).
CREATE TABLE {schema}.consumer_failures (
    stream text COLLATE "C" NOT NULL,
    consumer text COLLATE "C" NOT NULL,
    saved_offset bigint NOT NULL,
    failure text NOT NULL,
    PRIMARY KEY (stream, consumer)
);

-- The streams that were deleted. Their rows in `streams` stay, so that no offset is used twice (CS-19).
CREATE TABLE {schema}.deleted_streams (
    name text COLLATE "C" PRIMARY KEY
);

-- Roles keep working: they get the rights on the new tables that they have on the consumers.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.consumers'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.consumer_failures, {schema}.deleted_streams TO %s',
            granted.privilege_type, granted.role);
    END LOOP;
END $$;

-- The lines in which the waiters for locks take turns (see `locks/line.sql`).
CREATE TABLE {schema}.lock_waiters (
    name text COLLATE "C" NOT NULL,
    waiter bigint NOT NULL,
    ticket bigint NOT NULL,
    expires_at bigint NOT NULL,
    -- True from the moment a waiter of this line was overtaken, until this one's next request.
    is_absent boolean NOT NULL,
    PRIMARY KEY (name, waiter)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX lock_waiters_line ON {schema}.lock_waiters (name, ticket);
CREATE INDEX lock_waiters_expiring ON {schema}.lock_waiters (expires_at);

-- Roles keep working: they get the rights on the lines that they have on the locks.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.locks'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.lock_waiters TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;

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
