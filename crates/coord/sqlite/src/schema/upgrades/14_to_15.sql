-- additive

-- The crash that was stored with the end of the job's previous claim: 'process' or 'worker' (CJ-21).
ALTER TABLE esker_jobs ADD COLUMN crash TEXT;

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

-- A dead job lives again, or is gone. This replaces the trigger of workflows/steps.sql, so that the redrives of older
-- programs are noted too. A second trigger would slow down every purge.
DROP TRIGGER esker_dead_jobs_leave_steps;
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

-- An older program redrives from a step before it deletes the later steps, and does not know the new notes.
-- One that stayed would give a step its attempts twice.
CREATE TRIGGER esker_job_steps_forget_redrive AFTER DELETE ON esker_job_steps
WHEN OLD.answer_order IS NULL AND OLD.signal_order IS NULL AND OLD.name GLOB '* (fatal)'
BEGIN
    DELETE FROM esker_job_steps WHERE job_id = OLD.job_id AND answer_order IS NULL AND signal_order IS NULL
        AND name = substr(OLD.name, 1, length(OLD.name) - length('(fatal)')) || '(redriven)';
END;

-- Older workers wrote the note of a redrive only when they replayed the job. They took a first attempt that
-- already had an error for a redrive, so the jobs that are before or in such an attempt get their notes here.
INSERT INTO esker_note_redrive SELECT id, min(run_at, CAST(strftime('%s', 'now') AS INTEGER)) FROM esker_jobs
    WHERE last_error IS NOT NULL AND attempts = iif(token IS NULL, 0, 1);
