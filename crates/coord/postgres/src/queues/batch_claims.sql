-- Batch claims: many plain jobs are claimed without a change to any index (CQ-29).
--
-- An ordinary claim moves its job from `jobs_claimable` to `jobs_processing`. The new index entries cost more than all the
-- rest of a short job. A batch claim writes only columns that no index has, so its update is heap-only. Its jobs keep the
-- state `pending` and get no `claim_expires_at`, so `state_of` and `deadline` must be used to read those.
--
-- 1. Each such job is listed in the row of `batch_claims` with its queue and token. Whatever needs all running jobs of a
--    queue reads those rows too.
-- 2. Claims pass over these jobs in `jobs_claimable`, so there must be few. A batch claim is made only while the others
--    have few jobs left, and after a second it is split into ordinary claims. No claim expires before that.
-- 3. An update that sets the state of a claimed job also sets `claim_expires_at`, which takes the job out of its batch.

-- True if a claim of the job changes no key, and its expiry only makes the job ready again.
CREATE OR REPLACE FUNCTION {schema}.is_plain(job {schema}.jobs, now_s bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT job.token IS NULL AND job.attempts + 1 < job.max_attempts AND job.turn = 0
    AND job.expires_at IS NULL AND job.unique_key IS NULL AND job.serial_key IS NULL AND job.tenant IS NULL
    AND job.visibility_timeout_s BETWEEN 1 AND 9223372036854775807 - greatest(now_s, 0) $$;

-- Lists the first ready jobs of one priority as a batch, if there are enough and all are plain. Returns their
-- locked rows, to which the caller must write the claim, and the size of their payloads. It runs with the settings of `claim_many`.
CREATE OR REPLACE FUNCTION {schema}.begin_batch_claim(
    now_s bigint, queue_name text, claim bigint, min_jobs int, wanted bigint, lowest bigint, max_bytes bigint,
    OUT job_rows tid[], OUT bytes bigint
) LANGUAGE plpgsql
AS $$
DECLARE
    max_jobs CONSTANT int := 5000;
    -- Passing over a job costs about a fortieth of what a batch claim saves for one.
    max_passed CONSTANT bigint := 4 * least(wanted, max_jobs);
    below bigint := 9223372036854775807;
    first_job record;
    ids bigint[];
BEGIN
    LOOP
        SELECT j.priority, j.run_at, j.turn, j.id, {schema}.is_plain(j, now_s) AS is_plain INTO first_job FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below AND NOT {schema}.is_in_batch(j)
                AND (SELECT coalesce(sum(b.running), 0) FROM {schema}.batch_claims b WHERE b.queue = queue_name) <= max_passed
            ORDER BY j.priority DESC, j.run_at, j.turn, j.id LIMIT 1;
        EXIT WHEN (first_job.run_at > now_s AND first_job.priority > lowest) IS NOT TRUE;
        below := first_job.priority - 1;
    END LOOP;
    SELECT array_agg(c.ctid), array_agg(c.id), sum(c.bytes) INTO job_rows, ids, bytes
        FROM (SELECT j.ctid, j.id, octet_length(j.payload) AS bytes, {schema}.is_plain(j, now_s) AS is_plain FROM {schema}.jobs j
            WHERE first_job.is_plain AND first_job.priority >= lowest
                AND j.queue = queue_name AND j.priority = first_job.priority AND {schema}.is_ready(j, now_s)
                AND (j.run_at, j.turn, j.id) >= (first_job.run_at, first_job.turn, first_job.id)
            ORDER BY j.run_at, j.turn, j.id LIMIT least(wanted, max_jobs) FOR UPDATE SKIP LOCKED) c
        HAVING count(*) >= min_jobs AND bool_and(c.is_plain) AND sum(c.bytes) < max_bytes;
    IF FOUND THEN
        INSERT INTO {schema}.batch_claims (queue, token, claimed_at, running, jobs)
            VALUES (queue_name, claim, now_s, cardinality(ids), ids) ON CONFLICT DO NOTHING;
    END IF;
    IF NOT FOUND THEN
        job_rows := '{}';
        bytes := 0;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.is_stale(batch {schema}.batch_claims, now_s bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT batch.claimed_at < now_s - 1 $$;

-- The jobs that are still in a batch claim.
CREATE OR REPLACE FUNCTION {schema}.batch_jobs(batch {schema}.batch_claims) RETURNS SETOF {schema}.jobs LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN QUERY SELECT * FROM {schema}.jobs j WHERE j.id = ANY (batch.jobs)
        AND ({schema}.is_in_batch(j) AND j.token = batch.token) IS TRUE;
END $$;

-- Counts acknowledged jobs. The count may stay too high, so this waits for nobody, and other ends of a claim leave it alone.
CREATE OR REPLACE FUNCTION {schema}.leave_batch_claim(queue_name text, claim bigint, jobs bigint) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    batch record;
BEGIN
    SELECT b.ctid, b.running INTO batch FROM {schema}.batch_claims b
        WHERE b.queue = queue_name AND b.token = claim FOR UPDATE SKIP LOCKED;
    IF batch.running > leave_batch_claim.jobs THEN
        UPDATE {schema}.batch_claims b SET running = b.running - leave_batch_claim.jobs WHERE b.ctid = batch.ctid;
    ELSIF FOUND THEN
        DELETE FROM {schema}.batch_claims b WHERE b.ctid = batch.ctid;
    END IF;
END $$;

-- Gives the jobs of a batch ordinary claims, or with `expired_by` only those whose claims have expired by then. Locked jobs
-- stay in the batch.
CREATE OR REPLACE FUNCTION {schema}.split_batch_claim(batch {schema}.batch_claims, expired_by bigint DEFAULT NULL)
RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    UPDATE {schema}.jobs j SET state = 'processing', claim_expires_at = {schema}.deadline(j), written_by = pg_current_xact_id()
        WHERE j.id = ANY (ARRAY(SELECT c.id FROM {schema}.jobs c WHERE c.id = ANY (batch.jobs)
            AND ({schema}.is_in_batch(c) AND c.token = batch.token AND (expired_by IS NULL OR {schema}.deadline(c) < expired_by)) IS TRUE
            FOR UPDATE SKIP LOCKED));
    DELETE FROM {schema}.batch_claims b WHERE b.ctid = (SELECT o.ctid FROM {schema}.batch_claims o
        WHERE o.queue = batch.queue AND o.token = batch.token AND NOT EXISTS (SELECT FROM {schema}.batch_jobs(o))
        FOR UPDATE SKIP LOCKED);
END $$;
