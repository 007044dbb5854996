-- The views that enqueue many jobs (CJ-25).

CREATE VIEW esker_enqueue_jobs (queue, payloads, options, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_enqueue_jobs_insert INSTEAD OF INSERT ON esker_enqueue_jobs
BEGIN
    SELECT RAISE(ABORT, 'payloads must be a JSON array of strings, objects or arrays')
        WHERE json_type(NEW.payloads) IS NOT 'array'
            OR EXISTS (SELECT 1 FROM json_each(NEW.payloads) WHERE type NOT IN ('text', 'object', 'array'));
    SELECT RAISE(ABORT, 'a list of options must have one entry for each payload')
        WHERE json_type(NEW.options) = 'array' AND json_array_length(NEW.options) <> json_array_length(NEW.payloads);
    SELECT RAISE(ABORT, 'with one key for all jobs, only one would remain; give a list of options, with a key for each job')
        WHERE json_array_length(NEW.payloads) > 1
            AND ifnull(json_extract(NEW.options, '$.unique_key'), json_extract(NEW.options, '$.idempotency_key')) IS NOT NULL;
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

-- Stores one job of a batch, whose options are a JSON object.
CREATE VIEW esker_add_to_batch (queue, payload, options, created_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_add_to_batch_insert INSTEAD OF INSERT ON esker_add_to_batch
BEGIN
    SELECT RAISE(ABORT, 'the options of a job must be a JSON object')
        WHERE json_type(NEW.options) <> 'object';
    SELECT CASE
        WHEN key IN ('priority', 'delay', 'run_at', 'expires_after', 'max_attempts', 'visibility_timeout_s',
            'backoff_base_s', 'dead_letter_retention_s', 'serial_limit', 'tenant_limit', 'idempotency_ttl_s')
        THEN iif(type IN ('integer', 'real'), NULL, RAISE(ABORT, 'the times, limits and priority of a job must be JSON numbers'))
        WHEN key IN ('unique_key', 'on_repeat', 'serial_key', 'tenant', 'idempotency_key', 'trace_context')
        THEN iif(type = 'text', NULL, RAISE(ABORT, 'the keys, tenant, on_repeat and trace_context of a job must be JSON strings'))
        WHEN key = 'attempts_per_step'
        THEN iif(type IN ('true', 'false'), NULL, RAISE(ABORT, 'attempts_per_step must be true or false'))
        ELSE RAISE(ABORT, 'a job has no such option; check the names in options')
    END FROM json_each(NEW.options) WHERE type <> 'null';
    INSERT INTO esker_enqueue_job (queue, payload, created_at, priority, delay, run_at, expires_after,
            max_attempts, visibility_timeout_s, backoff_base_s, dead_letter_retention_s, unique_key,
            on_repeat, serial_key, serial_limit, tenant, tenant_limit, attempts_per_step, trace_context,
            idempotency_key, idempotency_ttl_s)
        VALUES (NEW.queue, NEW.payload, NEW.created_at,
            json_extract(NEW.options, '$.priority'), json_extract(NEW.options, '$.delay'),
            json_extract(NEW.options, '$.run_at'), json_extract(NEW.options, '$.expires_after'),
            json_extract(NEW.options, '$.max_attempts'), json_extract(NEW.options, '$.visibility_timeout_s'),
            json_extract(NEW.options, '$.backoff_base_s'),
            json_extract(NEW.options, '$.dead_letter_retention_s'),
            json_extract(NEW.options, '$.unique_key'), json_extract(NEW.options, '$.on_repeat'),
            json_extract(NEW.options, '$.serial_key'), json_extract(NEW.options, '$.serial_limit'),
            json_extract(NEW.options, '$.tenant'), json_extract(NEW.options, '$.tenant_limit'),
            json_extract(NEW.options, '$.attempts_per_step'), json_extract(NEW.options, '$.trace_context'),
            json_extract(NEW.options, '$.idempotency_key'), json_extract(NEW.options, '$.idempotency_ttl_s'));
    INSERT INTO esker_batch_ids (job_id) SELECT id FROM esker_newest_job;
END;

CREATE VIEW esker_newest_jobs (position, id) AS SELECT position, job_id FROM esker_batch_ids ORDER BY position;
