-- The views for the steps of jobs (CP-*).

-- Wakes a job that sleeps on a step, if the step has an answer. `sleeps_on` has one name in each line.
CREATE VIEW esker_wake_job (id, name, woken_at) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_wake_job_insert INSTEAD OF INSERT ON esker_wake_job
WHEN (SELECT token IS NULL AND run_at > NEW.woken_at AND instr(char(10) || sleeps_on || char(10), char(10) || NEW.name || char(10))
        FROM esker_jobs WHERE id = NEW.id)
    AND (SELECT value IS NOT NULL OR has_children
            AND NOT EXISTS (SELECT 1 FROM esker_job_children WHERE job_id = NEW.id AND name = NEW.name AND ended IS NULL)
        FROM esker_job_steps WHERE job_id = NEW.id AND name = NEW.name)
BEGIN
    UPDATE esker_jobs SET run_at = NEW.woken_at WHERE id = NEW.id;
    INSERT INTO esker_rejoin_tenant VALUES (NEW.id);
    INSERT INTO esker_wakes (origin, channel)
        SELECT 0, '__alkstore_queue:' || q.name FROM esker_jobs j JOIN esker_queues q ON q.id = j.queue_id WHERE j.id = NEW.id;
END;

-- Tells a job's parent of its end, and forgets its steps unless it is dead or kept as done.
CREATE VIEW esker_end_steps (id, ended, ended_at) AS SELECT NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_end_steps_insert INSTEAD OF INSERT ON esker_end_steps
BEGIN
    UPDATE esker_job_children SET ended = NEW.ended WHERE child_id = NEW.id;
    INSERT INTO esker_wake_job SELECT job_id, name, NEW.ended_at FROM esker_job_children WHERE child_id = NEW.id;
    DELETE FROM esker_job_steps
        WHERE job_id = NEW.id AND NEW.ended <> 'dead' AND NOT EXISTS (SELECT 1 FROM esker_done_jobs WHERE id = NEW.id);
    DELETE FROM esker_job_children
        WHERE job_id = NEW.id AND NEW.ended <> 'dead' AND NOT EXISTS (SELECT 1 FROM esker_done_jobs WHERE id = NEW.id);
END;

CREATE TRIGGER esker_done_jobs_leave_steps AFTER DELETE ON esker_done_jobs
BEGIN
    DELETE FROM esker_job_steps WHERE job_id = OLD.id;
    DELETE FROM esker_job_children WHERE job_id = OLD.id;
    INSERT INTO esker_removed_jobs VALUES (OLD.id, false) ON CONFLICT DO NOTHING;
END;

-- Adds a step that a handler has saved or spawned. A job that has its attempts for each step gets them back (CP-11).
CREATE VIEW esker_add_step (id, name, value, created_at, given_order, is_answer) AS SELECT NULL, NULL, NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_add_step_insert INSTEAD OF INSERT ON esker_add_step
BEGIN
    INSERT INTO esker_job_steps (job_id, name, created_at, has_children, value, answered_at, begin_order, answer_order)
        SELECT NEW.id, NEW.name, NEW.created_at, NEW.value IS NULL, NEW.value, iif(NEW.value IS NULL, NULL, NEW.created_at),
            number, iif(NEW.is_answer AND NEW.value IS NOT NULL, number, NULL)
        FROM (SELECT ifnull(NEW.given_order, (SELECT ifnull(max(ifnull(answer_order, begin_order)), 0) + 1
            FROM esker_job_steps WHERE job_id = NEW.id)) AS number);
    UPDATE esker_jobs SET attempts = 1, state = iif(expires_at <= claim_expires_at + 1, 'final_attempt', 'processing')
        WHERE id = NEW.id AND attempts > 1 AND json_extract(options, '$.attempts_per_step');
END;

-- Notes a redrive for each of a job's fatal errors that has had none (CP-15). `Note` in Rust has the names.
CREATE VIEW esker_note_redrive (id, redriven_at) AS SELECT NULL, NULL WHERE false;
CREATE TRIGGER esker_note_redrive_insert INSTEAD OF INSERT ON esker_note_redrive WHEN NEW.redriven_at IS NOT NULL
BEGIN
    INSERT INTO esker_job_steps (job_id, name, created_at, answered_at, value, begin_order)
        SELECT job_id, substr(name, 1, length(name) - length('(fatal)')) || '(redriven)',
            NEW.redriven_at, NEW.redriven_at, value,
            (SELECT max(max(ifnull(begin_order, 0), ifnull(answer_order, 0))) + 1
                FROM esker_job_steps WHERE job_id = NEW.id)
        FROM esker_job_steps
        WHERE job_id = NEW.id AND name GLOB '* (fatal)' AND value = CAST('true' AS BLOB)
            AND answer_order IS NULL AND signal_order IS NULL
        ON CONFLICT DO NOTHING;
END;

-- A dead job lives again, or is gone.
CREATE TRIGGER esker_dead_jobs_leave_steps AFTER DELETE ON esker_dead_jobs
WHEN EXISTS (SELECT 1 FROM esker_job_steps) AND (EXISTS (SELECT 1 FROM esker_job_steps WHERE job_id = OLD.id)
    OR EXISTS (SELECT 1 FROM esker_job_children WHERE child_id = OLD.id))
BEGIN
    UPDATE esker_job_children SET ended = NULL
        WHERE child_id = OLD.id AND EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id);
    DELETE FROM esker_job_steps
        WHERE job_id = OLD.id AND NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id);
    DELETE FROM esker_job_children
        WHERE job_id = OLD.id AND NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id);
    INSERT INTO esker_note_redrive VALUES (OLD.id, (SELECT run_at FROM esker_jobs WHERE id = OLD.id));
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
    INSERT INTO esker_add_step VALUES (NEW.id, NEW.name, CAST(NEW.value AS BLOB), CAST(strftime('%s', 'now') AS INTEGER), NULL, false);
END;

-- The time from which each step refuses a signal.
CREATE VIEW esker_closing_steps (job_id, name, closed_at) AS
    SELECT job_id, name, iif(value IS NOT NULL OR has_children, -9223372036854775808, deadline) FROM esker_job_steps WHERE NOT is_unreadable;

CREATE VIEW esker_signal_job (id, name, value, sent_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_signal_job_insert INSTEAD OF INSERT ON esker_signal_job
BEGIN
    INSERT INTO esker_check_step VALUES (NEW.name, NEW.value);
    SELECT RAISE(ABORT, 'the signal comes too late: the job has ended, has a signal with this name, or no longer waits')
        WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = NEW.id
                UNION ALL SELECT 1 FROM esker_dead_jobs JOIN esker_job_steps ON job_id = id WHERE id = NEW.id AND name = NEW.name AND is_unreadable)
            OR (SELECT closed_at <= ifnull(NEW.sent_at, CAST(strftime('%s', 'now') AS INTEGER))
                FROM esker_closing_steps WHERE job_id = NEW.id AND name = NEW.name);
    INSERT INTO esker_store_signal VALUES (NEW.id, NEW.name, NEW.value, ifnull(NEW.sent_at, CAST(strftime('%s', 'now') AS INTEGER)));
END;

CREATE VIEW esker_send_to_job (id, name, value, sent_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_send_to_job_insert INSTEAD OF INSERT ON esker_send_to_job
BEGIN
    INSERT INTO esker_check_step VALUES (NEW.name, NEW.value);
    SELECT RAISE(ABORT, 'the signal comes too late: the job is done, or was cancelled')
        WHERE NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = NEW.id UNION ALL SELECT 1 FROM esker_dead_jobs WHERE id = NEW.id);
    INSERT INTO esker_store_signal SELECT NEW.id, slot, NEW.value, sent_at FROM (
        WITH RECURSIVE slots (number, slot, sent_at) AS (SELECT 1, NEW.name, ifnull(NEW.sent_at, CAST(strftime('%s', 'now') AS INTEGER))
            UNION ALL SELECT number + 1, NEW.name || '#' || (number + 1), sent_at FROM slots
                WHERE (SELECT value IS NOT NULL OR has_children OR deadline <= sent_at FROM esker_job_steps WHERE job_id = NEW.id AND name = slot))
        SELECT * FROM slots ORDER BY number DESC LIMIT 1);
END;

CREATE VIEW esker_store_signal (id, name, value, sent_at) AS SELECT NULL, NULL, NULL, NULL WHERE false;
CREATE TRIGGER esker_store_signal_insert INSTEAD OF INSERT ON esker_store_signal
BEGIN
    INSERT INTO esker_job_steps (job_id, name, created_at, answered_at, value, signal_order)
        VALUES (NEW.id, NEW.name, NEW.sent_at, NEW.sent_at, CAST(NEW.value AS BLOB),
            (SELECT ifnull(max(signal_order), 0) + 1 FROM esker_job_steps WHERE job_id = NEW.id))
        ON CONFLICT DO UPDATE SET value = excluded.value, answered_at = excluded.answered_at, is_unreadable = 0,
            signal_order = iif(value IS NULL, excluded.signal_order, signal_order);
    INSERT INTO esker_wake_job VALUES (NEW.id, NEW.name, NEW.sent_at);
END;
