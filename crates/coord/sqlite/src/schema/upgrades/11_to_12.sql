
-- The options that claims do not search by, as JSON. `JobExtras` in Rust lists them.
ALTER TABLE esker_jobs ADD COLUMN options TEXT;
ALTER TABLE esker_dead_jobs ADD COLUMN options TEXT;
ALTER TABLE esker_schedules ADD COLUMN options TEXT;

-- Tenants (CQ-16). `tenant_waits` is 1 while a job lacks a place of its tenant, and 0 while it has one. It is null without a tenant, and
-- while the job waits for its serial key. For a job with a tenant, `run_at` follows the job's own.
ALTER TABLE esker_job_keys ADD COLUMN tenant TEXT;
ALTER TABLE esker_job_keys ADD COLUMN tenant_limit INTEGER;
ALTER TABLE esker_job_keys ADD COLUMN tenant_waits INTEGER;
CREATE INDEX esker_job_keys_tenant ON esker_job_keys (queue_id, tenant_waits, tenant, run_at) WHERE tenant_waits IS NOT NULL;
DROP INDEX esker_job_keys_without_turn;
CREATE INDEX esker_job_keys_without_turn ON esker_job_keys (queue_id, run_at)
    WHERE ifnull(serial_key, tenant) IS NOT NULL AND waits = 0 AND has_turn = 0 AND tenant_waits IS NOT 1;

-- `Step` in Rust explains these.
ALTER TABLE esker_job_steps ADD COLUMN answered_at INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN begin_order INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN answer_order INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN signal_order INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN timer TEXT;
ALTER TABLE esker_job_steps ADD COLUMN is_unreadable INTEGER NOT NULL DEFAULT 0;
-- The last report of the child.
ALTER TABLE esker_job_children ADD COLUMN result BLOB;

-- The done jobs of queues that keep them (CQ-17).
CREATE TABLE esker_done_jobs (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    done_at INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    run_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    max_attempts INTEGER NOT NULL,
    visibility_timeout_s INTEGER NOT NULL,
    backoff_base_s INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    last_error TEXT,
    unique_key TEXT,
    serial_key TEXT,
    serial_limit INTEGER,
    options TEXT,
    payload BLOB NOT NULL
) STRICT;
CREATE INDEX esker_done_jobs_age ON esker_done_jobs (queue_id, done_at);
CREATE INDEX esker_dead_jobs_age ON esker_dead_jobs (queue_id, died_at) WHERE delete_at IS NULL;

-- What workers have done in each minute. A minute takes the slot of the same minute on earlier days.
CREATE TABLE esker_queue_activity (
    queue_id INTEGER NOT NULL,
    slot INTEGER NOT NULL,
    minute INTEGER NOT NULL,
    done INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    longest_wait_s INTEGER NOT NULL,
    PRIMARY KEY (queue_id, slot)
) STRICT, WITHOUT ROWID;

-- The views are made again. Older files have none.
DROP VIEW IF EXISTS esker_take_key;
DROP VIEW IF EXISTS esker_settle_key;
DROP VIEW IF EXISTS esker_ack_job;
DROP VIEW IF EXISTS esker_check_name;
DROP VIEW IF EXISTS esker_newest_job;
DROP VIEW IF EXISTS esker_enqueue_job;
DROP VIEW IF EXISTS esker_add_job;
DROP VIEW IF EXISTS esker_enqueue_delivery;
DROP VIEW IF EXISTS esker_newest_event;
DROP VIEW IF EXISTS esker_publish_event;
DROP VIEW IF EXISTS esker_notify_listeners;
DROP VIEW IF EXISTS esker_saved_offset;
DROP VIEW IF EXISTS esker_save_offset;
DROP VIEW IF EXISTS esker_new_events;
DROP VIEW IF EXISTS esker_wake_job;
DROP VIEW IF EXISTS esker_end_steps;
DROP VIEW IF EXISTS esker_check_step;
DROP VIEW IF EXISTS esker_saved_step;
DROP VIEW IF EXISTS esker_save_step;
DROP VIEW IF EXISTS esker_signal_job;
DROP VIEW IF EXISTS esker_add_change;
DROP TRIGGER IF EXISTS esker_dead_jobs_leave_steps;
