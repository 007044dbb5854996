-- From 0.1.4 to 0.2.0.

-- An open transaction that has enqueued a job reads further tables at its commit, so this lock comes first (DB-69).
LOCK TABLE {schema}.jobs;

DELETE FROM {schema}.schema WHERE component = 'coord newest';

ALTER TABLE {schema}.consumers ADD version bigint NOT NULL DEFAULT 1, ADD paused boolean NOT NULL DEFAULT false;
DROP FUNCTION IF EXISTS {schema}.advance_offset;

DROP FUNCTION IF EXISTS {schema}.count_attempts_per_step;

-- It is made again, so that it also fires under `session_replication_role = replica`.
DROP TRIGGER IF EXISTS late_events_append ON {schema}.late_events;
DROP INDEX {schema}.late_events_transaction;
CREATE INDEX late_events_transaction ON {schema}.late_events (transaction_id, stream, id);

-- Older releases claim jobs by these names. One that the registry has missed can then claim no more (DB-67).
DROP FUNCTION IF EXISTS {schema}.claim, {schema}.claim_first;

-- 0.1.1 changed a setting without clearing its owners, so a declaration whose value is not in effect has ended.
UPDATE {schema}.queue_settings SET options = jsonb_set(options::jsonb, '{owners}', (options::jsonb -> 'owners') - ARRAY(
        SELECT key FROM jsonb_each(options::jsonb -> 'owners') WHERE value -> 'value' IS DISTINCT FROM CASE key
            WHEN 'concurrency' THEN to_jsonb(concurrency)
            WHEN 'rate' THEN jsonb_build_object('jobs', rate_jobs, 'seconds', rate_seconds)
            WHEN 'fair' THEN to_jsonb(fair)
            ELSE options::jsonb -> (key || '_s') END))
    WHERE jsonb_typeof(options::jsonb -> 'owners') = 'object';

-- 0.1.2 declared a setting without clearing its override.
UPDATE {schema}.queue_settings SET options = jsonb_set(options::jsonb, '{overridden}',
        (options::jsonb -> 'overridden') - ARRAY(SELECT jsonb_object_keys(options::jsonb -> 'owners')))
    WHERE jsonb_typeof(options::jsonb -> 'owners') = 'object' AND jsonb_typeof(options::jsonb -> 'overridden') = 'object';

DROP FUNCTION IF EXISTS {schema}.revive;

-- The jobs that are dead already block no serial key, and the ends of earlier jobs are unknown.
ALTER TABLE {schema}.dead_jobs ADD IF NOT EXISTS holds_key boolean;
CREATE INDEX IF NOT EXISTS dead_jobs_holding ON {schema}.dead_jobs (serial_key, queue) WHERE holds_key;
CREATE TABLE IF NOT EXISTS {schema}.removed_jobs (
    cause text COLLATE "C" NOT NULL,
    job_id bigint NOT NULL,
    PRIMARY KEY (cause, job_id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
INSERT INTO {schema}.removed_jobs SELECT 'unknown', last_value FROM {schema}.job_id WHERE is_called ON CONFLICT DO NOTHING;

ALTER TABLE {schema}.jobs SET (fillfactor = 40);
DROP FUNCTION IF EXISTS {schema}.claim_many, {schema}.claim_one, {schema}.ack;
CREATE TABLE IF NOT EXISTS {schema}.batch_claims (
    queue text COLLATE "C" NOT NULL,
    token bigint NOT NULL,
    claimed_at bigint NOT NULL,
    running bigint NOT NULL,
    jobs bigint[] NOT NULL,
    PRIMARY KEY (queue, token)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
ALTER TABLE {schema}.batch_claims ALTER jobs SET STORAGE EXTERNAL;

DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role
        FROM pg_class c, aclexplode(c.relacl) a WHERE c.oid = '{schema}.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON {schema}.removed_jobs, {schema}.batch_claims TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;

CREATE INDEX IF NOT EXISTS job_steps_signals ON {schema}.job_steps (job_id, signal_order) WHERE signal_order IS NOT NULL;

-- A saved join with dead children keeps its answer.
UPDATE {schema}.job_steps SET value = convert_to((convert_from(value, 'UTF8')::jsonb || '{"allows_dead":true}')::text, 'UTF8')
    WHERE CASE WHEN has_children AND value <> '' THEN (convert_from(value, 'UTF8')::jsonb ->> 'dead')::bigint > 0 END;

-- A job that has begun may be asleep under a lock.
INSERT INTO {schema}.job_steps (job_id, name, created_at, value, begin_order)
    SELECT job_id, '(may release locks)', min(created_at), 'true', 0 FROM {schema}.job_steps
    WHERE signal_order IS NULL AND NOT EXISTS (SELECT FROM {schema}.done_jobs WHERE id = job_id) GROUP BY job_id
    ON CONFLICT DO NOTHING;

-- A dead job needs a forced redrive if it has done work after the error that has ended it.
INSERT INTO {schema}.job_steps (job_id, name, created_at, value, begin_order)
    SELECT fatal.job_id, '(compensated)', fatal.created_at, 'true', 0
    FROM {schema}.dead_jobs JOIN {schema}.job_steps fatal ON fatal.job_id = id
        JOIN {schema}.job_steps failed ON failed.job_id = id AND failed.name = left(fatal.name, -8)
    WHERE fatal.name LIKE '% (fatal)' AND EXISTS (SELECT FROM {schema}.job_steps later
        WHERE later.job_id = id AND later.begin_order > failed.begin_order AND (later.has_children
            OR later.answer_order IS NOT NULL AND later.deadline IS NULL AND later.signal_order IS NULL
                AND later.value NOT LIKE '{"(failed)"%'))
    ON CONFLICT DO NOTHING;

-- The idempotency key of a Django job begins with its task's path.
INSERT INTO {schema}.idempotency_keys
    SELECT k.queue, convert_from(substr(payload, 10, position('","args":' IN payload) - 10), 'UTF8') || ' ' || idempotency_key,
        job_id, ttl_s, has_ended, due_at
    FROM {schema}.idempotency_keys k JOIN (SELECT id, payload FROM {schema}.jobs UNION ALL SELECT id, payload FROM {schema}.dead_jobs
        UNION ALL SELECT id, payload FROM {schema}.done_jobs) j ON id = job_id
    WHERE payload LIKE '{"task":"%","args":[%"kwargs":{%' AND position('","args":' IN payload) BETWEEN 11 AND 200
    ON CONFLICT DO NOTHING;

-- Job ids jump if the store has left its first timeline, which is the default of this column.
CREATE SEQUENCE IF NOT EXISTS {schema}.job_id_timeline MINVALUE -2147483648;
GRANT SELECT ON {schema}.job_id_timeline TO PUBLIC;
DO $$
BEGIN
    EXECUTE format('SELECT setval(%L, %s)', '{schema}.job_id_timeline', (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef
        JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE adrelid = '{schema}.locks'::regclass AND attname = 'timeline'));
END $$;

-- Serial keys and tenants span the queues (CJ-67).
DROP FUNCTION IF EXISTS {schema}.read_live_jobs, {schema}.read_dead_jobs;
DROP INDEX IF EXISTS {schema}.jobs_waiting, {schema}.jobs_with_place, {schema}.jobs_of_tenant, {schema}.jobs_without_turn,
    {schema}.jobs_last_of_key;
CREATE FUNCTION {schema}.key_space(queue_name text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT CASE WHEN starts_with(queue_name, '__alkstore_') OR starts_with(queue_name, 'hook.') THEN queue_name ELSE '' END $$;

-- A child would wait for the ancestor that waits for it, so it keeps its key for its own queue.
WITH RECURSIVE descendants (id, serial_key, key_space) AS (
    SELECT child_id, serial_key, {schema}.key_space(queue) FROM {schema}.jobs JOIN {schema}.job_children ON job_id = id
        WHERE serial_key IS NOT NULL
    UNION SELECT child_id, serial_key, key_space FROM descendants JOIN {schema}.job_children ON job_id = id)
UPDATE {schema}.jobs j SET serial_key = j.queue || ' ' || j.serial_key FROM descendants d
    WHERE (j.id, j.serial_key, {schema}.key_space(j.queue)) = (d.id, d.serial_key, d.key_space);

-- Jobs that have begun keep their places. The others line up by their start.
UPDATE {schema}.jobs j SET state = CASE WHEN waits THEN 'waiting' WHEN j.tenant IS NULL THEN 'pending' ELSE 'tenant_waiting' END
    FROM (SELECT id, is_new AND serial_limit < row_number() OVER (
            PARTITION BY serial_key, {schema}.key_space(queue), serial_limit ORDER BY is_new, run_at, id) AS waits
        FROM (SELECT id, queue, serial_key, serial_limit, run_at, state = 'waiting' OR attempts = 0 AND turn = 0 AND sleeps_on IS NULL AS is_new
            FROM {schema}.jobs WHERE serial_key IS NOT NULL) k) lined
    WHERE j.id = lined.id AND waits <> (j.state = 'waiting');
UPDATE {schema}.jobs j SET state = CASE WHEN waits THEN 'tenant_waiting' ELSE 'pending' END
    FROM (SELECT id, is_free AND tenant_limit < row_number() OVER (
            PARTITION BY tenant, {schema}.key_space(queue), tenant_limit ORDER BY is_free, run_at, id) AS waits
        FROM (SELECT id, queue, tenant, tenant_limit, run_at, token IS NULL AND turn = 0 AS is_free
            FROM {schema}.jobs WHERE tenant IS NOT NULL AND state <> 'waiting') k) lined
    WHERE j.id = lined.id AND waits <> (j.state = 'tenant_waiting');

CREATE INDEX jobs_of_serial_key ON {schema}.jobs (serial_key, {schema}.key_space(queue), serial_limit, state, run_at, id)
    WHERE serial_key IS NOT NULL;
CREATE INDEX jobs_of_tenant ON {schema}.jobs (tenant, {schema}.key_space(queue), state, tenant_limit, run_at, id)
    WHERE tenant IS NOT NULL;
CREATE INDEX jobs_without_turn ON {schema}.jobs (queue, state, run_at, id)
    WHERE state IN ('pending', 'waiting', 'tenant_waiting') AND (serial_key IS NOT NULL OR tenant IS NOT NULL) AND turn <= 0;
CREATE INDEX jobs_behind_tenant ON {schema}.jobs (queue, tenant, tenant_limit, run_at, id) WHERE state = 'tenant_waiting' AND id <> 0;
