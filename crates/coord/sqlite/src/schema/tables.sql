-- The tables of the job store. Times are unix seconds. Rows refer to a queue or a stream by its id, which is shorter
-- than its name. Upgrades append columns, so a new column goes last.

-- Streams

CREATE TABLE esker_streams (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    -- The newest offset ever assigned. Trims do not change it (CS-03).
    last_offset INTEGER NOT NULL DEFAULT 0,
    -- The offset to which the stream last jumped (CX-12).
    resumed_at INTEGER NOT NULL DEFAULT 0
) STRICT;

CREATE TABLE esker_stream_events (
    -- The stream's id in the bits from 40 up, the event's offset in the 40 bits below.
    stream_and_offset INTEGER PRIMARY KEY,
    created_at INTEGER NOT NULL,
    key TEXT,
    payload BLOB NOT NULL,
    -- The job, if this is a change in the journal of its queue.
    job_id INTEGER
) STRICT;

-- The streams that were deleted. Their rows in esker_streams stay, so that no offset is used twice (CS-19).
CREATE TABLE esker_deleted_streams (
    stream_id INTEGER PRIMARY KEY
) STRICT;

CREATE TABLE esker_consumers (
    stream_id INTEGER NOT NULL,
    consumer TEXT NOT NULL,
    saved_offset INTEGER NOT NULL,
    version INTEGER NOT NULL DEFAULT 1,
    paused INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (stream_id, consumer)
) STRICT, WITHOUT ROWID;

-- The last failure of a consumer that a worker runs, as JSON. It counts while the consumer is at `saved_offset` (CS-15).
CREATE TABLE esker_consumer_failures (
    stream_id INTEGER NOT NULL,
    consumer TEXT NOT NULL,
    saved_offset INTEGER NOT NULL,
    failure TEXT NOT NULL,
    PRIMARY KEY (stream_id, consumer)
) STRICT;

-- Queues

CREATE TABLE esker_queues (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    -- 1 if new jobs are in the queue's journal.
    keeps_journal INTEGER,
    -- Serial keys and tenants count among the queues that agree in this (CJ-65).
    key_space INTEGER GENERATED ALWAYS AS (iif(name GLOB '__alkstore_*' OR name GLOB 'hook.*', id, 0))
) STRICT;

CREATE TABLE esker_queue_settings (
    queue_id INTEGER PRIMARY KEY,
    -- `Gate` in Rust, as JSON, with the owners of the settings.
    gate TEXT NOT NULL
) STRICT;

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

-- The workers that have announced themselves (CI-12). `description` is `LiveWorker` in Rust, as JSON.
CREATE TABLE esker_workers (
    id INTEGER PRIMARY KEY,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL,
    description TEXT NOT NULL
) STRICT;

-- Jobs

-- One row with the newest id ever assigned to a job, so that no id is used twice.
CREATE TABLE esker_job_ids (
    last_id INTEGER NOT NULL,
    -- The existing job that the last enqueue in SQL has repeated, by its unique key or its idempotency key.
    standing_id INTEGER,
    -- The id up to which esker_removed_jobs lacks notes, after an upgrade, a copy or a restore (CJ-63).
    unknown_up_to INTEGER NOT NULL DEFAULT 0,
    -- The number of jobs that the last insert into esker_cancel_job has deleted.
    cancelled INTEGER NOT NULL DEFAULT 0
) STRICT;
-- The file may have jumped before it got these tables (DB-23).
INSERT INTO esker_job_ids SELECT jumped_to, NULL, jumped_to, 0 FROM esker_history;

-- The jobs of the last insert into esker_enqueue_jobs (CJ-25).
CREATE TABLE esker_batch_ids (
    position INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL
) STRICT;

-- The live jobs. Each pays for the indexes of this table, so they are few and small.
CREATE TABLE esker_jobs (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    run_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    -- These four are the claim. They are null while the job is pending. An expired claim stays until the next.
    claim_expires_at INTEGER,
    claimed_at INTEGER,
    token INTEGER,
    worker TEXT,
    max_attempts INTEGER NOT NULL,
    visibility_timeout_s INTEGER NOT NULL,
    backoff_base_s INTEGER NOT NULL,
    dead_letter_retention_s INTEGER,
    created_at INTEGER NOT NULL,
    expires_at INTEGER,
    -- The due time for which a schedule has enqueued the job.
    boundary INTEGER,
    last_error TEXT,
    -- pending, processing, final_attempt, expired_claim, or waiting for others with the serial key or the tenant.
    state TEXT NOT NULL DEFAULT 'pending',
    -- Null if the payload is in esker_job_payloads.
    payload BLOB,
    in_journal INTEGER,
    trace_context TEXT,
    -- The claim that has put the job in line in a fair queue, or 0. After a job has lost its turn, -1 keeps its place of the serial key.
    turn INTEGER NOT NULL DEFAULT 0,
    -- The steps that end the job's latest sleep, one in each line. Any value, even '', also means that the job
    -- has begun: it has snoozed, or was put back with steps.
    sleeps_on TEXT,
    -- The options that claims do not search by, as JSON.
    options TEXT,
    -- The crash that was stored with the end of the job's previous claim: 'process' or 'worker' (CJ-21).
    crash TEXT
) STRICT;
-- The jobs without a current claim, in the order in which workers claim them.
CREATE INDEX esker_jobs_claimable ON esker_jobs (queue_id, priority DESC, run_at, turn)
    WHERE state IN ('pending', 'expired_claim');
-- The jobs with a claim, even an expired one. Those with the same deadline are in the order of claims.
CREATE INDEX esker_jobs_claimed ON esker_jobs (queue_id, state, claim_expires_at, priority DESC, run_at)
    WHERE claim_expires_at IS NOT NULL;
CREATE INDEX esker_jobs_expiring ON esker_jobs (queue_id, state, expires_at) WHERE expires_at IS NOT NULL;

-- Large payloads have a table of their own, so that a claim rewrites a small row.
CREATE TABLE esker_job_payloads (
    job_id INTEGER PRIMARY KEY,
    payload BLOB NOT NULL
) STRICT;

-- The keys (CJ-12) and tenants (CQ-16) of jobs. They have a table of their own, so that other jobs cost nothing more.
CREATE TABLE esker_job_keys (
    job_id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    unique_key TEXT,
    -- 1 if the job keeps its unique key while it runs.
    key_until_done INTEGER,
    serial_key TEXT,
    serial_limit INTEGER,
    -- The start of the job, as long as it has not begun. With a tenant, it always follows the job's own.
    run_at INTEGER NOT NULL,
    -- 1 while others with the serial key come first, and 2 while the job is being deleted.
    waits INTEGER NOT NULL,
    -- The unique key after the job has given it up.
    former_key TEXT,
    has_turn INTEGER NOT NULL DEFAULT 0,
    tenant TEXT,
    tenant_limit INTEGER,
    -- 1 while the job lacks a place of its tenant, and 0 while it has one. Null without a tenant, and while the job
    -- waits for its serial key.
    tenant_waits INTEGER,
    -- That of the queue.
    key_space INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE UNIQUE INDEX esker_job_keys_unique ON esker_job_keys (queue_id, unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX esker_job_keys_serial ON esker_job_keys (serial_key, key_space, serial_limit, waits, run_at)
    WHERE serial_key IS NOT NULL;
CREATE INDEX esker_job_keys_tenant ON esker_job_keys (tenant, key_space, tenant_limit, tenant_waits, run_at)
    WHERE tenant_waits IS NOT NULL;
CREATE INDEX esker_job_keys_waiting ON esker_job_keys (queue_id, waits, run_at) WHERE waits = 1 OR tenant_waits = 1;
CREATE INDEX esker_job_keys_behind_tenant ON esker_job_keys (queue_id, tenant, tenant_limit, run_at) WHERE tenant_waits = 1;
CREATE INDEX esker_job_keys_by_tenant ON esker_job_keys (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX esker_job_keys_by_unique ON esker_job_keys (ifnull(unique_key, former_key))
    WHERE ifnull(unique_key, former_key) IS NOT NULL;
CREATE INDEX esker_job_keys_without_turn ON esker_job_keys (queue_id, run_at)
    WHERE ifnull(serial_key, tenant) IS NOT NULL AND waits = 0 AND has_turn = 0 AND tenant_waits IS NOT 1;

-- Idempotency keys outlive their jobs (CJ-32).
CREATE TABLE esker_idempotency_keys (
    queue_id INTEGER NOT NULL,
    idempotency_key TEXT NOT NULL,
    job_id INTEGER NOT NULL,
    -- How long the key outlives its job.
    ttl_s INTEGER NOT NULL,
    has_ended INTEGER NOT NULL,
    -- When the key expires if its job has ended, and otherwise when a worker checks that the job exists.
    due_at INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX esker_idempotency_keys_key ON esker_idempotency_keys (queue_id, idempotency_key);
CREATE INDEX esker_idempotency_keys_due ON esker_idempotency_keys (queue_id, due_at);
CREATE INDEX esker_idempotency_keys_job ON esker_idempotency_keys (job_id) WHERE NOT has_ended;

-- Claims whose jobs were cancelled. A worker that has left the acknowledgement to another program cannot tell otherwise
-- why its job is gone (CJ-23). Later cancellations delete the rows of expired claims.
CREATE TABLE esker_cancelled_claims (
    job_id INTEGER PRIMARY KEY,
    token INTEGER NOT NULL,
    expires_at INTEGER NOT NULL
) STRICT;
CREATE INDEX esker_cancelled_claims_expiry ON esker_cancelled_claims (expires_at);

-- The latest report of each job that has made one (CJ-26). The end of a job leaves its row, so that an acknowledgement
-- neither pays for reports nor conflicts with them. Instead, each new row checks the next few in the random `sweep_order`,
-- and deletes those whose jobs are gone.
CREATE TABLE esker_job_reports (
    job_id INTEGER PRIMARY KEY,
    sweep_order INTEGER NOT NULL,
    progress TEXT NOT NULL
) STRICT;
CREATE INDEX esker_job_reports_sweep ON esker_job_reports (sweep_order);

-- Dead jobs have a table of their own, so that claims do not meet them.
CREATE TABLE esker_dead_jobs (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    run_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    max_attempts INTEGER NOT NULL,
    visibility_timeout_s INTEGER NOT NULL,
    backoff_base_s INTEGER NOT NULL,
    dead_letter_retention_s INTEGER,
    created_at INTEGER NOT NULL,
    expires_at INTEGER,
    boundary INTEGER,
    last_error TEXT NOT NULL,
    died_at INTEGER NOT NULL,
    -- The end of the retention.
    delete_at INTEGER,
    payload BLOB NOT NULL,
    serial_key TEXT,
    serial_limit INTEGER,
    in_journal INTEGER,
    unique_key TEXT,
    key_until_done INTEGER,
    options TEXT,
    -- 1 if the job blocks its serial key (CJ-64).
    holds_key INTEGER,
    tenant TEXT
) STRICT;
CREATE INDEX esker_dead_jobs_queue ON esker_dead_jobs (queue_id);
CREATE INDEX esker_dead_jobs_holding ON esker_dead_jobs (serial_key, queue_id) WHERE holds_key;
CREATE INDEX esker_dead_jobs_by_tenant ON esker_dead_jobs (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX esker_dead_jobs_by_serial ON esker_dead_jobs (serial_key) WHERE serial_key IS NOT NULL;
CREATE INDEX esker_dead_jobs_by_unique ON esker_dead_jobs (unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX esker_dead_jobs_retention ON esker_dead_jobs (queue_id, delete_at) WHERE delete_at IS NOT NULL;
CREATE INDEX esker_dead_jobs_age ON esker_dead_jobs (queue_id, died_at) WHERE delete_at IS NULL;

-- The cancelled jobs among the newest ids, and the dead or kept ones that were deleted (CJ-63).
CREATE TABLE esker_removed_jobs (
    job_id INTEGER PRIMARY KEY,
    was_cancelled INTEGER NOT NULL
) STRICT;

-- The done jobs that are kept (CQ-17).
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
    payload BLOB NOT NULL,
    tenant TEXT
) STRICT;
CREATE INDEX esker_done_jobs_age ON esker_done_jobs (queue_id, done_at);
CREATE INDEX esker_done_jobs_by_tenant ON esker_done_jobs (tenant) WHERE tenant IS NOT NULL;
CREATE INDEX esker_done_jobs_by_serial ON esker_done_jobs (serial_key) WHERE serial_key IS NOT NULL;
CREATE INDEX esker_done_jobs_by_unique ON esker_done_jobs (unique_key) WHERE unique_key IS NOT NULL;

-- Workflows

-- `Step` in Rust explains the columns.
CREATE TABLE esker_job_steps (
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    deadline INTEGER,
    has_children INTEGER NOT NULL DEFAULT 0,
    -- JSON. Null while the step is awaited, and empty if the wait has timed out.
    value BLOB,
    answered_at INTEGER,
    begin_order INTEGER,
    answer_order INTEGER,
    signal_order INTEGER,
    timer TEXT,
    is_unreadable INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (job_id, name)
) STRICT;

CREATE TABLE esker_job_children (
    child_id INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    -- done, dead or cancelled. Null while the child lives.
    ended TEXT,
    -- The last report of the child.
    result BLOB
) STRICT;
CREATE INDEX esker_job_children_of_step ON esker_job_children (job_id, name, ended);

-- Locks

CREATE TABLE esker_locks (
    name TEXT PRIMARY KEY NOT NULL,
    -- The newest fence. The row stays after a release, so that the fence only grows (CL-03).
    fence INTEGER NOT NULL,
    owner TEXT,
    expires_at INTEGER NOT NULL,
    -- The lock's length, to which it is cut if the clock is set back.
    ttl INTEGER
) STRICT, WITHOUT ROWID;
CREATE INDEX esker_locks_held ON esker_locks (expires_at) WHERE owner IS NOT NULL;

-- The lines in which the waiters for locks take turns (CL-05).
CREATE TABLE esker_lock_waiters (
    name TEXT NOT NULL,
    waiter INTEGER NOT NULL,
    ticket INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    -- 1 from the moment a waiter of this line was overtaken, until this one's next request.
    is_absent INTEGER NOT NULL,
    PRIMARY KEY (name, waiter)
) STRICT, WITHOUT ROWID;
CREATE INDEX esker_lock_waiters_line ON esker_lock_waiters (name, ticket);
CREATE INDEX esker_lock_waiters_expiring ON esker_lock_waiters (expires_at);

-- Schedules and secrets

CREATE TABLE esker_schedules (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    spec TEXT NOT NULL,
    next_at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    priority INTEGER NOT NULL,
    expires_s INTEGER,
    max_attempts INTEGER NOT NULL,
    visibility_timeout_s INTEGER NOT NULL,
    backoff_base_s INTEGER NOT NULL,
    dead_letter_retention_s INTEGER,
    payload BLOB NOT NULL,
    -- The keys of the jobs, as JSON.
    keys TEXT,
    paused INTEGER NOT NULL DEFAULT 0,
    options TEXT
) STRICT;
CREATE INDEX esker_schedules_next ON esker_schedules (next_at) WHERE NOT paused;
CREATE INDEX esker_schedules_queue ON esker_schedules (queue, name);
CREATE INDEX esker_schedules_declared ON esker_schedules (name) WHERE options GLOB '*"declared_by":[[]*';

CREATE TABLE esker_secrets (
    name TEXT PRIMARY KEY,
    secret BLOB NOT NULL
) STRICT, WITHOUT ROWID;
