-- Jobs remember crashes, and have idempotency keys.
ALTER TABLE esker_jobs ADD COLUMN crash TEXT;

CREATE TABLE esker_idempotency_keys (
    queue_id INTEGER NOT NULL,
    idempotency_key TEXT NOT NULL,
    job_id INTEGER NOT NULL,
    ttl_s INTEGER NOT NULL,
    has_ended INTEGER NOT NULL,
    due_at INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX esker_idempotency_keys_key ON esker_idempotency_keys (queue_id, idempotency_key);
CREATE INDEX esker_idempotency_keys_due ON esker_idempotency_keys (queue_id, due_at);
CREATE INDEX esker_idempotency_keys_job ON esker_idempotency_keys (job_id) WHERE NOT has_ended;

-- Older workers wrote the note of a redrive only when they replayed the job. They took a first attempt that
-- already had an error for a redrive, so the jobs that are before or in such an attempt get their notes here.
INSERT INTO esker_job_steps (job_id, name, created_at, answered_at, value, begin_order)
    SELECT job_id, substr(name, 1, length(name) - length('(fatal)')) || '(redriven)', redriven_at, redriven_at, value,
        (SELECT max(max(ifnull(begin_order, 0), ifnull(answer_order, 0))) + 1 FROM esker_job_steps WHERE job_id = id)
    FROM esker_job_steps JOIN (SELECT id, min(run_at, CAST(strftime('%s', 'now') AS INTEGER)) AS redriven_at
        FROM esker_jobs WHERE last_error IS NOT NULL AND attempts = iif(token IS NULL, 0, 1)) ON id = job_id
    WHERE name GLOB '* (fatal)' AND value = CAST('true' AS BLOB) AND answer_order IS NULL AND signal_order IS NULL
    ON CONFLICT DO NOTHING;
