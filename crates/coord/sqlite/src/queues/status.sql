-- The views that show a job.

-- The state of a job and its result (CJ-24). Ask for one id.
CREATE VIEW esker_job_status (id, queue, state, payload, attempts, created_at, ended_at, last_error, result) AS
    SELECT j.id, q.name, iif(j.state IN ('processing', 'final_attempt', 'expired_claim'), 'running', 'pending'),
        ifnull(j.payload, (SELECT p.payload FROM esker_job_payloads p WHERE p.job_id = j.id)), j.attempts, j.created_at, NULL, j.last_error, NULL
    FROM esker_jobs j JOIN esker_queues q ON q.id = j.queue_id
    UNION ALL SELECT d.id, q.name, 'dead', d.payload, d.attempts, d.created_at, d.died_at, d.last_error, NULL
    FROM esker_dead_jobs d JOIN esker_queues q ON q.id = d.queue_id
    UNION ALL SELECT d.id, q.name, 'done', d.payload, d.attempts, d.created_at, d.done_at, d.last_error,
        (SELECT CAST(s.value AS TEXT) FROM esker_job_steps s WHERE s.job_id = d.id AND s.name = '(result)')
    FROM esker_done_jobs d JOIN esker_queues q ON q.id = d.queue_id;

-- The latest report of a job (CJ-26).
CREATE VIEW esker_job_progress (id, progress) AS SELECT job_id, progress FROM esker_job_reports
    WHERE EXISTS (SELECT 1 FROM esker_jobs WHERE id = job_id) OR EXISTS (SELECT 1 FROM esker_dead_jobs WHERE id = job_id)
        OR EXISTS (SELECT 1 FROM esker_done_jobs WHERE id = job_id);

-- Each new report deletes a few whose jobs are gone.
CREATE TRIGGER esker_job_reports_insert AFTER INSERT ON esker_job_reports
BEGIN
    DELETE FROM esker_job_reports
        WHERE job_id IN (SELECT job_id FROM esker_job_reports WHERE sweep_order > NEW.sweep_order ORDER BY sweep_order LIMIT 8)
            AND NOT EXISTS (SELECT 1 FROM esker_job_progress WHERE id = job_id);
END;

-- `AbsenceReason` in Rust explains the notes about removed jobs (CJ-63).
CREATE TRIGGER esker_removed_jobs_insert AFTER INSERT ON esker_removed_jobs
BEGIN
    DELETE FROM esker_removed_jobs WHERE job_id < NEW.job_id - 1000000;
END;

CREATE TRIGGER esker_dead_jobs_delete AFTER DELETE ON esker_dead_jobs
WHEN NOT EXISTS (SELECT 1 FROM esker_jobs WHERE id = OLD.id)
BEGIN
    INSERT INTO esker_removed_jobs VALUES (OLD.id, false) ON CONFLICT DO NOTHING;
END;
