-- Gives the tables their names with the prefix esker_, and the jobs a state with a name. Tables are renamed, not copied.

-- The database handle has a table for wakes of its own.
DROP TABLE IF EXISTS coord_wake;

ALTER TABLE coord_stream RENAME TO esker_streams;
ALTER TABLE esker_streams RENAME COLUMN last TO last_offset;
ALTER TABLE coord_event RENAME TO esker_stream_events;
ALTER TABLE esker_stream_events RENAME COLUMN place TO stream_and_offset;
ALTER TABLE coord_consumer RENAME TO esker_consumers;
ALTER TABLE esker_consumers RENAME COLUMN stream TO stream_id;
ALTER TABLE esker_consumers RENAME COLUMN name TO consumer;
ALTER TABLE esker_consumers RENAME COLUMN position TO saved_offset;

ALTER TABLE coord_queue RENAME TO esker_queues;
ALTER TABLE coord_job_id RENAME TO esker_job_ids;
ALTER TABLE esker_job_ids RENAME COLUMN last TO last_id;

-- Changed in place: a new table would lose the app's own references to jobs, and its indexes and triggers.
DROP INDEX coord_job_ready;
DROP INDEX coord_job_flight;
DROP INDEX coord_job_expiry;
ALTER TABLE coord_job RENAME TO esker_jobs;
ALTER TABLE esker_jobs RENAME COLUMN queue TO queue_id;
ALTER TABLE esker_jobs RENAME COLUMN deadline TO claim_expires_at;
ALTER TABLE esker_jobs RENAME COLUMN visibility_timeout TO visibility_timeout_s;
ALTER TABLE esker_jobs RENAME COLUMN backoff_base TO backoff_base_s;
ALTER TABLE esker_jobs RENAME COLUMN retention TO dead_letter_retention_s;
-- The payload stays the last column, so that no other is read behind it.
ALTER TABLE esker_jobs RENAME COLUMN payload TO old_payload;
ALTER TABLE esker_jobs ADD COLUMN state TEXT NOT NULL DEFAULT 'pending';
ALTER TABLE esker_jobs ADD COLUMN payload BLOB;
UPDATE esker_jobs SET
    state = CASE flight
        WHEN 0 THEN 'pending'
        WHEN 1 THEN 'processing'
        WHEN 2 THEN 'final_attempt'
        WHEN 3 THEN 'expired_claim'
    END,
    payload = old_payload;
ALTER TABLE esker_jobs DROP COLUMN flight;
ALTER TABLE esker_jobs DROP COLUMN old_payload;
CREATE INDEX esker_jobs_claimable ON esker_jobs (queue_id, priority DESC, run_at)
    WHERE state IN ('pending', 'expired_claim');
CREATE INDEX esker_jobs_claimed ON esker_jobs (queue_id, state, claim_expires_at) WHERE claim_expires_at IS NOT NULL;
CREATE INDEX esker_jobs_expiring ON esker_jobs (queue_id, state, expires_at) WHERE expires_at IS NOT NULL;
ALTER TABLE coord_payload RENAME TO esker_job_payloads;
ALTER TABLE esker_job_payloads RENAME COLUMN job TO job_id;

DROP INDEX coord_dead_queue;
DROP INDEX coord_dead_retention;
ALTER TABLE coord_dead RENAME TO esker_dead_jobs;
ALTER TABLE esker_dead_jobs RENAME COLUMN queue TO queue_id;
ALTER TABLE esker_dead_jobs RENAME COLUMN visibility_timeout TO visibility_timeout_s;
ALTER TABLE esker_dead_jobs RENAME COLUMN backoff_base TO backoff_base_s;
ALTER TABLE esker_dead_jobs RENAME COLUMN retention TO dead_letter_retention_s;
ALTER TABLE esker_dead_jobs RENAME COLUMN kept_until TO delete_at;
CREATE INDEX esker_dead_jobs_queue ON esker_dead_jobs (queue_id);
CREATE INDEX esker_dead_jobs_retention ON esker_dead_jobs (queue_id, delete_at) WHERE delete_at IS NOT NULL;

DROP INDEX coord_lock_held;
ALTER TABLE coord_lock RENAME TO esker_locks;
CREATE INDEX esker_locks_held ON esker_locks (expires_at) WHERE owner IS NOT NULL;

DROP INDEX coord_schedule_next;
ALTER TABLE coord_schedule RENAME TO esker_schedules;
ALTER TABLE esker_schedules RENAME COLUMN every TO every_s;
ALTER TABLE esker_schedules RENAME COLUMN next TO next_at;
ALTER TABLE esker_schedules RENAME COLUMN expires TO expires_s;
ALTER TABLE esker_schedules RENAME COLUMN visibility_timeout TO visibility_timeout_s;
ALTER TABLE esker_schedules RENAME COLUMN backoff_base TO backoff_base_s;
ALTER TABLE esker_schedules RENAME COLUMN retention TO dead_letter_retention_s;
CREATE INDEX esker_schedules_next ON esker_schedules (next_at);
