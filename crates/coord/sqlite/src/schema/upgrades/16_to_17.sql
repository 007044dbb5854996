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
CREATE INDEX esker_dead_jobs_holding ON esker_dead_jobs (queue_id, serial_key) WHERE holds_key;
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
