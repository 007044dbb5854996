-- The functions for workers in plain SQL, which docs/reference/sql.md describes (CJ-22). They call those of the workers in Rust.

-- The channel that is notified when a queue may have a job.
CREATE OR REPLACE FUNCTION {schema}.queue_channel(queue text) RETURNS text LANGUAGE sql STABLE
AS $$ SELECT {schema}.hashed_channel(btrim('{schema}', '"') || E'\n__alkstore_queue:' || queue) $$;

-- The time at which a claim next has something to do, or null.
CREATE OR REPLACE FUNCTION {schema}.next_job_at(queue text, given_now bigint DEFAULT NULL) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT n.ready_at FROM {schema}.next_work(given_now, queue) n $$;

-- Claims jobs. The token has 52 random bits, so that JavaScript can hold it.
CREATE OR REPLACE FUNCTION {schema}.claim_jobs(queue text, worker text, max_jobs bigint DEFAULT 1, given_now bigint DEFAULT NULL)
RETURNS TABLE (id bigint, token bigint, payload bytea, attempts bigint, max_attempts bigint, claim_expires_at bigint)
LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    claim bigint := ('x' || right(replace(gen_random_uuid()::text, '-', ''), 13))::bit(52)::bigint + 1;
BEGIN
    PERFORM {schema}.check_name('queue', regexp_replace(queue, '^__alkstore_outbox:', '')), {schema}.check_name('worker', worker),
        {schema}.check_positive('max_jobs', coalesce(max_jobs, 0));
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'jobs can be claimed only with the isolation level READ COMMITTED'
            USING ERRCODE = 'invalid_transaction_state', HINT = 'Run SET default_transaction_isolation = ''read committed'' first.';
    END IF;
    RETURN QUERY SELECT c.id, claim, c.payload, c.attempts, c.max_attempts, c.claim_expires_at
        FROM {schema}.claim_many(given_now, ARRAY[queue], ARRAY[worker], ARRAY[claim], ARRAY[max_jobs], 1000, 4194304) c
        WHERE c.request > 0 ORDER BY c.rank;
END $$;

-- Returns the job of a claim, locked, or raises an error if the claim is not valid.
CREATE OR REPLACE FUNCTION {schema}.claimed_job(given_now bigint, job bigint, claim bigint) RETURNS {schema}.jobs LANGUAGE plpgsql VOLATILE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    found_job {schema}.jobs;
BEGIN
    SELECT * INTO found_job FROM {schema}.jobs j WHERE j.id = job AND j.token = claim FOR UPDATE;
    IF ({schema}.deadline(found_job) >= {schema}.clock(given_now)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the job % has no valid claim with this token; roll the transaction back', job
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
    RETURN found_job;
END $$;

-- Moves the deadline of a claim to so many seconds from now, by default the job's visibility timeout, and returns it.
CREATE OR REPLACE FUNCTION {schema}.heartbeat_job(id bigint, token bigint, extend bigint DEFAULT NULL, given_now bigint DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    job {schema}.jobs := {schema}.claimed_job(given_now, id, token);
BEGIN
    PERFORM {schema}.check_positive('extend', extend);
    extend := coalesce(extend, job.visibility_timeout_s);
    IF {schema}.heartbeat(now_s, job.queue, id, token, job.worker, extend) THEN
        PERFORM {schema}.wake_own('queue:' || job.queue);
    END IF;
    RETURN {schema}.after(now_s, extend);
END $$;

-- As `end_claim`, with the wake and the default delay of a retry (CQ-04).
CREATE OR REPLACE FUNCTION {schema}.end_job(given_now bigint, id bigint, token bigint, verb text, error text, delay bigint)
RETURNS boolean LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    job {schema}.jobs := {schema}.claimed_job(given_now, id, token);
    longest numeric := least(job.backoff_base_s * 2::numeric ^ least(job.attempts - 1, 63), 3600);
BEGIN
    PERFORM {schema}.wake_own('queue:' || job.queue);
    RETURN {schema}.end_claim(now_s, job.queue, id, token, job.worker, verb, {schema}.escaped(error),
        greatest(0, coalesce(delay, (longest - floor(random() * (div(longest, 2) + 1)))::bigint)));
END $$;

-- Lets a job run again, or die if its attempts are used up. Returns whether it runs again.
CREATE OR REPLACE FUNCTION {schema}.retry_job(
    id bigint, token bigint, error text DEFAULT NULL, delay bigint DEFAULT NULL, given_now bigint DEFAULT NULL
) RETURNS boolean LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.end_job(given_now, id, token, 'retry', error, delay) $$;

CREATE OR REPLACE FUNCTION {schema}.fail_job(id bigint, token bigint, error text DEFAULT NULL, given_now bigint DEFAULT NULL)
RETURNS void LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.end_job(given_now, id, token, 'fail', error, 0) $$;

CREATE OR REPLACE FUNCTION {schema}.snooze_job(id bigint, token bigint, delay bigint, given_now bigint DEFAULT NULL)
RETURNS void LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.end_job(given_now, id, token, 'snooze', NULL, greatest(delay, 1)) $$;

CREATE OR REPLACE FUNCTION {schema}.release_job(id bigint, token bigint, given_now bigint DEFAULT NULL) RETURNS void LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.end_job(given_now, id, token, 'release', NULL, 0) $$;

-- The value of a step as the argument of `step`.
CREATE OR REPLACE FUNCTION {schema}.step_value(name text, value text) RETURNS text LANGUAGE plpgsql STABLE
AS $$
DECLARE
    bytes bytea := convert_to(value::json::text, 'UTF8');
BEGIN
    PERFORM {schema}.check_name('step', name);
    IF (octet_length(bytes) <= 1048576) IS NOT TRUE THEN
        RAISE EXCEPTION 'the value of a step must be JSON of at most 1 MiB' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    RETURN encode(bytes, 'hex');
END $$;

-- Saves a step with the transaction, or raises an error if it is saved already or the claim is not valid (CP-02).
CREATE OR REPLACE FUNCTION {schema}.save_step(id bigint, token bigint, name text, value text, given_now bigint DEFAULT NULL)
RETURNS void LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    job {schema}.jobs := {schema}.claimed_job(given_now, id, token);
BEGIN
    PERFORM {schema}.watch_client();
    IF {schema}.step(now_s, 'save', job.queue, id, name, token, job.worker, {schema}.step_value(name, value)) <> 'stored' THEN
        RAISE EXCEPTION 'the step "%" of the job % was saved already; roll the transaction back', name, id
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.saved_step(id bigint, name text) RETURNS json LANGUAGE sql STABLE
AS $$ SELECT convert_from(nullif(s.value, ''), 'UTF8')::json FROM {schema}.job_steps s WHERE s.job_id = id AND s.name = saved_step.name $$;

-- Sends a value to a job. Returns false if it comes too late (CP-04).
CREATE OR REPLACE FUNCTION {schema}.signal_job(id bigint, name text, value text, given_now bigint DEFAULT NULL)
RETURNS boolean LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.step(given_now, 'signal', {schema}.queue_of(id), id, name, NULL, NULL,
    {schema}.step_value(name, value)) = 'stored' $$;

-- Sends a value that may be repeated, also to a dead job. Returns false if the job is done or was cancelled (CP-09).
CREATE OR REPLACE FUNCTION {schema}.send_to_job(id bigint, name text, value text, given_now bigint DEFAULT NULL)
RETURNS boolean LANGUAGE sql VOLATILE
AS $$ SELECT {schema}.step(given_now, 'send', {schema}.queue_of(id), id, name, NULL, NULL, {schema}.step_value(name, value)) = 'stored' $$;

-- The same for values of the types for JSON.
CREATE OR REPLACE FUNCTION {schema}.send_to_job(id bigint, name text, value json, given_now bigint DEFAULT NULL)
RETURNS boolean LANGUAGE sql VOLATILE AS $$ SELECT {schema}.send_to_job(id, name, value::text, given_now) $$;
CREATE OR REPLACE FUNCTION {schema}.send_to_job(id bigint, name text, value jsonb, given_now bigint DEFAULT NULL)
RETURNS boolean LANGUAGE sql VOLATILE AS $$ SELECT {schema}.send_to_job(id, name, value::text, given_now) $$;
CREATE OR REPLACE FUNCTION {schema}.save_step(id bigint, token bigint, name text, value json, given_now bigint DEFAULT NULL)
RETURNS void LANGUAGE sql VOLATILE AS $$ SELECT {schema}.save_step(id, token, name, value::text, given_now) $$;
CREATE OR REPLACE FUNCTION {schema}.signal_job(id bigint, name text, value json, given_now bigint DEFAULT NULL)
RETURNS boolean LANGUAGE sql VOLATILE AS $$ SELECT {schema}.signal_job(id, name, value::text, given_now) $$;
CREATE OR REPLACE FUNCTION {schema}.save_step(id bigint, token bigint, name text, value jsonb, given_now bigint DEFAULT NULL)
RETURNS void LANGUAGE sql VOLATILE AS $$ SELECT {schema}.save_step(id, token, name, value::text, given_now) $$;
CREATE OR REPLACE FUNCTION {schema}.signal_job(id bigint, name text, value jsonb, given_now bigint DEFAULT NULL)
RETURNS boolean LANGUAGE sql VOLATILE AS $$ SELECT {schema}.signal_job(id, name, value::text, given_now) $$;
