-- additive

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
