-- The views that cancel jobs (CQ-06, CP-12).

-- Deletes the live ones among a job and its descendants. With `queue`, the job must be in that queue.
CREATE VIEW esker_cancel_job (id, queue, keep_children, cancelled_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_cancel_job_insert INSTEAD OF INSERT ON esker_cancel_job
BEGIN
    SELECT RAISE(ABORT, 'the id of a job must be a whole number') WHERE NEW.id IS NULL OR NEW.id <> NEW.id | 0;
    UPDATE esker_job_ids SET cancelled = 0;
    INSERT INTO esker_delete_job SELECT id, ifnull(NEW.cancelled_at, CAST(strftime('%s', 'now') AS INTEGER)) FROM (
        WITH RECURSIVE family (id) AS (SELECT id FROM esker_job_status WHERE id = NEW.id AND queue = ifnull(NEW.queue, queue)
            UNION ALL SELECT child_id FROM family CROSS JOIN esker_job_children ON job_id = id WHERE NEW.keep_children IS NOT TRUE)
        SELECT id FROM family CROSS JOIN esker_jobs USING (id));
END;

-- The number of jobs that the last insert into esker_cancel_job has deleted.
CREATE VIEW esker_cancelled_count (jobs) AS SELECT cancelled FROM esker_job_ids;

-- Cancels one live job.
CREATE VIEW esker_delete_job (id, cancelled_at) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_delete_job_insert INSTEAD OF INSERT ON esker_delete_job
BEGIN
    -- The claim outlives its job, so that the worker can tell a cancellation from an expired claim (CJ-23).
    DELETE FROM esker_cancelled_claims WHERE expires_at < NEW.cancelled_at;
    INSERT INTO esker_cancelled_claims SELECT id, token, claim_expires_at FROM esker_jobs WHERE id = NEW.id AND token IS NOT NULL
        ON CONFLICT DO UPDATE SET token = excluded.token, expires_at = excluded.expires_at;
    INSERT INTO esker_wakes (origin, channel) SELECT 0, '__alkstore_taken:' || name
        FROM esker_jobs j CROSS JOIN esker_queues q ON q.id = queue_id WHERE j.id = NEW.id AND token IS NOT NULL;
    -- Workers may wait for a place within the concurrency limit.
    INSERT INTO esker_wakes (origin, channel) SELECT 0, '__alkstore_queue:' || name
        FROM esker_jobs j CROSS JOIN esker_queue_settings USING (queue_id) CROSS JOIN esker_queues q ON q.id = queue_id
        WHERE j.id = NEW.id AND token IS NOT NULL;
    INSERT INTO esker_removed_jobs VALUES (NEW.id, true) ON CONFLICT DO UPDATE SET was_cancelled = true;
    -- The state tells the journal why the job is deleted.
    UPDATE esker_jobs SET state = 'cancelled' WHERE id = NEW.id AND in_journal;
    DELETE FROM esker_jobs WHERE id = NEW.id;
    DELETE FROM esker_job_payloads WHERE job_id = NEW.id;
    UPDATE esker_job_keys SET waits = 2 WHERE job_id = NEW.id;
    INSERT INTO esker_settle_key SELECT key_space, serial_key, serial_limit FROM esker_job_keys
        WHERE job_id = NEW.id AND serial_key IS NOT NULL;
    DELETE FROM esker_job_keys WHERE job_id = NEW.id;
    INSERT INTO esker_end_steps VALUES (NEW.id, 'cancelled', NEW.cancelled_at);
    UPDATE esker_job_ids SET cancelled = cancelled + 1;
END;
