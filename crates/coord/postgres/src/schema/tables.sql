-- The first coordination tables. A new store also runs the upgrades that `schema.rs` appends, so later columns,
-- tables and indexes are defined and explained in `upgrades/`.
--
-- Times are unix seconds. Free text of callers is escaped, because Postgres stores no NUL.

-- The newest offset of each stream. A row is locked from the assignment of its offsets to the commit.
CREATE TABLE {schema}.streams (
    name text COLLATE "C" PRIMARY KEY,
    last_offset bigint NOT NULL
) WITH (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

CREATE TABLE {schema}.stream_events (
    stream text COLLATE "C" NOT NULL,
    event_offset bigint NOT NULL,
    created_at bigint NOT NULL,
    key text,
    payload bytea NOT NULL,
    -- The job, if this is a change in the journal of its queue.
    job_id bigint,
    PRIMARY KEY (stream, event_offset)
);

-- Events that a transaction has published and left for its commit, which assigns their offsets. Committed rows are rare: the
-- trigger in `plain.sql` moves them in the commit itself.
CREATE TABLE {schema}.late_events (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id(),
    stream text COLLATE "C" NOT NULL,
    created_at bigint NOT NULL,
    key text,
    payload bytea NOT NULL,
    job_id bigint
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX late_events_transaction ON {schema}.late_events (transaction_id);

-- `consumer` is the consumer's name, or a digest if the name is too long for an index. `long_name` has the name then.
CREATE TABLE {schema}.consumers (
    stream text COLLATE "C" NOT NULL,
    consumer text COLLATE "C" NOT NULL,
    long_name text,
    saved_offset bigint NOT NULL,
    PRIMARY KEY (stream, consumer)
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Every queue that ever had a job. The index is not unique, so that an open transaction with a new queue blocks nobody.
CREATE TABLE {schema}.queues (
    name text COLLATE "C" NOT NULL,
    -- True if new jobs are in the queue's journal.
    keeps_journal boolean
);
CREATE INDEX queues_name ON {schema}.queues (name, keeps_journal);

CREATE SEQUENCE {schema}.job_id;

-- Jobs that are not dead. The columns of the claim (`token`, `claimed_at`, `claim_expires_at`, `worker`) are null while a job
-- is pending.
--
--   state          its claim            can be claimed
--   pending        none                 from `run_at` on
--   processing     held                 after the claim's deadline
--   final_attempt  held                 never again: after the deadline the job is dead
--   expired_claim  expired, and found   now; the job counts as processing until then
--                  so by a later claim
--   waiting        none                 after others with its serial key; the job counts as pending
--   tenant_waiting none                 after others of its tenant; the job counts as pending
CREATE TABLE {schema}.jobs (
    id bigint PRIMARY KEY,
    queue text COLLATE "C" NOT NULL,
    state text COLLATE "C" NOT NULL DEFAULT 'pending',
    priority bigint NOT NULL,
    run_at bigint NOT NULL,
    attempts bigint NOT NULL DEFAULT 0,
    max_attempts bigint NOT NULL,
    visibility_timeout_s bigint NOT NULL,
    backoff_base_s bigint NOT NULL,
    dead_letter_retention_s bigint,
    created_at bigint NOT NULL,
    expires_at bigint,
    boundary bigint,
    token bigint,
    claimed_at bigint,
    claim_expires_at bigint,
    worker text,
    last_error text,
    payload bytea NOT NULL,
    unique_key text COLLATE "C",
    -- True if the job keeps its unique key while it runs.
    key_until_done boolean,
    serial_key text COLLATE "C",
    serial_limit bigint,
    in_journal boolean,
    trace_context text
) WITH (
    fillfactor = 70, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000,
    autovacuum_vacuum_cost_delay = 0, vacuum_index_cleanup = on, toast.autovacuum_vacuum_scale_factor = 0.01,
    toast.autovacuum_vacuum_threshold = 1000, toast.autovacuum_vacuum_cost_delay = 0
);
CREATE INDEX jobs_claimable_expiring ON {schema}.jobs (queue, expires_at)
    WHERE state IN ('pending', 'expired_claim', 'waiting') AND expires_at IS NOT NULL;
-- Jobs whose claims expire in the same second are in the order of claims.
CREATE INDEX jobs_processing ON {schema}.jobs (queue, claim_expires_at, priority DESC, run_at, id)
    WHERE state = 'processing';
CREATE INDEX jobs_final_attempt ON {schema}.jobs (queue, claim_expires_at) WHERE state = 'final_attempt';
-- These have only jobs with keys. Workers wait for the deadlines of the last, whose end lets others go.
CREATE UNIQUE INDEX jobs_unique ON {schema}.jobs (queue, unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX jobs_waiting ON {schema}.jobs (queue, serial_key, serial_limit, run_at, id) WHERE state = 'waiting';
CREATE INDEX jobs_with_place ON {schema}.jobs (queue, serial_key, serial_limit)
    WHERE serial_key IS NOT NULL AND state <> 'waiting';
CREATE INDEX jobs_last_of_key ON {schema}.jobs (queue, claim_expires_at)
    WHERE state = 'final_attempt' AND serial_key IS NOT NULL;

-- Serial keys whose jobs an open transaction has changed. Its commit decides which of their jobs can be claimed, and deletes the
-- rows. An open transaction therefore makes nobody wait.
CREATE UNLOGGED TABLE {schema}.changed_keys (
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id(),
    queue text COLLATE "C" NOT NULL,
    serial_key text COLLATE "C" NOT NULL,
    serial_limit bigint NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX changed_keys_transaction ON {schema}.changed_keys (transaction_id);

-- Work that a commit leaves to the next claim or poll. To settle a key is to decide which of its jobs may be
-- claimed. A row names a serial key, a tenant, or a job whose steps have changed and that may have to wake.
CREATE TABLE {schema}.unsettled_keys (
    id bigint GENERATED ALWAYS AS IDENTITY,
    queue text COLLATE "C" NOT NULL,
    serial_key text COLLATE "C" NOT NULL,
    serial_limit bigint NOT NULL,
    PRIMARY KEY (queue, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

CREATE TABLE {schema}.dead_jobs (
    id bigint PRIMARY KEY,
    queue text COLLATE "C" NOT NULL,
    priority bigint NOT NULL,
    run_at bigint NOT NULL,
    attempts bigint NOT NULL,
    max_attempts bigint NOT NULL,
    visibility_timeout_s bigint NOT NULL,
    backoff_base_s bigint NOT NULL,
    dead_letter_retention_s bigint,
    created_at bigint NOT NULL,
    expires_at bigint,
    boundary bigint,
    died_at bigint NOT NULL,
    delete_at bigint,
    last_error text,
    payload bytea NOT NULL,
    serial_key text COLLATE "C",
    serial_limit bigint,
    in_journal boolean
);
CREATE INDEX dead_jobs_queue ON {schema}.dead_jobs (queue, id);

-- The row of a released lock stays, so that its fence only grows. `owner` is null then.
CREATE TABLE {schema}.locks (
    name text COLLATE "C" PRIMARY KEY,
    fence bigint NOT NULL,
    owner text,
    expires_at bigint NOT NULL
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

CREATE TABLE {schema}.schedules (
    name text COLLATE "C" PRIMARY KEY,
    spec text NOT NULL,
    next_at bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    priority bigint NOT NULL,
    expires_s bigint,
    max_attempts bigint NOT NULL,
    visibility_timeout_s bigint NOT NULL,
    backoff_base_s bigint NOT NULL,
    dead_letter_retention_s bigint,
    payload bytea NOT NULL,
    -- The keys of the jobs, as JSON.
    keys text
);

CREATE TABLE {schema}.secrets (
    name text COLLATE "C" PRIMARY KEY,
    secret bytea NOT NULL
);
