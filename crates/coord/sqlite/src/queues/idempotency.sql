-- Idempotency keys (CJ-32).

-- Stores a job with a key, unless it is a repeat. The view's other trigger checks and stores the job itself.
CREATE TRIGGER esker_enqueue_job_once INSTEAD OF INSERT ON esker_check_job
WHEN NEW.idempotency_key IS NOT NULL
BEGIN
    INSERT INTO esker_check_name VALUES (NEW.idempotency_key, true);
    SELECT RAISE(ABORT, 'a job cannot have both an idempotency key and a unique key')
        WHERE NEW.unique_key IS NOT NULL;

    UPDATE esker_job_ids SET standing_id = (SELECT job_id FROM esker_idempotency_keys
        WHERE queue_id = (SELECT id FROM esker_queues WHERE name = NEW.queue)
            AND idempotency_key = NEW.idempotency_key
            AND (NOT has_ended OR due_at > ifnull(NEW.created_at, CAST(strftime('%s', 'now') AS INTEGER))));
    INSERT INTO esker_check_job
        SELECT NEW.queue, NEW.payload, NEW.priority, NEW.delay, NEW.run_at, NEW.expires_after,
            NEW.max_attempts, NEW.visibility_timeout_s, NEW.backoff_base_s, NEW.dead_letter_retention_s,
            NEW.created_at, NULL, NEW.on_repeat, NEW.serial_key, NEW.serial_limit, NEW.trace_context,
            NEW.tenant, NEW.tenant_limit, NEW.attempts_per_step, NULL, NEW.idempotency_ttl_s
        FROM esker_job_ids WHERE standing_id IS NULL;

    INSERT INTO esker_idempotency_keys
        SELECT queue_id, NEW.idempotency_key, id, ttl_s, false, CAST(created_at + max(ttl_s, 3600) AS INTEGER)
        FROM esker_jobs, (SELECT ifnull((NEW.idempotency_ttl_s | 0)
            + (NEW.idempotency_ttl_s > NEW.idempotency_ttl_s | 0), 86400) | 0 AS ttl_s)
        WHERE id = (SELECT last_id FROM esker_job_ids WHERE standing_id IS NULL)
        ON CONFLICT DO UPDATE
            SET job_id = excluded.job_id, ttl_s = excluded.ttl_s, has_ended = false, due_at = excluded.due_at;

    UPDATE esker_jobs SET options = ifnull(rtrim(options, '}') || ',', '{')
            || '"idempotency_key":"' || replace(replace(NEW.idempotency_key, '\', '\\'), '"', '\"')
            || '","idempotency_ttl_s":'
            || (SELECT ttl_s FROM esker_idempotency_keys WHERE job_id = id AND NOT has_ended) || '}'
        WHERE id = (SELECT last_id FROM esker_job_ids WHERE standing_id IS NULL);
END;
