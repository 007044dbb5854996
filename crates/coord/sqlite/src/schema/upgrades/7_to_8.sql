-- Queues have settings, schedules pause, and jobs snooze, take turns and have steps.
ALTER TABLE esker_jobs ADD COLUMN turn INTEGER NOT NULL DEFAULT 0;
ALTER TABLE esker_jobs ADD COLUMN sleeps_on TEXT;
DROP INDEX IF EXISTS esker_jobs_claimable;
CREATE INDEX esker_jobs_claimable ON esker_jobs (queue_id, priority DESC, run_at, turn) WHERE state IN ('pending', 'expired_claim');
ALTER TABLE esker_job_keys ADD COLUMN former_key TEXT;
ALTER TABLE esker_job_keys ADD COLUMN has_turn INTEGER NOT NULL DEFAULT 0;
CREATE INDEX esker_job_keys_without_turn ON esker_job_keys (queue_id, run_at)
    WHERE serial_key IS NOT NULL AND waits = 0 AND has_turn = 0;
ALTER TABLE esker_dead_jobs ADD COLUMN unique_key TEXT;
ALTER TABLE esker_dead_jobs ADD COLUMN key_until_done INTEGER;
ALTER TABLE esker_schedules ADD COLUMN paused INTEGER NOT NULL DEFAULT 0;

CREATE TABLE esker_queue_settings (
    queue_id INTEGER PRIMARY KEY,
    gate TEXT NOT NULL
) STRICT;
CREATE TABLE esker_job_steps (
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    deadline INTEGER,
    has_children INTEGER NOT NULL DEFAULT 0,
    value BLOB,
    PRIMARY KEY (job_id, name)
) STRICT;
CREATE TABLE esker_job_children (
    child_id INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    ended TEXT
) STRICT;
CREATE INDEX esker_job_children_of_step ON esker_job_children (job_id, name, ended);
