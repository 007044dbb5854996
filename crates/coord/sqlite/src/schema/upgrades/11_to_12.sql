-- Jobs have options and tenants, steps have orders, and queues keep done jobs and their activity.
ALTER TABLE esker_jobs ADD COLUMN options TEXT;
ALTER TABLE esker_dead_jobs ADD COLUMN options TEXT;
ALTER TABLE esker_schedules ADD COLUMN options TEXT;

ALTER TABLE esker_job_keys ADD COLUMN tenant TEXT;
ALTER TABLE esker_job_keys ADD COLUMN tenant_limit INTEGER;
ALTER TABLE esker_job_keys ADD COLUMN tenant_waits INTEGER;
CREATE INDEX esker_job_keys_tenant ON esker_job_keys (queue_id, tenant_waits, tenant, run_at) WHERE tenant_waits IS NOT NULL;
DROP INDEX esker_job_keys_without_turn;
CREATE INDEX esker_job_keys_without_turn ON esker_job_keys (queue_id, run_at)
    WHERE ifnull(serial_key, tenant) IS NOT NULL AND waits = 0 AND has_turn = 0 AND tenant_waits IS NOT 1;

ALTER TABLE esker_job_steps ADD COLUMN answered_at INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN begin_order INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN answer_order INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN signal_order INTEGER;
ALTER TABLE esker_job_steps ADD COLUMN timer TEXT;
ALTER TABLE esker_job_steps ADD COLUMN is_unreadable INTEGER NOT NULL DEFAULT 0;
ALTER TABLE esker_job_children ADD COLUMN result BLOB;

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

CREATE TABLE esker_queue_activity (
    queue_id INTEGER NOT NULL,
    slot INTEGER NOT NULL,
    minute INTEGER NOT NULL,
    done INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    longest_wait_s INTEGER NOT NULL,
    PRIMARY KEY (queue_id, slot)
) STRICT, WITHOUT ROWID;
