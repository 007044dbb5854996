-- The views that keep the rules of keys (CJ-12). Whoever changes the jobs with a serial key settles the key.

-- Prepares the place for a new job with a unique key. After that, `standing_id` of esker_job_ids is the job that keeps the key
-- from the new one, or null. A job that runs has a token.
CREATE VIEW esker_take_key (queue_id, unique_key, on_repeat, run_at, expires_at, taken_at)
    AS SELECT NULL, NULL, NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_take_key_insert INSTEAD OF INSERT ON esker_take_key
BEGIN
    -- A job that the next claim marks as dead keeps no other out.
    UPDATE esker_job_keys SET former_key = unique_key, unique_key = NULL
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key
            AND (SELECT (token IS NULL OR claim_expires_at < NEW.taken_at)
                AND (expires_at <= NEW.taken_at OR token IS NOT NULL AND attempts >= max_attempts) FROM esker_jobs WHERE id = job_id);
    UPDATE esker_job_keys SET waits = iif(NEW.on_repeat = 'replace', 2, waits), has_turn = 0,
            run_at = iif(NEW.on_repeat = 'postpone', NEW.run_at, run_at)
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND NEW.on_repeat IN ('replace', 'postpone')
            AND (SELECT token IS NULL AND sleeps_on IS NULL FROM esker_jobs WHERE id = job_id);
    UPDATE esker_jobs SET run_at = NEW.run_at, expires_at = NEW.expires_at, turn = 0
        WHERE NEW.on_repeat = 'postpone' AND token IS NULL AND sleeps_on IS NULL AND id = (SELECT job_id FROM esker_job_keys
            WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key);
    INSERT INTO esker_settle_key SELECT key_space, serial_key, serial_limit FROM esker_job_keys
        WHERE NEW.on_repeat IN ('replace', 'postpone') AND queue_id = NEW.queue_id AND unique_key = NEW.unique_key
            AND serial_key IS NOT NULL;
    INSERT INTO esker_settle_tenant SELECT key_space, tenant, tenant_limit FROM esker_job_keys
        WHERE NEW.on_repeat = 'postpone' AND queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND tenant IS NOT NULL;
    DELETE FROM esker_job_payloads WHERE job_id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2);
    INSERT INTO esker_removed_jobs SELECT job_id, true FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2 ON CONFLICT DO NOTHING;
    -- The state tells the journal why the job is deleted.
    UPDATE esker_jobs SET state = 'cancelled' WHERE id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2);
    DELETE FROM esker_jobs WHERE id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2);
    INSERT INTO esker_end_steps SELECT job_id, 'cancelled', NEW.taken_at FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2;
    DELETE FROM esker_job_keys WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2;
    UPDATE esker_job_ids SET standing_id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key);
END;

-- Decides which jobs with a serial key can be claimed: the first ones, as many as may run at the same time. The others have the
-- state `waiting`. A job that was started, or has got its turn, keeps its place until it ends, and so may a dead one (CJ-64).
CREATE VIEW esker_settle_key (key_space, serial_key, serial_limit) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_settle_key_insert INSTEAD OF INSERT ON esker_settle_key
BEGIN
    -- A job that has not begun makes room for one that comes before it. A copy can also bring more jobs than places.
    UPDATE esker_job_keys SET waits = 1
        WHERE serial_key = NEW.serial_key AND key_space = NEW.key_space AND serial_limit = NEW.serial_limit AND waits = 0
            AND ((run_at, job_id) > (SELECT run_at, job_id FROM esker_job_keys WHERE serial_key = NEW.serial_key
                    AND key_space = NEW.key_space AND serial_limit = NEW.serial_limit AND waits = 1
                    ORDER BY run_at, job_id LIMIT 1)
                OR NEW.serial_limit < (SELECT count(*) FROM esker_serial_holders
                    WHERE serial_key = NEW.serial_key AND key_space = NEW.key_space AND serial_limit = NEW.serial_limit))
            AND (SELECT attempts = 0 AND turn = 0 AND sleeps_on IS NULL FROM esker_jobs WHERE id = job_id);
    UPDATE esker_job_keys SET waits = 0 WHERE job_id IN (SELECT job_id FROM esker_job_keys WHERE serial_key = NEW.serial_key
        AND key_space = NEW.key_space AND serial_limit = NEW.serial_limit AND waits = 1 ORDER BY run_at, job_id
        LIMIT max(0, NEW.serial_limit - (SELECT count(*) FROM esker_serial_holders
            WHERE serial_key = NEW.serial_key AND key_space = NEW.key_space AND serial_limit = NEW.serial_limit)));
END;

-- The live and dead jobs that have the places of serial keys.
CREATE VIEW esker_serial_holders (job_id, key_space, serial_key, serial_limit) AS
    SELECT job_id, key_space, serial_key, serial_limit FROM esker_job_keys WHERE waits = 0
    UNION ALL SELECT d.id, key_space, serial_key, serial_limit FROM esker_dead_jobs d INDEXED BY esker_dead_jobs_holding
        CROSS JOIN esker_queues q ON q.id = queue_id WHERE holds_key;

CREATE TRIGGER esker_dead_jobs_leave_key AFTER DELETE ON esker_dead_jobs WHEN OLD.holds_key
BEGIN
    INSERT INTO esker_settle_key SELECT key_space, OLD.serial_key, 1 FROM esker_queues WHERE id = OLD.queue_id;
END;

-- A job gains or loses the place of its serial key. Only with that place does it ask for one of its tenant.
CREATE TRIGGER esker_job_keys_move AFTER UPDATE OF waits ON esker_job_keys WHEN NEW.waits <> OLD.waits AND NEW.waits < 2
BEGIN
    UPDATE esker_jobs SET state = iif(NEW.waits OR NEW.tenant IS NOT NULL, 'waiting', 'pending') WHERE id = NEW.job_id;
    UPDATE esker_job_keys SET tenant_waits = iif(NEW.waits, NULL, 1) WHERE NEW.tenant IS NOT NULL AND job_id = NEW.job_id;
    INSERT INTO esker_settle_tenant SELECT NEW.key_space, NEW.tenant, NEW.tenant_limit WHERE NEW.tenant IS NOT NULL;
    INSERT INTO esker_wakes (origin, channel)
        SELECT 0, '__alkstore_queue:' || name FROM esker_queues WHERE NOT NEW.waits AND id = NEW.queue_id;
END;
