
-- Idempotency keys (CJ-32). `queues/idempotency.sql` has their functions.
CREATE TABLE {schema}.idempotency_keys (
    queue text COLLATE "C" NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL,
    job_id bigint NOT NULL,
    -- How long the key outlives its job.
    ttl_s bigint NOT NULL,
    has_ended boolean NOT NULL,
    -- When the key expires if its job has ended, and otherwise when a worker checks that the job exists.
    due_at bigint NOT NULL,
    PRIMARY KEY (queue, idempotency_key)
);

-- The condition is always true. It keeps the planner from using this index to look up a key.
CREATE INDEX idempotency_keys_due ON {schema}.idempotency_keys (queue, due_at) WHERE ttl_s > 0;

-- Roles keep working: they get the rights on the new table that they have on the live jobs.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.idempotency_keys TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;
