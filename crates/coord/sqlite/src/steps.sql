-- The views for the steps of jobs (CP-*). What plain.sql says of its views holds for these too.

-- Wakes a job that sleeps on a step, if the step has an answer.
CREATE VIEW esker_wake_job (id, name, woken_at) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_wake_job_insert INSTEAD OF INSERT ON esker_wake_job
WHEN (SELECT token IS NULL AND sleeps_on = NEW.name AND run_at > NEW.woken_at FROM esker_jobs WHERE id = NEW.id)
    AND (SELECT value IS NOT NULL OR has_children
            AND NOT EXISTS (SELECT 1 FROM esker_job_children WHERE job_id = NEW.id AND name = NEW.name AND ended IS NULL)
        FROM esker_job_steps WHERE job_id = NEW.id AND name = NEW.name)
BEGIN
    UPDATE esker_jobs SET run_at = NEW.woken_at WHERE id = NEW.id;
    INSERT INTO esker_wakes (origin, channel)
        SELECT 0, '__alkstore_queue:' || q.name FROM esker_jobs j JOIN esker_queues q ON q.id = j.queue_id WHERE j.id = NEW.id;
END;

-- Tells a job's parent of its end, and forgets its steps unless it is dead.
CREATE VIEW esker_end_steps (id, ended, ended_at) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_end_steps_insert INSTEAD OF INSERT ON esker_end_steps
BEGIN
    UPDATE esker_job_children SET ended = NEW.ended WHERE child_id = NEW.id;
    INSERT INTO esker_wake_job SELECT job_id, name, NEW.ended_at FROM esker_job_children WHERE child_id = NEW.id;
    DELETE FROM esker_job_steps WHERE job_id = NEW.id AND NEW.ended <> 'dead';
    DELETE FROM esker_job_children WHERE job_id = NEW.id AND NEW.ended <> 'dead';
END;

-- A dead job lives again, or is gone.
CREATE TRIGGER esker_dead_jobs_leave_steps AFTER DELETE ON esker_dead_jobs WHEN EXISTS (SELECT 1 FROM esker_job_steps)
BEGIN
    UPDATE esker_job_children SET ended = NULL WHERE child_id = OLD.id AND EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id);
    DELETE FROM esker_job_steps WHERE job_id = OLD.id AND NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id);
    DELETE FROM esker_job_children WHERE job_id = OLD.id AND NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id);
END;

CREATE VIEW esker_check_step (name, value) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_check_step_insert INSTEAD OF INSERT ON esker_check_step
BEGIN
    INSERT INTO esker_check_name (name) VALUES (NEW.name);
    SELECT RAISE(ABORT, 'the value of a step must be JSON of at most 1 MiB')
        WHERE NEW.value IS NULL OR length(CAST(NEW.value AS BLOB)) > 1048576 OR NOT json_valid(CAST(NEW.value AS TEXT));
END;

CREATE VIEW esker_saved_step (id, name, value) AS
    SELECT job_id, name, CAST(value AS TEXT) FROM esker_job_steps WHERE length(value) > 0;

CREATE VIEW esker_save_step (id, token, name, value) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_save_step_insert INSTEAD OF INSERT ON esker_save_step
BEGIN
    INSERT INTO esker_check_step VALUES (NEW.name, NEW.value);
    SELECT RAISE(ABORT, 'the step was not saved: the job has no valid claim with this token; roll the transaction back')
        WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = NEW.id AND token = NEW.token
            AND claim_expires_at >= CAST(strftime('%s', 'now') AS INTEGER));
    SELECT RAISE(ABORT, 'the step was saved already; roll the transaction back')
        FROM esker_job_steps WHERE job_id = NEW.id AND name = NEW.name;
    INSERT INTO esker_job_steps (job_id, name, created_at, value)
        VALUES (NEW.id, NEW.name, CAST(strftime('%s', 'now') AS INTEGER), CAST(NEW.value AS BLOB));
END;

CREATE VIEW esker_signal_job (id, name, value, sent_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_signal_job_insert INSTEAD OF INSERT ON esker_signal_job
BEGIN
    INSERT INTO esker_check_step VALUES (NEW.name, NEW.value);
    SELECT RAISE(ABORT, 'the signal comes too late: the job has ended, has a signal with this name, or no longer waits')
        WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = NEW.id)
            OR (SELECT value IS NOT NULL OR has_children
                    OR deadline <= ifnull(NEW.sent_at, CAST(strftime('%s', 'now') AS INTEGER))
                FROM esker_job_steps WHERE job_id = NEW.id AND name = NEW.name);
    INSERT INTO esker_job_steps (job_id, name, created_at, value)
        VALUES (NEW.id, NEW.name, ifnull(NEW.sent_at, CAST(strftime('%s', 'now') AS INTEGER)),
            CAST(NEW.value AS BLOB))
        ON CONFLICT DO UPDATE SET value = excluded.value;
    INSERT INTO esker_wake_job
        VALUES (NEW.id, NEW.name, ifnull(NEW.sent_at, CAST(strftime('%s', 'now') AS INTEGER)));
END;
