-- The views that end a claimed job (CJ-04, CJ-11).

CREATE VIEW esker_ack_job (id, token, acked_at) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_ack_job_insert INSTEAD OF INSERT ON esker_ack_job
BEGIN
    SELECT RAISE(ABORT, 'the job was not acknowledged: it has no valid claim with this token; roll the transaction back')
        WHERE NOT EXISTS (SELECT 1 FROM esker_jobs
            WHERE id = NEW.id AND token = NEW.token
                AND claim_expires_at >= ifnull(NEW.acked_at, CAST(strftime('%s', 'now') AS INTEGER)));
    -- Workers may wait for a place within the concurrency limit.
    INSERT INTO esker_wakes (origin, channel) SELECT 0, '__alkstore_queue:' || q.name
        FROM esker_jobs j JOIN esker_queue_settings s USING (queue_id) JOIN esker_queues q ON q.id = j.queue_id
        WHERE j.id = NEW.id AND json_extract(s.gate, '$.settings.concurrency') IS NOT NULL;
    INSERT INTO esker_keep_done SELECT NEW.id, ifnull(NEW.acked_at, CAST(strftime('%s', 'now') AS INTEGER))
        FROM esker_jobs LEFT JOIN esker_queue_settings USING (queue_id)
        WHERE id = NEW.id AND (json_extract(gate, '$.settings.keep_done_s') IS NOT NULL
            OR EXISTS (SELECT 1 FROM esker_job_steps WHERE job_id = NEW.id AND (begin_order IS NOT NULL OR signal_order IS NULL)));
    INSERT INTO esker_end_steps
        SELECT NEW.id, 'done', ifnull(NEW.acked_at, CAST(strftime('%s', 'now') AS INTEGER))
        WHERE EXISTS (SELECT 1 FROM esker_job_steps);
    UPDATE esker_idempotency_keys
        SET has_ended = true, due_at = CAST(ifnull(NEW.acked_at, strftime('%s', 'now')) + ttl_s AS INTEGER)
        WHERE job_id = NEW.id AND NOT has_ended;
    DELETE FROM esker_jobs WHERE id = NEW.id;
    DELETE FROM esker_job_payloads WHERE job_id = NEW.id;
    UPDATE esker_job_keys SET waits = 2 WHERE job_id = NEW.id;
    INSERT INTO esker_settle_key SELECT key_space, serial_key, serial_limit FROM esker_job_keys
        WHERE job_id = NEW.id AND serial_key IS NOT NULL;
    DELETE FROM esker_job_keys WHERE job_id = NEW.id;
END;

-- Copies a job that is about to be acknowledged to the done ones (CQ-17).
CREATE VIEW esker_keep_done (id, done_at) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_keep_done_insert INSTEAD OF INSERT ON esker_keep_done
BEGIN
    INSERT INTO esker_done_jobs (id, queue_id, done_at, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s,
            created_at, last_error, unique_key, serial_key, serial_limit, tenant, options, payload)
        SELECT id, j.queue_id, NEW.done_at, priority, j.run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s,
            created_at, last_error, ifnull(unique_key, former_key), serial_key, serial_limit, tenant, options,
            ifnull(payload, (SELECT payload FROM esker_job_payloads WHERE job_id = NEW.id))
        FROM esker_jobs j LEFT JOIN esker_job_keys ON job_id = id WHERE id = NEW.id;
END;
