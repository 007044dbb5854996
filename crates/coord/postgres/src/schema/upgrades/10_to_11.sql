-- Queues have settings, schedules pause, and jobs snooze, take turns and have steps.
ALTER TABLE {schema}.jobs
    -- The claim that has put the job in line in a fair queue, or 0.
    ADD turn bigint NOT NULL DEFAULT 0,
    -- The steps that end the job's latest sleep, one in each line. Any value, even '', also means that the job
    -- has begun: it has snoozed, or was put back with steps.
    ADD sleeps_on text COLLATE "C",
    -- The unique key after the job has given it up.
    ADD former_key text COLLATE "C",
    -- True if the job's end needs more than a delete: it has steps or a parent, or its queue limits
    -- concurrency or keeps done jobs.
    ADD notes_end boolean;
DROP INDEX IF EXISTS {schema}.jobs_claimable;
-- Claims start at the head of this index, where the entries of finished jobs gather. Every vacuum must remove them
-- (`vacuum_index_cleanup`).
CREATE INDEX jobs_claimable ON {schema}.jobs (queue, priority DESC, run_at, turn, id) WHERE state IN ('pending', 'expired_claim');
CREATE INDEX jobs_without_turn ON {schema}.jobs (queue, run_at, id) WHERE state = 'pending' AND serial_key IS NOT NULL AND turn = 0;
ALTER TABLE {schema}.dead_jobs ADD unique_key text COLLATE "C", ADD key_until_done boolean;
ALTER TABLE {schema}.schedules ADD paused boolean NOT NULL DEFAULT false;
-- A row with a job, and an empty key, says that the steps of that job have changed.
ALTER TABLE {schema}.unsettled_keys ADD job_id bigint;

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
    round bigint NOT NULL
) WITH (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

CREATE TABLE {schema}.job_steps (
    job_id bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    created_at bigint NOT NULL,
    deadline bigint,
    has_children boolean NOT NULL DEFAULT false,
    -- JSON. Null while the step is awaited, and empty if the wait has timed out.
    value bytea,
    PRIMARY KEY (job_id, name)
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);

CREATE TABLE {schema}.job_children (
    child_id bigint PRIMARY KEY,
    job_id bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    -- done, dead or cancelled. Null while the child lives.
    ended text COLLATE "C"
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000);
CREATE INDEX job_children_of_step ON {schema}.job_children (job_id, name, ended);

DROP FUNCTION IF EXISTS {schema}.claim, {schema}.take_key, {schema}.settle_keys, {schema}.enqueue_json;
