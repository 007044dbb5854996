-- From 0.1.4 to 0.2.0.

DELETE FROM esker_schema WHERE component = 'coord newest';

ALTER TABLE esker_consumers ADD COLUMN version INTEGER NOT NULL DEFAULT 1;
ALTER TABLE esker_consumers ADD COLUMN paused INTEGER NOT NULL DEFAULT 0;

DROP TRIGGER IF EXISTS esker_job_steps_forget_redrive;
DROP TRIGGER IF EXISTS esker_ack_job_end_key;

-- 0.1.1 changed a setting without clearing its owners, so a declaration whose value is not in effect has ended.
-- A null in a patch removes its member.
UPDATE esker_queue_settings SET gate = json_patch(gate, json_object('settings', json_object('owners', json((
        SELECT json_group_object(key, NULL) FROM json_each(gate, '$.settings.owners') WHERE CASE key
            WHEN 'rate' THEN json_extract(value, '$.value.jobs', '$.value.seconds')
                IS NOT json_extract(gate, '$.settings.rate.jobs', '$.settings.rate.seconds')
            ELSE json_extract(value, '$.value')
                IS NOT json_extract(gate, '$.settings.' || key || iif(key GLOB 'keep_*', '_s', '')) END)))))
    WHERE iif(json_valid(gate), json_type(gate, '$.settings.owners'), NULL) = 'object';

-- 0.1.2 declared a setting without clearing its override.
UPDATE esker_queue_settings SET gate = json_patch(gate, json_object('settings', json_object('overridden', json((
        SELECT json_group_object(key, NULL) FROM json_each(gate, '$.settings.owners'))))))
    WHERE iif(json_valid(gate), json_type(gate, '$.settings.overridden'), NULL) = 'object';

-- The jobs that are dead already block no serial key, and the ends of earlier jobs are unknown.
ALTER TABLE esker_dead_jobs ADD holds_key INTEGER;
CREATE INDEX esker_dead_jobs_holding ON esker_dead_jobs (serial_key, queue_id) WHERE holds_key;
ALTER TABLE esker_job_ids ADD unknown_up_to INTEGER NOT NULL DEFAULT 0;
UPDATE esker_job_ids SET unknown_up_to = last_id;
CREATE TABLE esker_removed_jobs (
    job_id INTEGER PRIMARY KEY,
    was_cancelled INTEGER NOT NULL
) STRICT;

-- A saved join with dead children keeps its answer.
UPDATE esker_job_steps SET value = CAST(json_set(CAST(value AS TEXT), '$.allows_dead', json('true')) AS BLOB)
    WHERE iif(has_children AND json_valid(CAST(value AS TEXT)), json_extract(CAST(value AS TEXT), '$.dead'), 0) > 0;

-- A job that has begun may be asleep under a lock.
INSERT OR IGNORE INTO esker_job_steps (job_id, name, created_at, value, begin_order)
    SELECT job_id, '(may release locks)', min(created_at), CAST('true' AS BLOB), 0 FROM esker_job_steps
    WHERE signal_order IS NULL AND job_id NOT IN (SELECT id FROM esker_done_jobs) GROUP BY job_id;

-- A dead job needs a forced redrive if it has done work after the error that has ended it.
INSERT OR IGNORE INTO esker_job_steps (job_id, name, created_at, value, begin_order)
    SELECT fatal.job_id, '(compensated)', fatal.created_at, CAST('true' AS BLOB), 0
    FROM esker_dead_jobs JOIN esker_job_steps fatal ON fatal.job_id = id
        JOIN esker_job_steps failed ON failed.job_id = id AND failed.name = substr(fatal.name, 1, length(fatal.name) - 8)
    WHERE fatal.name GLOB '* (fatal)' AND EXISTS (SELECT 1 FROM esker_job_steps later
        WHERE later.job_id = id AND later.begin_order > failed.begin_order AND (later.has_children
            OR later.answer_order IS NOT NULL AND later.deadline IS NULL AND later.signal_order IS NULL
                AND CAST(later.value AS TEXT) NOT GLOB '{"(failed)"*'));

-- The idempotency key of a Django job begins with its task's path.
INSERT OR IGNORE INTO esker_idempotency_keys
    SELECT queue_id, substr(text, 10, instr(text, '","args":') - 10) || ' ' || idempotency_key, job_id, ttl_s, has_ended, due_at
    FROM (SELECT k.*, CAST(coalesce(j.payload, p.payload, dead.payload, done.payload) AS TEXT) AS text
        FROM esker_idempotency_keys k LEFT JOIN esker_jobs j ON j.id = k.job_id LEFT JOIN esker_job_payloads p ON p.job_id = k.job_id
            LEFT JOIN esker_dead_jobs dead ON dead.id = k.job_id LEFT JOIN esker_done_jobs done ON done.id = k.job_id)
    WHERE text GLOB '{"task":"*","args":[[]*"kwargs":{*';

-- Jobs are listed by their tenants and keys, and can be cancelled in SQL.
ALTER TABLE esker_job_ids ADD cancelled INTEGER NOT NULL DEFAULT 0;
ALTER TABLE esker_dead_jobs ADD tenant TEXT;
ALTER TABLE esker_done_jobs ADD tenant TEXT;
UPDATE esker_dead_jobs SET tenant = json_extract(options, '$.tenant') WHERE options GLOB '*"tenant"*';
UPDATE esker_done_jobs SET tenant = json_extract(options, '$.tenant') WHERE options GLOB '*"tenant"*';
CREATE INDEX esker_dead_jobs_by_tenant ON esker_dead_jobs (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX esker_dead_jobs_by_serial ON esker_dead_jobs (serial_key) WHERE serial_key IS NOT NULL;
CREATE INDEX esker_dead_jobs_by_unique ON esker_dead_jobs (unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX esker_done_jobs_by_tenant ON esker_done_jobs (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX esker_done_jobs_by_serial ON esker_done_jobs (serial_key) WHERE serial_key IS NOT NULL;
CREATE INDEX esker_done_jobs_by_unique ON esker_done_jobs (unique_key) WHERE unique_key IS NOT NULL;
DROP INDEX esker_schedules_next;
CREATE INDEX esker_schedules_next ON esker_schedules (next_at) WHERE NOT paused;
CREATE INDEX esker_schedules_queue ON esker_schedules (queue, name);
CREATE INDEX esker_schedules_declared ON esker_schedules (name) WHERE options GLOB '*"declared_by":[[]*';

-- Serial keys and tenants span the queues (CJ-67).
DROP TRIGGER IF EXISTS esker_job_keys_move;
DROP TRIGGER IF EXISTS esker_job_keys_move_in_tenant;
ALTER TABLE esker_queues ADD key_space INTEGER GENERATED ALWAYS AS (iif(name GLOB '__alkstore_*' OR name GLOB 'hook.*', id, 0));
ALTER TABLE esker_job_keys ADD key_space INTEGER NOT NULL DEFAULT 0;
UPDATE esker_job_keys SET key_space = queue_id WHERE queue_id IN (SELECT id FROM esker_queues WHERE key_space <> 0);
DROP INDEX esker_job_keys_serial;
DROP INDEX esker_job_keys_tenant;
CREATE INDEX esker_job_keys_serial ON esker_job_keys (serial_key, key_space, serial_limit, waits, run_at)
    WHERE serial_key IS NOT NULL;
CREATE INDEX esker_job_keys_tenant ON esker_job_keys (tenant, key_space, tenant_limit, tenant_waits, run_at)
    WHERE tenant_waits IS NOT NULL;
CREATE INDEX esker_job_keys_waiting ON esker_job_keys (queue_id, waits, run_at) WHERE waits = 1 OR tenant_waits = 1;
CREATE INDEX esker_job_keys_behind_tenant ON esker_job_keys (queue_id, tenant, tenant_limit, run_at) WHERE tenant_waits = 1;
CREATE INDEX esker_job_keys_by_tenant ON esker_job_keys (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX esker_job_keys_by_unique ON esker_job_keys (ifnull(unique_key, former_key))
    WHERE ifnull(unique_key, former_key) IS NOT NULL;

-- A child would wait for the ancestor that waits for it, so it keeps its key for its own queue.
WITH RECURSIVE descendants (id, serial_key, key_space) AS (
    SELECT child_id, serial_key, key_space FROM esker_job_keys JOIN esker_job_children USING (job_id) WHERE serial_key IS NOT NULL
    UNION SELECT child_id, serial_key, key_space FROM descendants JOIN esker_job_children ON job_id = id)
UPDATE esker_job_keys SET serial_key = (SELECT name FROM esker_queues WHERE id = queue_id) || ' ' || serial_key
    WHERE (job_id, serial_key, key_space) IN descendants;

-- Jobs that have begun keep their places. The others line up by their start.
UPDATE esker_job_keys SET waits = lined.waits
    FROM (SELECT job_id, is_new AND serial_limit < row_number() OVER (
            PARTITION BY serial_key, key_space, serial_limit ORDER BY is_new, run_at, job_id) AS waits
        FROM (SELECT k.*, waits OR attempts = 0 AND turn = 0 AND sleeps_on IS NULL AS is_new
            FROM esker_job_keys k JOIN esker_jobs ON id = job_id WHERE serial_key IS NOT NULL)) lined
    WHERE esker_job_keys.job_id = lined.job_id;
UPDATE esker_job_keys SET tenant_waits = NULL WHERE waits;
UPDATE esker_job_keys SET tenant_waits = lined.waits
    FROM (SELECT job_id, is_free AND tenant_limit < row_number() OVER (
            PARTITION BY tenant, key_space, tenant_limit ORDER BY is_free, run_at, job_id) AS waits
        FROM (SELECT k.*, token IS NULL AND turn = 0 AS is_free
            FROM esker_job_keys k JOIN esker_jobs ON id = job_id WHERE tenant IS NOT NULL AND NOT waits)) lined
    WHERE esker_job_keys.job_id = lined.job_id;
UPDATE esker_jobs SET state = iif(waits OR tenant_waits, 'waiting', 'pending') FROM esker_job_keys
    WHERE job_id = id AND state IN ('pending', 'waiting');
