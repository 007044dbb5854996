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
