-- The crash that was stored with the end of the job's previous claim: 'process' or 'worker' (CJ-21).
ALTER TABLE {schema}.jobs ADD COLUMN crash text;

DROP FUNCTION IF EXISTS {schema}.end_claim(bigint, text, bigint, bigint, text, text, text, bigint);
DROP FUNCTION IF EXISTS {schema}.revive(bigint, text, bigint);

-- Older workers wrote the note of a redrive only when they replayed the job. They took a first attempt that
-- already had an error for a redrive, so the jobs that are before or in such an attempt get their notes here.
-- The function `note_redrives` does not exist yet.
INSERT INTO {schema}.job_steps (job_id, name, created_at, answered_at, value, begin_order)
    SELECT s.job_id, left(s.name, -length('(fatal)')) || '(redriven)', now_s, now_s, s.value,
        (SELECT max(greatest(o.begin_order, o.answer_order, 0)) + 1
            FROM {schema}.job_steps o WHERE o.job_id = s.job_id)
    FROM {schema}.job_steps s JOIN {schema}.jobs j ON j.id = s.job_id,
        (SELECT floor(date_part('epoch', now()))::bigint AS now_s) clock
    WHERE j.last_error IS NOT NULL AND j.attempts = CASE WHEN j.token IS NULL THEN 0 ELSE 1 END
        AND right(s.name, 8) = ' (fatal)' AND s.value = 'true'
        AND s.answer_order IS NULL AND s.signal_order IS NULL
    ON CONFLICT DO NOTHING;

-- High-water marks of the job ids (see `admin/counters.sql`). Only the greatest `id` matters. `writer` lets two
-- transactions add the same mark without waiting for each other.
CREATE TABLE {schema}.job_id_marks (
    id bigint NOT NULL,
    writer uuid NOT NULL DEFAULT gen_random_uuid(),
    PRIMARY KEY (id, writer)
);

-- Roles keep working: they get the rights on the new table that they have on the live jobs.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.job_id_marks TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;

-- The row locks for unique keys (see `queues/key_locks.sql`). No row is ever committed.
CREATE UNLOGGED TABLE {schema}.locked_keys (
    number bigint PRIMARY KEY
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Roles that may write jobs may lock keys, and roles that may read jobs can still dump the schema.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT CASE a.privilege_type WHEN 'SELECT' THEN 'SELECT' ELSE 'SELECT, INSERT, DELETE' END AS rights,
            CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a
        WHERE c.oid = '{schema}.jobs'::regclass AND a.privilege_type IN ('SELECT', 'INSERT', 'UPDATE')
    LOOP
        EXECUTE format('GRANT %s ON {schema}.locked_keys TO %s', granted.rights, granted.role);
    END LOOP;
END $$;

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

-- `written_by` is the transaction that has put a row at its place in the indexes of claims. `queues/bookmarks.sql`
-- explains its use. Existing rows need none, because every bookmark is younger than they are.
ALTER TABLE {schema}.jobs ADD written_by xid8;
ALTER TABLE {schema}.jobs ALTER written_by SET DEFAULT pg_current_xact_id();
ALTER TABLE {schema}.unsettled_keys ADD written_by xid8;
ALTER TABLE {schema}.unsettled_keys ALTER written_by SET DEFAULT pg_current_xact_id();

-- The condition keeps the planner from using this index for other searches in a queue.
CREATE INDEX jobs_written ON {schema}.jobs (queue, written_by) WHERE written_by IS NOT NULL;
CREATE INDEX unsettled_keys_written ON {schema}.unsettled_keys (written_by);

DROP FUNCTION IF EXISTS {schema}.claim, {schema}.expire_claims, {schema}.settle_keys, {schema}.open_gate,
    {schema}.allowed_from;
