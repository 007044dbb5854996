-- Queues have settings, schedules pause, and jobs snooze, take turns and have steps.

-- The claim that has put the job in line in a fair queue, or 0.
ALTER TABLE esker_jobs ADD COLUMN turn INTEGER NOT NULL DEFAULT 0;
-- The steps that end the job's latest sleep, one in each line. Any value, even '', also means that the job
-- has begun: it has snoozed, or was put back with steps.
ALTER TABLE esker_jobs ADD COLUMN sleeps_on TEXT;
DROP INDEX IF EXISTS esker_jobs_claimable;
CREATE INDEX esker_jobs_claimable ON esker_jobs (queue_id, priority DESC, run_at, turn) WHERE state IN ('pending', 'expired_claim');
-- The unique key after the job has given it up.
ALTER TABLE esker_job_keys ADD COLUMN former_key TEXT;
ALTER TABLE esker_job_keys ADD COLUMN has_turn INTEGER NOT NULL DEFAULT 0;
CREATE INDEX esker_job_keys_without_turn ON esker_job_keys (queue_id, run_at)
    WHERE serial_key IS NOT NULL AND waits = 0 AND has_turn = 0;
ALTER TABLE esker_dead_jobs ADD COLUMN unique_key TEXT;
ALTER TABLE esker_dead_jobs ADD COLUMN key_until_done INTEGER;
ALTER TABLE esker_schedules ADD COLUMN paused INTEGER NOT NULL DEFAULT 0;

CREATE TABLE esker_queue_settings (
    queue_id INTEGER PRIMARY KEY,
    -- The settings and what they remember, as JSON.
    gate TEXT NOT NULL
) STRICT;
CREATE TABLE esker_job_steps (
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    deadline INTEGER,
    has_children INTEGER NOT NULL DEFAULT 0,
    -- JSON. Null while the step is awaited, and empty if the wait has timed out.
    value BLOB,
    PRIMARY KEY (job_id, name)
) STRICT;
CREATE TABLE esker_job_children (
    child_id INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    -- done, dead or cancelled. Null while the child lives.
    ended TEXT
) STRICT;
CREATE INDEX esker_job_children_of_step ON esker_job_children (job_id, name, ended);
