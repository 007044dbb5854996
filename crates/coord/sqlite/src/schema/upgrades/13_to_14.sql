-- additive

-- Claims whose jobs were cancelled. A worker that has left the acknowledgement to another program cannot tell otherwise
-- why its job is gone (CJ-23). Later cancellations delete the rows of expired claims.
CREATE TABLE esker_cancelled_claims (
    job_id INTEGER PRIMARY KEY,
    token INTEGER NOT NULL,
    expires_at INTEGER NOT NULL
) STRICT;
CREATE INDEX esker_cancelled_claims_expiry ON esker_cancelled_claims (expires_at);

-- The jobs of the last insert into esker_enqueue_jobs (CJ-25). What schema/plain.sql says of its views holds for these too.
CREATE TABLE esker_batch_ids (
    position INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL
) STRICT;
CREATE VIEW esker_newest_jobs (position, id) AS SELECT position, job_id FROM esker_batch_ids ORDER BY position;

-- Stores one job of a batch, whose options are a JSON object.
CREATE VIEW esker_add_to_batch (queue, payload, options, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_add_to_batch_insert INSTEAD OF INSERT ON esker_add_to_batch
BEGIN
    SELECT RAISE(ABORT, 'the options of a job must be a JSON object') WHERE json_type(NEW.options) <> 'object';
    SELECT RAISE(ABORT, 'a job has no such option; check the names in options') FROM json_each(NEW.options)
        WHERE type <> 'null' AND key NOT IN (
            'priority', 'delay', 'run_at', 'expires_after', 'max_attempts', 'visibility_timeout_s', 'backoff_base_s',
            'dead_letter_retention_s', 'unique_key', 'on_repeat', 'serial_key', 'serial_limit', 'tenant', 'tenant_limit',
            'attempts_per_step', 'trace_context');
    INSERT INTO esker_enqueue_job (queue, payload, created_at,
            priority, delay, run_at, expires_after, max_attempts, visibility_timeout_s, backoff_base_s, dead_letter_retention_s,
            unique_key, on_repeat, serial_key, serial_limit, tenant, tenant_limit, attempts_per_step, trace_context)
        VALUES (NEW.queue, NEW.payload, NEW.created_at,
            json_extract(NEW.options, '$.priority'), json_extract(NEW.options, '$.delay'),
            json_extract(NEW.options, '$.run_at'), json_extract(NEW.options, '$.expires_after'),
            json_extract(NEW.options, '$.max_attempts'), json_extract(NEW.options, '$.visibility_timeout_s'),
            json_extract(NEW.options, '$.backoff_base_s'), json_extract(NEW.options, '$.dead_letter_retention_s'),
            json_extract(NEW.options, '$.unique_key'), json_extract(NEW.options, '$.on_repeat'),
            json_extract(NEW.options, '$.serial_key'), json_extract(NEW.options, '$.serial_limit'),
            json_extract(NEW.options, '$.tenant'), json_extract(NEW.options, '$.tenant_limit'),
            json_extract(NEW.options, '$.attempts_per_step'), json_extract(NEW.options, '$.trace_context'));
    INSERT INTO esker_batch_ids (job_id) SELECT id FROM esker_newest_job;
END;

CREATE VIEW esker_enqueue_jobs (queue, payloads, options, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_enqueue_jobs_insert INSTEAD OF INSERT ON esker_enqueue_jobs
BEGIN
    SELECT RAISE(ABORT, 'payloads must be a JSON array of strings, objects or arrays')
        WHERE json_type(NEW.payloads) IS NOT 'array'
            OR EXISTS (SELECT 1 FROM json_each(NEW.payloads) WHERE type NOT IN ('text', 'object', 'array'));
    SELECT RAISE(ABORT, 'a list of options must have one entry for each payload')
        WHERE json_type(NEW.options) = 'array' AND json_array_length(NEW.options) <> json_array_length(NEW.payloads);
    -- Older versions of SQLite would cut the string there.
    SELECT RAISE(ABORT, 'the strings in payloads and options must not contain NUL')
        WHERE instr(replace(NEW.payloads || ifnull(NEW.options, ''), '\\', ''), '\u0000');
    DELETE FROM esker_batch_ids;
    INSERT INTO esker_add_to_batch SELECT NEW.queue, value, NEW.options, NEW.created_at
        FROM json_each(iif(json_type(NEW.options) = 'array', NULL, NEW.payloads));
    -- A join of the two arrays would take quadratic time.
    INSERT INTO esker_add_to_batch SELECT NEW.queue, max(payload), max(options), NEW.created_at
        FROM (SELECT key, value AS payload, NULL AS options FROM json_each(NEW.payloads)
            UNION ALL SELECT key, NULL, value FROM json_each(NEW.options))
        WHERE (SELECT json_type(NEW.options) = 'array') GROUP BY key ORDER BY key;
END;

-- The latest report of each job that has made one (CJ-26). The end of a job leaves its row, so that an acknowledgement
-- neither pays for reports nor conflicts with them. Instead, each new row checks the next few in the random `sweep_order`,
-- and deletes those whose jobs are gone.
CREATE TABLE esker_job_reports (
    job_id INTEGER PRIMARY KEY,
    sweep_order INTEGER NOT NULL,
    progress TEXT NOT NULL
) STRICT;
CREATE INDEX esker_job_reports_sweep ON esker_job_reports (sweep_order);
CREATE VIEW esker_job_progress (id, progress) AS SELECT job_id, progress FROM esker_job_reports
    WHERE EXISTS (SELECT 1 FROM esker_jobs WHERE id = job_id) OR EXISTS (SELECT 1 FROM esker_dead_jobs WHERE id = job_id)
        OR EXISTS (SELECT 1 FROM esker_done_jobs WHERE id = job_id);
CREATE TRIGGER esker_job_reports_insert AFTER INSERT ON esker_job_reports
BEGIN
    DELETE FROM esker_job_reports
        WHERE job_id IN (SELECT job_id FROM esker_job_reports WHERE sweep_order > NEW.sweep_order ORDER BY sweep_order LIMIT 8)
            AND NOT EXISTS (SELECT 1 FROM esker_job_progress WHERE id = job_id);
END;

-- The workers that have announced themselves (CI-12). `description` is `LiveWorker` in Rust, as JSON.
CREATE TABLE esker_workers (
    id INTEGER PRIMARY KEY,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL,
    description TEXT NOT NULL
) STRICT;
