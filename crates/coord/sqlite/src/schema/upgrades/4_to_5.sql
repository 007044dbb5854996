-- Jobs have keys, and queues can keep journals.
ALTER TABLE esker_job_ids ADD COLUMN standing_id INTEGER;
ALTER TABLE esker_dead_jobs ADD COLUMN serial_key TEXT;
ALTER TABLE esker_dead_jobs ADD COLUMN serial_limit INTEGER;
ALTER TABLE esker_schedules ADD COLUMN keys TEXT;
ALTER TABLE esker_jobs ADD COLUMN in_journal INTEGER;
ALTER TABLE esker_jobs ADD COLUMN trace_context TEXT;
ALTER TABLE esker_dead_jobs ADD COLUMN in_journal INTEGER;
ALTER TABLE esker_queues ADD COLUMN keeps_journal INTEGER;
ALTER TABLE esker_stream_events ADD COLUMN job_id INTEGER;
CREATE TABLE esker_job_keys (
    job_id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    unique_key TEXT,
    key_until_done INTEGER,
    serial_key TEXT,
    serial_limit INTEGER,
    run_at INTEGER NOT NULL,
    waits INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX esker_job_keys_unique ON esker_job_keys (queue_id, unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX esker_job_keys_serial ON esker_job_keys (queue_id, serial_key, serial_limit, waits, run_at)
    WHERE serial_key IS NOT NULL;
