-- The tables of the job store. Upgrades append columns, so a new column goes last.
--
-- Times are unix seconds. Free text of callers is escaped, because Postgres stores no NUL.
--
-- A vacuum that cuts off the free end of a table locks it exclusively. That stalls writers, and cancels a dump on a standby
-- (DB-52). So each table whose rows change has `vacuum_truncate = off`.

-- The argument types of `queues/reals.sql`.
CREATE DOMAIN {schema}.real_number AS double precision;
CREATE DOMAIN {schema}.queue_name AS text;

-- Streams

-- The newest offset of each stream. A row is locked from the assignment of its offsets to the commit.
CREATE TABLE {schema}.streams (
    name text COLLATE "C" PRIMARY KEY,
    last_offset bigint NOT NULL,
    -- The offset to which the stream last jumped, and the timeline on which it last grew (CX-12).
    resumed_at bigint NOT NULL DEFAULT 0,
    timeline int NOT NULL
) WITH (
    fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

CREATE TABLE {schema}.stream_events (
    stream text COLLATE "C" NOT NULL,
    event_offset bigint NOT NULL,
    created_at bigint NOT NULL,
    key text,
    payload bytea NOT NULL,
    -- The job, if this is a change in the journal of its queue.
    job_id bigint,
    PRIMARY KEY (stream, event_offset)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The streams that were deleted. Their rows in `streams` stay, so that no offset is used twice (CS-19).
CREATE TABLE {schema}.deleted_streams (
    name text COLLATE "C" PRIMARY KEY
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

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
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX late_events_transaction ON {schema}.late_events (transaction_id, stream, id);

-- `consumer` is the consumer's name, or a digest if the name is too long for an index. `long_name` has the name then.
CREATE TABLE {schema}.consumers (
    stream text COLLATE "C" NOT NULL,
    consumer text COLLATE "C" NOT NULL,
    long_name text,
    saved_offset bigint NOT NULL,
    version bigint NOT NULL DEFAULT 1,
    paused boolean NOT NULL DEFAULT false,
    PRIMARY KEY (stream, consumer)
) WITH (
    fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

-- The last failure of a consumer that a worker runs, as JSON. It counts while the consumer is at `saved_offset` (CS-15).
CREATE TABLE {schema}.consumer_failures (
    stream text COLLATE "C" NOT NULL,
    consumer text COLLATE "C" NOT NULL,
    saved_offset bigint NOT NULL,
    failure text NOT NULL,
    PRIMARY KEY (stream, consumer)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Queues

-- Every queue that ever had a job. The index is not unique, so that an open transaction with a new queue blocks nobody.
CREATE TABLE {schema}.queues (
    name text COLLATE "C" NOT NULL,
    -- True if new jobs are in the queue's journal.
    keeps_journal boolean
);
CREATE INDEX queues_name ON {schema}.queues (name, keeps_journal);
-- A table in a publication refuses updates unless it has a replica identity (DB-14).
ALTER TABLE {schema}.queues REPLICA IDENTITY FULL;

-- The settings of a queue, and what they remember. `Gate` in Rust explains the columns.
CREATE TABLE {schema}.queue_settings (
    queue text COLLATE "C" PRIMARY KEY,
    paused boolean NOT NULL,
    concurrency bigint,
    rate_jobs bigint,
    rate_seconds bigint,
    fair boolean NOT NULL,
    isolate boolean NOT NULL,
    slot_second bigint NOT NULL,
    slot_part bigint NOT NULL,
    round bigint NOT NULL,
    -- The other settings and the owners of all, as JSON.
    options text
) WITH (
    fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

-- What workers have done in each minute. A minute takes the slot of the same minute on earlier days.
CREATE TABLE {schema}.queue_activity (
    queue text COLLATE "C" NOT NULL,
    slot bigint NOT NULL,
    minute bigint NOT NULL,
    done bigint NOT NULL,
    failed bigint NOT NULL,
    longest_wait_s bigint NOT NULL,
    PRIMARY KEY (queue, slot)
) WITH (
    fillfactor = 70,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

-- The workers that have announced themselves (CI-12). `description` is `LiveWorker` in Rust, as JSON.
CREATE TABLE {schema}.workers (
    id bigint PRIMARY KEY,
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    description text NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Jobs

CREATE SEQUENCE {schema}.job_id;

-- The timeline on which job ids were last drawn (CX-12).
CREATE SEQUENCE {schema}.job_id_timeline MINVALUE -2147483648;
GRANT SELECT ON {schema}.job_id_timeline TO PUBLIC;

-- High-water marks of the job ids (see `admin/counters.sql`). Only the greatest `id` matters. `writer` lets two
-- transactions add the same mark without waiting for each other.
CREATE TABLE {schema}.job_id_marks (
    id bigint NOT NULL,
    writer uuid NOT NULL DEFAULT gen_random_uuid(),
    PRIMARY KEY (id, writer)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Serial keys and tenants count among the queues that agree in this (CJ-65).
CREATE FUNCTION {schema}.key_space(queue_name text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$ SELECT CASE WHEN starts_with(queue_name, '__alkstore_') OR starts_with(queue_name, 'hook.') THEN queue_name ELSE '' END $$;

-- Jobs that are not dead. The columns of the claim (`token`, `claimed_at`, `claim_expires_at`, `worker`) are null while a job
-- has none. The fill factor leaves room to claim all jobs of a page with heap-only updates.
--
--   state          its claim            can be claimed
--   pending        none                 from `run_at` on
--   pending        held, in a batch     after the claim's deadline; the job counts as processing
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
    -- The due time for which a schedule has enqueued the job.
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
    trace_context text,
    -- The claim that has put the job in line in a fair queue, or 0. After a job has lost its turn, -1 keeps its place of the serial key.
    turn bigint NOT NULL DEFAULT 0,
    -- The steps that end the job's latest sleep, one in each line. Any value, even '', also means that the job
    -- has begun: it has snoozed, or was put back with steps.
    sleeps_on text COLLATE "C",
    -- The unique key after the job has given it up.
    former_key text COLLATE "C",
    -- True if the job's end needs more than a delete: it has steps or a parent, or its queue limits
    -- concurrency or keeps done jobs.
    notes_end boolean,
    -- The options that claims do not search by, as JSON.
    options text,
    tenant text COLLATE "C",
    tenant_limit bigint,
    -- The crash that was stored with the end of the job's previous claim: 'process' or 'worker' (CJ-21).
    crash text,
    -- The transaction that has put the row at its place in the indexes of claims (see `queues/bookmarks.sql`).
    written_by xid8 DEFAULT pg_current_xact_id()
) WITH (
    fillfactor = 40, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000,
    autovacuum_vacuum_cost_delay = 0, vacuum_index_cleanup = on, toast.autovacuum_vacuum_scale_factor = 0.01,
    toast.autovacuum_vacuum_threshold = 1000, toast.autovacuum_vacuum_cost_delay = 0,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
-- Claims start at the head of this index, where the entries of finished jobs gather. Every vacuum must remove them
-- (`vacuum_index_cleanup`).
CREATE INDEX jobs_claimable ON {schema}.jobs (queue, priority DESC, run_at, turn, id)
    WHERE state IN ('pending', 'expired_claim');
CREATE INDEX jobs_claimable_expiring ON {schema}.jobs (queue, expires_at)
    WHERE state IN ('pending', 'expired_claim', 'waiting', 'tenant_waiting') AND expires_at IS NOT NULL;
-- Jobs whose claims expire in the same second are in the order of claims.
CREATE INDEX jobs_processing ON {schema}.jobs (queue, claim_expires_at, priority DESC, run_at, id)
    WHERE state = 'processing';
CREATE INDEX jobs_final_attempt ON {schema}.jobs (queue, claim_expires_at) WHERE state = 'final_attempt';
-- The condition keeps the planner from using this index for other searches in a queue.
CREATE INDEX jobs_written ON {schema}.jobs (queue, written_by) WHERE written_by IS NOT NULL;
-- These have only jobs with keys or tenants. A waiting job never has a turn. The states with a place sort before `tenant_waiting`, and
-- that before `waiting`. The condition `id <> 0` is always true, and keeps the planner from using an index for other searches.
CREATE UNIQUE INDEX jobs_unique ON {schema}.jobs (queue, unique_key) WHERE unique_key IS NOT NULL;
CREATE INDEX jobs_of_serial_key ON {schema}.jobs (serial_key, {schema}.key_space(queue), serial_limit, state, run_at, id)
    WHERE serial_key IS NOT NULL;
CREATE INDEX jobs_of_tenant ON {schema}.jobs (tenant, {schema}.key_space(queue), state, tenant_limit, run_at, id)
    WHERE tenant IS NOT NULL;
CREATE INDEX jobs_without_turn ON {schema}.jobs (queue, state, run_at, id)
    WHERE state IN ('pending', 'waiting', 'tenant_waiting') AND (serial_key IS NOT NULL OR tenant IS NOT NULL) AND turn <= 0;
CREATE INDEX jobs_behind_tenant ON {schema}.jobs (queue, tenant, tenant_limit, run_at, id) WHERE state = 'tenant_waiting' AND id <> 0;

-- The claims whose jobs are not in `jobs_processing` (see `queues/batch_claims.sql`).
CREATE TABLE {schema}.batch_claims (
    queue text COLLATE "C" NOT NULL,
    token bigint NOT NULL,
    claimed_at bigint NOT NULL,
    -- At least the number of the jobs that are still in the batch.
    running bigint NOT NULL,
    jobs bigint[] NOT NULL,
    PRIMARY KEY (queue, token)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
ALTER TABLE {schema}.batch_claims ALTER jobs SET STORAGE EXTERNAL;

-- The row locks for unique keys (see `queues/key_locks.sql`). No row is ever committed.
CREATE UNLOGGED TABLE {schema}.locked_keys (
    number bigint PRIMARY KEY
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

-- Serial keys whose jobs an open transaction has changed. Its commit decides which of their jobs can be claimed, and deletes the
-- rows. An open transaction therefore makes nobody wait. A row with the limit 0 names a tenant (CQ-16).
CREATE UNLOGGED TABLE {schema}.changed_keys (
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id(),
    queue text COLLATE "C" NOT NULL,
    serial_key text COLLATE "C" NOT NULL,
    serial_limit bigint NOT NULL
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX changed_keys_transaction ON {schema}.changed_keys (transaction_id);

-- Work that a commit leaves to the next claim or poll. To settle a key is to decide which of its jobs may be
-- claimed. A row names a serial key, a tenant, or a job whose steps have changed and that may have to wake.
CREATE TABLE {schema}.unsettled_keys (
    id bigint GENERATED ALWAYS AS IDENTITY,
    queue text COLLATE "C" NOT NULL,
    serial_key text COLLATE "C" NOT NULL,
    -- 0 in a row that names a tenant.
    serial_limit bigint NOT NULL,
    -- The key is empty in a row that names a job.
    job_id bigint,
    written_by xid8 DEFAULT pg_current_xact_id(),
    PRIMARY KEY (queue, id)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX unsettled_keys_written ON {schema}.unsettled_keys (written_by);

-- Idempotency keys (CJ-32). `queues/idempotency.sql` has their functions.
CREATE TABLE {schema}.idempotency_keys (
    queue text COLLATE "C" NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL,
    job_id bigint NOT NULL,
    -- How long the key outlives its job.
    ttl_s bigint NOT NULL,
    has_ended boolean NOT NULL,
    -- When the key expires if its job has ended, and otherwise when a worker checks that the job exists.
    due_at bigint NOT NULL,
    PRIMARY KEY (queue, idempotency_key)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
-- The condition is always true. It keeps the planner from using this index to look up a key.
CREATE INDEX idempotency_keys_due ON {schema}.idempotency_keys (queue, due_at) WHERE ttl_s > 0;

-- Claims whose jobs were cancelled. A worker that has left the acknowledgement to another program cannot tell otherwise
-- why its job is gone (CJ-23). Later cancellations delete the rows of expired claims.
CREATE TABLE {schema}.cancelled_claims (
    job_id bigint NOT NULL,
    token bigint NOT NULL,
    expires_at bigint NOT NULL,
    PRIMARY KEY (job_id, token)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX cancelled_claims_expiry ON {schema}.cancelled_claims (expires_at);

-- The latest report of each job that has made one (CJ-26). The end of a job leaves its row, so that an acknowledgement
-- neither pays for reports nor conflicts with them. Instead, each new row checks the next few in the random `sweep_order`,
-- and deletes those whose jobs are gone.
CREATE TABLE {schema}.job_reports (
    job_id bigint PRIMARY KEY,
    sweep_order double precision NOT NULL DEFAULT random(),
    progress text NOT NULL
) WITH (
    fillfactor = 70,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX job_reports_sweep ON {schema}.job_reports (sweep_order);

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
    in_journal boolean,
    unique_key text COLLATE "C",
    key_until_done boolean,
    options text,
    -- True if the job blocks its serial key (CJ-64).
    holds_key boolean
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX dead_jobs_queue ON {schema}.dead_jobs (queue, id);
CREATE INDEX dead_jobs_holding ON {schema}.dead_jobs (serial_key, queue) WHERE holds_key;

-- The notes about removed jobs (CJ-63). The cause is `cancelled`, `deleted` for a dead or kept job, or `unknown` for all ids up to this.
CREATE TABLE {schema}.removed_jobs (
    cause text COLLATE "C" NOT NULL,
    job_id bigint NOT NULL,
    PRIMARY KEY (cause, job_id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The done jobs that are kept (CQ-17).
CREATE TABLE {schema}.done_jobs (
    id bigint PRIMARY KEY,
    queue text COLLATE "C" NOT NULL,
    done_at bigint NOT NULL,
    priority bigint NOT NULL,
    run_at bigint NOT NULL,
    attempts bigint NOT NULL,
    max_attempts bigint NOT NULL,
    visibility_timeout_s bigint NOT NULL,
    backoff_base_s bigint NOT NULL,
    created_at bigint NOT NULL,
    last_error text,
    unique_key text COLLATE "C",
    serial_key text COLLATE "C",
    serial_limit bigint,
    options text,
    payload bytea NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX done_jobs_age ON {schema}.done_jobs (queue, done_at, id);

-- Workflows

-- `Step` in Rust explains the columns.
CREATE TABLE {schema}.job_steps (
    job_id bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    created_at bigint NOT NULL,
    deadline bigint,
    has_children boolean NOT NULL DEFAULT false,
    -- JSON. Null while the step is awaited, and empty if the wait has timed out.
    value bytea,
    answered_at bigint,
    begin_order bigint,
    answer_order bigint,
    signal_order bigint,
    timer text COLLATE "C",
    is_unreadable boolean NOT NULL DEFAULT false,
    PRIMARY KEY (job_id, name)
) WITH (
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX job_steps_signals ON {schema}.job_steps (job_id, signal_order) WHERE signal_order IS NOT NULL;

CREATE TABLE {schema}.job_children (
    child_id bigint PRIMARY KEY,
    job_id bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    -- done, dead or cancelled. Null while the child lives.
    ended text COLLATE "C",
    -- The last report of the child.
    result bytea
) WITH (
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX job_children_of_step ON {schema}.job_children (job_id, name, ended);

-- Locks

-- The row of a released lock stays, so that its fence only grows. `owner` is null then.
CREATE TABLE {schema}.locks (
    name text COLLATE "C" PRIMARY KEY,
    fence bigint NOT NULL,
    owner text,
    expires_at bigint NOT NULL,
    -- The timeline on which the fence last grew (CX-12).
    timeline int NOT NULL,
    -- The lock's length, to which it is cut if the clock is set back.
    ttl bigint
) WITH (
    fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);

-- A new stream or lock gets the store's first timeline, because a row with its name may have been lost since.
DO $$
DECLARE
    first_timeline int := coalesce({schema}.timeline(), 1);
BEGIN
    EXECUTE 'ALTER TABLE {schema}.streams ALTER timeline SET DEFAULT ' || first_timeline;
    EXECUTE 'ALTER TABLE {schema}.locks ALTER timeline SET DEFAULT ' || first_timeline;
    PERFORM setval('{schema}.job_id_timeline', first_timeline);
END $$;

-- The lines in which the waiters for locks take turns (see `locks/line.sql`).
CREATE TABLE {schema}.lock_waiters (
    name text COLLATE "C" NOT NULL,
    waiter bigint NOT NULL,
    ticket bigint NOT NULL,
    expires_at bigint NOT NULL,
    -- True from the moment a waiter of this line was overtaken, until this one's next request.
    is_absent boolean NOT NULL,
    PRIMARY KEY (name, waiter)
) WITH (
    autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    vacuum_truncate = off, toast.vacuum_truncate = off
);
CREATE INDEX lock_waiters_line ON {schema}.lock_waiters (name, ticket);
CREATE INDEX lock_waiters_expiring ON {schema}.lock_waiters (expires_at);

-- Schedules and secrets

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
    keys text,
    paused boolean NOT NULL DEFAULT false,
    options text
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

CREATE TABLE {schema}.secrets (
    name text COLLATE "C" PRIMARY KEY,
    secret bytea NOT NULL
);
