-- The unique keys of jobs (CJ-12).

-- True if no unique key of a batch occurs twice or belongs to a job. It runs with the settings of `enqueue`.
-- A serializable transaction leaves the jobs to its insert (CX-22).
CREATE OR REPLACE FUNCTION {schema}.are_new_keys(queue_names text[], job_queues int[], keys text[])
RETURNS boolean LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM FROM unnest(job_queues, keys) AS k (queue, key) WHERE k.key IS NOT NULL GROUP BY k.queue, k.key
        HAVING count(*) > 1 OR NOT {schema}.is_serializable() AND EXISTS (
            SELECT FROM {schema}.jobs j WHERE j.queue = queue_names[k.queue] AND j.unique_key = k.key OFFSET 0)
        LIMIT 1;
    RETURN NOT FOUND;
END $$;

-- True if the next claim marks a job as dead. The planner puts the text of this function into the statement.
CREATE OR REPLACE FUNCTION {schema}.is_dying(job {schema}.jobs, now_s bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE
AS $$ SELECT ((job.token IS NULL OR job.claim_expires_at < now_s)
    AND (job.expires_at <= now_s OR job.token IS NOT NULL AND job.attempts >= job.max_attempts)) IS TRUE $$;

-- Takes a unique key from a job that the next claim marks as dead.
CREATE OR REPLACE FUNCTION {schema}.free_key(now_s bigint, queue_name text, key text) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    UPDATE {schema}.jobs j SET former_key = j.unique_key, unique_key = NULL
        WHERE j.queue = queue_name AND j.unique_key = key AND {schema}.is_dying(j, now_s);
    RETURN FOUND;
END $$;

-- A job that is given back before it has done anything has its unique key again, unless another has taken it or is about to.
CREATE OR REPLACE FUNCTION {schema}.restore_key(job bigint) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    UPDATE {schema}.jobs j SET unique_key = j.former_key
        WHERE j.id = job AND CASE WHEN j.former_key IS NOT NULL AND NOT j.key_until_done AND j.attempts = 0 AND j.sleeps_on IS NULL
            THEN {schema}.try_keys(ARRAY[j.queue], ARRAY[1], ARRAY[j.former_key]) END
        AND NOT EXISTS (SELECT FROM {schema}.jobs o WHERE o.queue = j.queue AND o.unique_key = j.former_key OFFSET 0);
EXCEPTION WHEN unique_violation THEN
    RETURN;
END $$;

-- Takes a locked unique key for a new job, or returns the id of the job that keeps it. A job that waits for a worker is locked
-- then, so that workers get it after the end of the transaction, and find all that the transaction has changed.
--
-- Only the first statement searches an index (see `serializable.sql`). `IS TRUE` keeps the others from that.
CREATE OR REPLACE FUNCTION {schema}.take_key(
    now_s bigint, queue_name text, key text, repeat text, new_start bigint, new_expiry bigint
) RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    job_row tid;
    standing record;
BEGIN
    -- This repeats if a worker changes the job between two statements.
    LOOP
        IF key IS NOT NULL AND {schema}.is_serializable() THEN
            job_row := {schema}.probe_unique_key(queue_name, key);
        ELSE
            SELECT j.ctid INTO job_row FROM {schema}.jobs j WHERE j.queue = queue_name AND j.unique_key = key;
        END IF;
        IF job_row IS NULL THEN
            RETURN NULL;
        END IF;

        SELECT j.ctid, j.id, j.serial_key, j.serial_limit, j.tenant, {schema}.is_dying(j, now_s) AS is_dying
            INTO standing FROM {schema}.jobs j
            WHERE j.ctid = job_row AND (j.queue = queue_name AND j.unique_key = key
                AND (j.token IS NULL AND j.sleeps_on IS NULL OR {schema}.is_dying(j, now_s))) IS TRUE
            FOR UPDATE;
        EXIT WHEN FOUND;

        SELECT j.id INTO standing FROM {schema}.jobs j
            WHERE j.ctid = job_row AND (j.queue = queue_name AND j.unique_key = key) IS TRUE;
        IF FOUND THEN
            RETURN standing.id;
        END IF;
    END LOOP;

    IF standing.is_dying THEN
        UPDATE {schema}.jobs j SET former_key = j.unique_key, unique_key = NULL WHERE j.ctid = standing.ctid;
        RETURN NULL;
    ELSIF repeat = 'replace' THEN
        DELETE FROM {schema}.jobs j WHERE j.ctid = standing.ctid
            RETURNING {schema}.ended(j, 'cancelled') INTO standing.id;
        PERFORM {schema}.note_cancelled(standing.id);
        RETURN NULL;
    ELSIF repeat = 'postpone' THEN
        -- Later repeats in this transaction would read each version that it has written.
        UPDATE {schema}.jobs j SET run_at = new_start, expires_at = new_expiry, turn = 0
            WHERE j.ctid = standing.ctid
                AND (j.run_at, j.expires_at, j.turn) IS DISTINCT FROM (new_start, new_expiry, 0);
    END IF;

    IF standing.serial_key IS NOT NULL OR standing.tenant IS NOT NULL THEN
        INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
            SELECT queue_name, k.*
            FROM (VALUES (standing.serial_key, standing.serial_limit), (standing.tenant, 0)) AS k (key, most)
            WHERE k.key IS NOT NULL;
    END IF;
    RETURN standing.id;
END $$;
