-- The views that enqueue a job (CJ-04).

-- Takes the omitted options from those that are declared for the queue (CQ-27), or from the defaults of outboxes.
CREATE VIEW esker_enqueue_job (queue, payload, priority, delay, run_at, expires_after, max_attempts,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, unique_key, on_repeat,
    serial_key, serial_limit, trace_context, tenant, tenant_limit, attempts_per_step, idempotency_key, idempotency_ttl_s)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
        NULL, NULL, NULL, NULL, NULL
    WHERE false;
CREATE TRIGGER esker_enqueue_job_insert INSTEAD OF INSERT ON esker_enqueue_job
BEGIN
    INSERT INTO esker_check_job SELECT NEW.queue, NEW.payload, ifnull(NEW.priority, json_extract(declared, '$.priority')),
            ifnull(NEW.delay, iif(NEW.run_at IS NULL, json_extract(declared, '$.delay'), NULL)),
            ifnull(NEW.run_at, iif(NEW.delay IS NULL, json_extract(declared, '$.run_at'), NULL)),
            ifnull(NEW.expires_after, json_extract(declared, '$.expires_after')),
            coalesce(NEW.max_attempts, json_extract(declared, '$.max_attempts'), iif(is_outbox, 5, NULL)),
            coalesce(NEW.visibility_timeout_s, json_extract(declared, '$.visibility_timeout_s'), iif(is_outbox, 60, NULL)),
            ifnull(NEW.backoff_base_s, json_extract(declared, '$.backoff_base_s')),
            ifnull(NEW.dead_letter_retention_s, json_extract(declared, '$.dead_letter_retention_s')), NEW.created_at,
            ifnull(NEW.unique_key, iif(NEW.idempotency_key IS NULL, json_extract(declared, '$.unique_key'), NULL)),
            ifnull(NEW.on_repeat, json_extract(declared, '$.on_repeat')),
            ifnull(NEW.serial_key, json_extract(declared, '$.serial_key')),
            ifnull(NEW.serial_limit, json_extract(declared, '$.serial_limit')), NEW.trace_context,
            ifnull(NEW.tenant, iif(NEW.tenant_limit IS NULL, json_extract(declared, '$.tenant'), NULL)),
            ifnull(NEW.tenant_limit, iif(NEW.tenant IS NULL, json_extract(declared, '$.tenant_limit'), NULL)),
            ifnull(nullif(NEW.attempts_per_step, false), json_extract(declared, '$.attempts_per_step')), NEW.idempotency_key,
            ifnull(NEW.idempotency_ttl_s, json_extract(declared, '$.idempotency_ttl_s'))
        FROM (SELECT substr(NEW.queue, 1, 18) = '__alkstore_outbox:' AS is_outbox,
            (SELECT json_extract(gate, '$.settings.job_options') FROM esker_queue_settings
                WHERE queue_id = (SELECT id FROM esker_queues WHERE name = NEW.queue)) AS declared);
END;

-- Checks a job, and rounds its numbers. idempotency.sql has the view's other trigger.
CREATE VIEW esker_check_job (queue, payload, priority, delay, run_at, expires_after, max_attempts,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, unique_key, on_repeat,
    serial_key, serial_limit, trace_context, tenant, tenant_limit, attempts_per_step, idempotency_key, idempotency_ttl_s)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
        NULL, NULL, NULL, NULL, NULL
    WHERE false;
CREATE TRIGGER esker_check_job_insert INSTEAD OF INSERT ON esker_check_job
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
    SELECT RAISE(ABORT, 'give delay or run_at, not both') WHERE NEW.delay IS NOT NULL AND NEW.run_at IS NOT NULL;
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
    INSERT INTO esker_check_name SELECT NEW.trace_context, false WHERE NEW.trace_context IS NOT NULL;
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
        -- A key has no control characters, so these are all its escapes.
        nullif('{' || substr(
            ifnull(',"tenant":"' || replace(replace(NEW.tenant, '\', '\\'), '"', '\"') || '","tenant_limit":'
            || (NEW.tenant_limit | 0), '')
            || iif(NEW.attempts_per_step, ',"attempts_per_step":true', ''), 2) || '}', '{}'));
END;

-- Stores a job whose numbers are integers. esker_check_job has checked it.
CREATE VIEW esker_add_job (queue, payload, priority, max_attempts, delay, run_at, expires_after,
    visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, unique_key, on_repeat,
    serial_key, serial_limit, trace_context, tenant, tenant_limit, options)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
    WHERE false;
CREATE TRIGGER esker_add_job_insert INSTEAD OF INSERT ON esker_add_job
BEGIN
    INSERT INTO esker_queues (name)
        SELECT NEW.queue WHERE NOT EXISTS (SELECT 1 FROM esker_queues WHERE name = NEW.queue);
    -- A sum that is too large becomes a real number, and the cast makes it the largest time (CX-05).
    UPDATE esker_job_ids SET standing_id = NULL;
    INSERT INTO esker_take_key (queue_id, unique_key, on_repeat, run_at, expires_at, taken_at)
        SELECT q.id, NEW.unique_key, ifnull(NEW.on_repeat, 'skip'), run_at, CAST(run_at + NEW.expires_after AS INTEGER),
            NEW.created_at
        FROM esker_queues q, (SELECT ifnull(NEW.run_at,
            CAST(NEW.created_at + ifnull(NEW.delay, 0) AS INTEGER)) AS run_at)
        WHERE q.name = NEW.queue AND NEW.unique_key IS NOT NULL;
    UPDATE esker_job_ids SET last_id = last_id + 1 WHERE standing_id IS NULL;
    INSERT INTO esker_job_payloads (job_id, payload)
        SELECT last_id, CAST(NEW.payload AS BLOB) FROM esker_job_ids
        WHERE standing_id IS NULL AND length(CAST(NEW.payload AS BLOB)) > 1024;
    INSERT INTO esker_jobs (id, queue_id, state, priority, run_at, attempts, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, created_at, expires_at, payload, in_journal, trace_context, options)
        SELECT last_id, q.id, iif(ifnull(NEW.serial_key, NEW.tenant) IS NULL, 'pending', 'waiting'), ifnull(NEW.priority, 0), run_at, 0,
            ifnull(NEW.max_attempts, 3), ifnull(NEW.visibility_timeout_s, 300), ifnull(NEW.backoff_base_s, 5),
            NEW.dead_letter_retention_s, NEW.created_at, CAST(run_at + NEW.expires_after AS INTEGER),
            iif(length(CAST(NEW.payload AS BLOB)) > 1024, NULL, CAST(NEW.payload AS BLOB)), q.keeps_journal, NEW.trace_context,
            NEW.options
        FROM esker_job_ids, esker_queues q,
            (SELECT ifnull(NEW.run_at, CAST(NEW.created_at + ifnull(NEW.delay, 0) AS INTEGER)) AS run_at)
        WHERE q.name = NEW.queue AND standing_id IS NULL;
    INSERT INTO esker_job_keys (job_id, queue_id, unique_key, key_until_done, serial_key, serial_limit, run_at, waits,
            tenant, tenant_limit, tenant_waits, key_space)
        SELECT id, queue_id, NEW.unique_key, ifnull(NEW.on_repeat, 'skip') = 'skip_until_done', NEW.serial_key,
            ifnull(NEW.serial_limit, 1), run_at, NEW.serial_key IS NOT NULL,
            NEW.tenant, NEW.tenant_limit, iif(NEW.tenant IS NOT NULL AND NEW.serial_key IS NULL, 1, NULL),
            (SELECT key_space FROM esker_queues q WHERE q.id = queue_id)
        FROM esker_jobs WHERE id = (SELECT last_id FROM esker_job_ids WHERE standing_id IS NULL)
            AND coalesce(NEW.unique_key, NEW.serial_key, NEW.tenant) IS NOT NULL;
    INSERT INTO esker_settle_tenant SELECT key_space, NEW.tenant, NEW.tenant_limit FROM esker_queues
        WHERE NEW.tenant IS NOT NULL AND name = NEW.queue;
    INSERT INTO esker_settle_key SELECT key_space, NEW.serial_key, ifnull(NEW.serial_limit, 1) FROM esker_queues
        WHERE name = NEW.queue AND NEW.serial_key IS NOT NULL;
    INSERT INTO esker_wakes (origin, channel) VALUES (0, '__alkstore_queue:' || NEW.queue);
END;

CREATE VIEW esker_enqueue_delivery (outbox, payload, delay) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_enqueue_delivery_insert INSTEAD OF INSERT ON esker_enqueue_delivery
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.outbox);
    INSERT INTO esker_enqueue_job (queue, payload, delay) VALUES ('__alkstore_outbox:' || NEW.outbox, NEW.payload, NEW.delay);
END;

-- The newest job. In the transaction that has enqueued one, it is that job, or the one that has its unique key.
CREATE VIEW esker_newest_job (id) AS SELECT ifnull(standing_id, last_id) FROM esker_job_ids;
