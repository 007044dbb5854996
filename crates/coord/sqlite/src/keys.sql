-- The keys of jobs (CJ-12). They have a table of their own, so that jobs without keys cost nothing more. Whoever changes the jobs
-- with a serial key settles the key.

CREATE TABLE esker_job_keys (
    job_id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    unique_key TEXT,
    -- 1 if the job keeps its unique key while it runs.
    key_until_done INTEGER,
    serial_key TEXT,
    serial_limit INTEGER,
    -- The start of the job, as long as it has not begun.
    run_at INTEGER NOT NULL,
    -- 1 while others with the serial key come first, and 2 while the job is being deleted.
    waits INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX esker_job_keys_unique ON esker_job_keys (queue_id, unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX esker_job_keys_serial ON esker_job_keys (queue_id, serial_key, serial_limit, waits, run_at)
    WHERE serial_key IS NOT NULL;

-- Prepares the place for a new job with a unique key. After that, `standing_id` of esker_job_ids is the job that keeps the key
-- from the new one, or null. A job that runs has a token.
CREATE VIEW esker_take_key (queue_id, unique_key, on_repeat, run_at, expires_at)
    AS SELECT NULL, NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_take_key_insert INSTEAD OF INSERT ON esker_take_key
BEGIN
    UPDATE esker_job_keys SET waits = iif(NEW.on_repeat = 'replace', 2, waits),
            run_at = iif(NEW.on_repeat = 'postpone', NEW.run_at, run_at)
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND NEW.on_repeat IN ('replace', 'postpone')
            AND (SELECT token IS NULL FROM esker_jobs WHERE id = job_id);
    UPDATE esker_jobs SET run_at = NEW.run_at, expires_at = NEW.expires_at
        WHERE NEW.on_repeat = 'postpone' AND token IS NULL AND id = (SELECT job_id FROM esker_job_keys
            WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key);
    INSERT INTO esker_settle_key SELECT queue_id, serial_key, serial_limit FROM esker_job_keys
        WHERE NEW.on_repeat IN ('replace', 'postpone') AND queue_id = NEW.queue_id AND unique_key = NEW.unique_key
            AND serial_key IS NOT NULL;
    DELETE FROM esker_job_payloads WHERE job_id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2);
    -- The state tells the journal why the job is deleted.
    UPDATE esker_jobs SET state = 'cancelled' WHERE id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2);
    DELETE FROM esker_jobs WHERE id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2);
    DELETE FROM esker_job_keys WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key AND waits = 2;
    UPDATE esker_job_ids SET standing_id = (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND unique_key = NEW.unique_key);
END;

-- Decides which jobs with a serial key can be claimed: the first ones, as many as may run at the same time. The others have the
-- state `waiting`. A job that was started keeps its place until it ends.
CREATE VIEW esker_settle_key (queue_id, serial_key, serial_limit) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_settle_key_insert INSTEAD OF INSERT ON esker_settle_key
BEGIN
    -- A job that has not begun makes room for one that comes before it.
    UPDATE esker_jobs SET state = 'waiting' WHERE state = 'pending' AND attempts = 0 AND id IN (SELECT job_id FROM esker_job_keys
        WHERE queue_id = NEW.queue_id AND serial_key = NEW.serial_key AND serial_limit = NEW.serial_limit AND waits = 0
            AND (run_at, job_id) > (SELECT run_at, job_id FROM esker_job_keys WHERE queue_id = NEW.queue_id
                AND serial_key = NEW.serial_key AND serial_limit = NEW.serial_limit AND waits = 1
                ORDER BY run_at, job_id LIMIT 1));
    UPDATE esker_job_keys SET waits = 1 WHERE queue_id = NEW.queue_id AND serial_key = NEW.serial_key
        AND serial_limit = NEW.serial_limit AND waits = 0 AND (SELECT state = 'waiting' FROM esker_jobs WHERE id = job_id);
    UPDATE esker_jobs SET state = 'pending' WHERE id IN (SELECT job_id FROM esker_job_keys WHERE queue_id = NEW.queue_id
        AND serial_key = NEW.serial_key AND serial_limit = NEW.serial_limit AND waits = 1 ORDER BY run_at, job_id
        LIMIT max(0, NEW.serial_limit - (SELECT count(*) FROM esker_job_keys WHERE queue_id = NEW.queue_id
            AND serial_key = NEW.serial_key AND serial_limit = NEW.serial_limit AND waits = 0)));
    UPDATE esker_job_keys SET waits = 0 WHERE job_id IN (SELECT job_id FROM esker_job_keys WHERE queue_id = NEW.queue_id
        AND serial_key = NEW.serial_key AND serial_limit = NEW.serial_limit AND waits = 1 ORDER BY run_at, job_id
        LIMIT max(0, NEW.serial_limit - (SELECT count(*) FROM esker_job_keys WHERE queue_id = NEW.queue_id
            AND serial_key = NEW.serial_key AND serial_limit = NEW.serial_limit AND waits = 0)));
END;
