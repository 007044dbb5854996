-- The view that ends a claimed job (CJ-04, CJ-11). What plain.sql says of its views holds for this one too.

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
    INSERT INTO esker_end_steps
        SELECT NEW.id, 'done', ifnull(NEW.acked_at, CAST(strftime('%s', 'now') AS INTEGER))
        WHERE EXISTS (SELECT 1 FROM esker_job_steps);
    DELETE FROM esker_jobs WHERE id = NEW.id;
    DELETE FROM esker_job_payloads WHERE job_id = NEW.id;
    UPDATE esker_job_keys SET waits = 2 WHERE job_id = NEW.id;
    INSERT INTO esker_settle_key SELECT queue_id, serial_key, serial_limit FROM esker_job_keys
        WHERE job_id = NEW.id AND serial_key IS NOT NULL;
    -- Workers may wait for the next job with the serial key.
    INSERT INTO esker_wakes (origin, channel) SELECT 0, '__alkstore_queue:' || q.name
        FROM esker_job_keys k JOIN esker_queues q ON q.id = k.queue_id WHERE k.job_id = NEW.id AND k.serial_key IS NOT NULL;
    DELETE FROM esker_job_keys WHERE job_id = NEW.id;
END;
