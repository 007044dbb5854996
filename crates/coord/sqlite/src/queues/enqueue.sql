
-- The options of a new job in plain SQL, as of version 15. Stores of versions 12 to 14 have an older view, which this
-- one replaces because SQLite cannot add a column to a view. idempotency.sql has the view's other trigger.

DROP VIEW IF EXISTS esker_enqueue_job;
CREATE VIEW esker_enqueue_job (queue, payload, priority, delay, run_at, expires_after, max_attempts,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, unique_key, on_repeat,
    serial_key, serial_limit, trace_context, tenant, tenant_limit, attempts_per_step, options,
    idempotency_key, idempotency_ttl_s)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
        NULL, NULL, NULL, NULL, NULL, NULL
    WHERE false;
CREATE TRIGGER esker_enqueue_job_insert INSTEAD OF INSERT ON esker_enqueue_job
WHEN NEW.idempotency_key IS NULL
BEGIN
    -- Outboxes are queues with a reserved name.
    INSERT INTO esker_check_name (name)
        VALUES (iif(substr(NEW.queue, 1, 18) = '__alkstore_outbox:', substr(NEW.queue, 19), NEW.queue));
    SELECT RAISE(ABORT, 'a job needs a payload') WHERE NEW.payload IS NULL;
    -- Text and blobs sort after all numbers.
    SELECT RAISE(ABORT, 'the times and durations of a job must be numbers of seconds')
        WHERE NEW.delay >= '' OR NEW.run_at >= '' OR NEW.expires_after >= '' OR NEW.visibility_timeout_s >= ''
            OR NEW.backoff_base_s >= '' OR NEW.dead_letter_retention_s >= '' OR NEW.created_at >= ''
            OR NEW.idempotency_ttl_s >= '';
    SELECT RAISE(ABORT, 'idempotency_ttl_s must be positive') WHERE NEW.idempotency_ttl_s <= 0;
    -- Some drivers bind every number as a real. `| 0` makes an integer, which equals no text.
    SELECT RAISE(ABORT, 'priority, max_attempts and serial_limit must be whole numbers')
        WHERE NEW.priority <> NEW.priority | 0 OR NEW.max_attempts <> NEW.max_attempts | 0
            OR NEW.serial_limit <> NEW.serial_limit | 0;
    SELECT RAISE(ABORT,
        'max_attempts, visibility_timeout_s, backoff_base_s, dead_letter_retention_s and serial_limit must be positive')
        WHERE min(ifnull(NEW.max_attempts, 1), ifnull(NEW.visibility_timeout_s, 1),
            ifnull(NEW.backoff_base_s, 1), ifnull(NEW.dead_letter_retention_s, 1),
            ifnull(NEW.serial_limit, 1)) <= 0;
    INSERT INTO esker_check_name SELECT NEW.unique_key, true WHERE NEW.unique_key IS NOT NULL;
    INSERT INTO esker_check_name SELECT NEW.serial_key, true WHERE NEW.serial_key IS NOT NULL;
    INSERT INTO esker_check_name SELECT NEW.tenant, true WHERE NEW.tenant IS NOT NULL;
    SELECT RAISE(ABORT,
        'tenant and tenant_limit must be given together, and the limit must be a positive whole number')
        WHERE (NEW.tenant IS NULL) <> (NEW.tenant_limit IS NULL) OR NEW.tenant_limit <> NEW.tenant_limit | 0
            OR NEW.tenant_limit <= 0;
    SELECT RAISE(ABORT, 'attempts_per_step must be true or false') WHERE NEW.attempts_per_step NOT IN (0, 1);
    SELECT RAISE(ABORT, 'on_repeat must be "skip", "skip_until_done", "replace" or "postpone"')
        WHERE ifnull(NEW.on_repeat, 'skip') NOT IN ('skip', 'skip_until_done', 'replace', 'postpone');
    -- Fractions of a second are rounded up. `ceil` is missing from many builds of SQLite.
    INSERT INTO esker_add_job VALUES (NEW.queue, NEW.payload, NEW.priority | 0, NEW.max_attempts | 0,
        ((NEW.delay | 0) + (NEW.delay > NEW.delay | 0)) | 0,
        ((NEW.run_at | 0) + (NEW.run_at > NEW.run_at | 0)) | 0,
        ((NEW.expires_after | 0) + (NEW.expires_after > NEW.expires_after | 0)) | 0,
        ((NEW.visibility_timeout_s | 0) + (NEW.visibility_timeout_s > NEW.visibility_timeout_s | 0)) | 0,
        ((NEW.backoff_base_s | 0) + (NEW.backoff_base_s > NEW.backoff_base_s | 0)) | 0,
        ((NEW.dead_letter_retention_s | 0)
            + (NEW.dead_letter_retention_s > NEW.dead_letter_retention_s | 0)) | 0,
        ifnull(NEW.created_at | 0, CAST(strftime('%s', 'now') AS INTEGER)),
        NEW.unique_key, NEW.on_repeat, NEW.serial_key, NEW.serial_limit | 0, NEW.trace_context,
        NEW.tenant, NEW.tenant_limit | 0,
        -- Joined transactions give the options as JSON.
        -- A key has no control characters, so these are all its escapes.
        ifnull(NEW.options, nullif('{' || substr(
            ifnull(',"tenant":"' || replace(replace(NEW.tenant, '\', '\\'), '"', '\"') || '","tenant_limit":'
            || (NEW.tenant_limit | 0), '')
            || iif(NEW.attempts_per_step, ',"attempts_per_step":true', ''), 2) || '}', '{}')));
END;

DROP TRIGGER esker_add_to_batch_insert;
CREATE TRIGGER esker_add_to_batch_insert INSTEAD OF INSERT ON esker_add_to_batch
BEGIN
    SELECT RAISE(ABORT, 'the options of a job must be a JSON object')
        WHERE json_type(NEW.options) <> 'object';
    SELECT RAISE(ABORT, 'a job has no such option; check the names in options') FROM json_each(NEW.options)
        WHERE type <> 'null' AND key NOT IN (
            'priority', 'delay', 'run_at', 'expires_after', 'max_attempts', 'visibility_timeout_s',
            'backoff_base_s', 'dead_letter_retention_s', 'unique_key', 'on_repeat', 'serial_key',
            'serial_limit', 'tenant', 'tenant_limit', 'attempts_per_step', 'trace_context', 'idempotency_key',
            'idempotency_ttl_s');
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
