-- Coordination's functions. They are replaced after each upgrade, so an upgrade drops only those whose arguments or results
-- changed. Generic plans that must use indexes stay right when the tables fill, while statistics of tables that change this
-- fast are never up to date. A join with a list of jobs also says `= ANY`, or a plan for an empty table would read the whole index.

-- The time in seconds: the given one, which is a test's, or the database's. Every other time derives from it.
CREATE OR REPLACE FUNCTION {schema}.exact_clock(given bigint) RETURNS double precision LANGUAGE sql VOLATILE
AS $$ SELECT coalesce(given::double precision, date_part('epoch', clock_timestamp())) $$;

-- The time in whole seconds.
CREATE OR REPLACE FUNCTION {schema}.clock(given bigint) RETURNS bigint LANGUAGE sql VOLATILE
AS $$ SELECT coalesce(given, floor({schema}.exact_clock(NULL))::bigint) $$;

-- Adds seconds to a time. The result stays within a bigint.
CREATE OR REPLACE FUNCTION {schema}.after(start bigint, seconds bigint) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT CASE
    WHEN seconds > 0 AND start > 9223372036854775807 - seconds THEN 9223372036854775807
    WHEN seconds < 0 AND start < (-9223372036854775807 - 1) - seconds THEN -9223372036854775807 - 1
    ELSE start + seconds END $$;

-- The milliseconds until a time; 0 if it has passed.
CREATE OR REPLACE FUNCTION {schema}.wait_ms(until_s bigint, now_exact double precision) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT least(greatest(ceil((until_s - now_exact) * 1000), 0), 9e18)::bigint $$;

-- Stores jobs, and returns their ids in order. For a job whose unique key is taken, it is that of the job that has the key.
CREATE OR REPLACE FUNCTION {schema}.enqueue(
    given_now bigint, queue_names text[], job_queues int[], delays bigint[], run_ats bigint[], priorities bigint[],
    expiries bigint[], attempts_allowed bigint[], visibilities bigint[], backoffs bigint[], retentions bigint[],
    boundaries bigint[], payloads bytea[], unique_keys text[], repeats text[], serial_keys text[], serial_limits bigint[],
    trace_contexts text[]
) RETURNS bigint[] LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    ids bigint[];
    start_s bigint;
    standing bigint;
    keeps_journal boolean;
    journals boolean[];
BEGIN
    IF unique_keys IS NOT NULL THEN
        PERFORM pg_advisory_xact_lock(l) FROM {schema}.key_locks(queue_names, job_queues, unique_keys) l;
    END IF;
    IF unique_keys IS NOT NULL AND cardinality(job_queues) > 1 THEN
        -- One by one, because each may have the key of the one before.
        FOR i IN 1 .. cardinality(job_queues) LOOP
            ids := ids || {schema}.enqueue(now_s, ARRAY[queue_names[job_queues[i]]], ARRAY[1], ARRAY[delays[i]],
                ARRAY[run_ats[i]], ARRAY[priorities[i]], ARRAY[expiries[i]], ARRAY[attempts_allowed[i]],
                ARRAY[visibilities[i]], ARRAY[backoffs[i]], ARRAY[retentions[i]], ARRAY[boundaries[i]], ARRAY[payloads[i]],
                ARRAY[unique_keys[i]], ARRAY[repeats[i]], ARRAY[serial_keys[i]], ARRAY[serial_limits[i]],
                ARRAY[trace_contexts[i]]);
        END LOOP;
        RETURN ids;
    END IF;
    FOR i IN 1 .. cardinality(queue_names) LOOP
        -- Transactions that were open at the same time may each have added the queue. The null rows say nothing of a journal.
        SELECT q.keeps_journal INTO keeps_journal FROM {schema}.queues q WHERE q.name = queue_names[i]
            ORDER BY q.keeps_journal LIMIT 1;
        IF NOT FOUND THEN
            INSERT INTO {schema}.queues VALUES (queue_names[i]);
        END IF;
        journals[i] := keeps_journal;
    END LOOP;
    IF unique_keys IS NOT NULL THEN
        start_s := coalesce({schema}.after(now_s, delays[1]), run_ats[1], now_s);
        standing := {schema}.take_key(queue_names[1], unique_keys[1], repeats[1], start_s,
            {schema}.after(start_s, expiries[1]));
        IF standing IS NOT NULL THEN
            RETURN ARRAY[standing];
        END IF;
    END IF;
    FOR i IN 1 .. cardinality(job_queues) LOOP
        ids[i] := nextval('{schema}.job_id');
    END LOOP;
    INSERT INTO {schema}.jobs (id, queue, state, run_at, expires_at, priority, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, created_at, boundary, payload, unique_key, key_until_done,
            serial_key, serial_limit, in_journal, trace_context)
        SELECT j.id, queue_names[j.queue], CASE WHEN j.serial_key IS NULL THEN 'pending' ELSE 'waiting' END, r.run_at,
            {schema}.after(r.run_at, j.expires), j.priority, j.attempts, j.visibility, j.backoff, j.retention, now_s,
            j.boundary, j.payload, j.unique_key, j.repeat = 'skip_until_done', j.serial_key, j.serial_limit,
            journals[j.queue], j.trace_context
        -- With `unnest` after FROM, the server would first copy each array into a table.
        FROM (SELECT unnest(ids), unnest(job_queues), unnest(delays), unnest(run_ats), unnest(priorities), unnest(expiries),
                unnest(attempts_allowed), unnest(visibilities), unnest(backoffs), unnest(retentions), unnest(boundaries),
                unnest(payloads), unnest(unique_keys), unnest(repeats), unnest(serial_keys), unnest(serial_limits),
                unnest(trace_contexts))
            AS j (id, queue, delay, run_at, priority, expires, attempts, visibility, backoff, retention, boundary,
                payload, unique_key, repeat, serial_key, serial_limit, trace_context),
            LATERAL (SELECT coalesce({schema}.after(now_s, j.delay), j.run_at, now_s) AS run_at) r;
    IF true = ANY (journals) THEN
        PERFORM {schema}.changed(j) FROM {schema}.jobs j WHERE j.id = ANY (ids) ORDER BY j.id;
    END IF;
    IF serial_keys IS NOT NULL THEN
        INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
            SELECT DISTINCT queue_names[k.queue], k.key, k.most
            FROM unnest(job_queues, serial_keys, serial_limits) AS k (queue, key, most) WHERE k.key IS NOT NULL;
    END IF;
    RETURN ids;
END $$;

-- Return a job by its id.
CREATE OR REPLACE FUNCTION {schema}.live_job(job bigint) RETURNS SETOF {schema}.jobs LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$ BEGIN RETURN QUERY SELECT * FROM {schema}.jobs j WHERE j.id = job; END $$;
CREATE OR REPLACE FUNCTION {schema}.dead_job(job bigint) RETURNS SETOF {schema}.dead_jobs LANGUAGE plpgsql STABLE
SET enable_seqscan = off
AS $$ BEGIN RETURN QUERY SELECT * FROM {schema}.dead_jobs d WHERE d.id = job; END $$;

-- Deletes a live job. Returns whether a worker has claimed it, and null if there is none.
CREATE OR REPLACE FUNCTION {schema}.cancel(queue_name text, job bigint) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    was_claimed boolean;
BEGIN
    DELETE FROM {schema}.jobs j WHERE j.id = job AND j.queue = queue_name
        RETURNING {schema}.ended(j, 'cancelled'), j.worker IS NOT NULL INTO job, was_claimed;
    RETURN was_claimed;
END $$;

-- Moves jobs to the dead ones, and returns their number. Without a reason, their attempts are used up.
CREATE OR REPLACE FUNCTION {schema}.move_to_dead(now_s bigint, ids bigint[], reason text) RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    moved bigint;
BEGIN
    WITH dead AS (DELETE FROM {schema}.jobs j WHERE j.id = ANY (ids)
        RETURNING j.*, {schema}.ended(j, 'dead', coalesce(reason, j.last_error, 'max attempts exceeded')))
    INSERT INTO {schema}.dead_jobs (id, queue, priority, run_at, attempts, max_attempts, visibility_timeout_s,
            backoff_base_s, dead_letter_retention_s, created_at, expires_at, boundary, died_at, delete_at, last_error,
            payload, serial_key, serial_limit, in_journal)
        SELECT d.id, d.queue, d.priority, d.run_at, d.attempts, d.max_attempts, d.visibility_timeout_s,
            d.backoff_base_s, d.dead_letter_retention_s, d.created_at, d.expires_at, d.boundary, now_s,
            {schema}.after(now_s, d.dead_letter_retention_s),
            coalesce(reason, d.last_error, 'max attempts exceeded'), d.payload, d.serial_key, d.serial_limit, d.in_journal
        FROM dead d;
    GET DIAGNOSTICS moved = ROW_COUNT;
    RETURN moved;
END $$;

-- Lets jobs with an expired claim be claimed again: the first `wanted` in the order of claims. Each second in which claims
-- expired costs one search, however many they are. Jobs that others have locked are left to them.
CREATE OR REPLACE FUNCTION {schema}.expire_first_claims(now_s bigint, queue_name text, wanted bigint) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    found_jobs bigint[];
    seen bigint[] := '{}';
    changed bigint;
BEGIN
    WHILE wanted > 0 LOOP
        found_jobs := ARRAY(
            WITH RECURSIVE seconds (expiry) AS (
                SELECT min(j.claim_expires_at) FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < now_s
                UNION ALL SELECT (SELECT min(j.claim_expires_at) FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < now_s
                        AND j.claim_expires_at > s.expiry)
                    FROM seconds s WHERE s.expiry IS NOT NULL)
            SELECT f.id FROM seconds s, LATERAL (SELECT j.id, j.priority, j.run_at FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at = s.expiry
                        AND (j.expires_at IS NULL OR j.expires_at > now_s) AND j.id <> ALL (seen)
                    ORDER BY j.priority DESC, j.run_at, j.id LIMIT wanted) f
                ORDER BY f.priority DESC, f.run_at, f.id LIMIT wanted);
        EXIT WHEN cardinality(found_jobs) = 0;
        UPDATE {schema}.jobs j SET state = 'expired_claim', run_at = least(j.run_at, now_s)
            WHERE j.id = ANY (ARRAY(SELECT c.id FROM {schema}.jobs c
                WHERE c.id = ANY (found_jobs) AND c.state = 'processing' AND c.claim_expires_at < now_s
                FOR UPDATE SKIP LOCKED));
        GET DIAGNOSTICS changed = ROW_COUNT;
        wanted := wanted - changed;
        seen := seen || found_jobs;
    END LOOP;
END $$;

-- Changes the jobs of a queue whose claim or time has expired, at most `max_jobs` of each kind. Expired jobs, and those
-- without attempts left, become dead jobs. The others can be claimed again, and the first `wanted` of them are among those
-- that are changed. Returns the number of jobs that died.
CREATE OR REPLACE FUNCTION {schema}.expire_claims(now_s bigint, queue_name text, max_jobs bigint, wanted bigint)
RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    expired bigint[];
    others bigint[];
    died bigint := 0;
BEGIN
    SELECT array_agg(c.id) FILTER (WHERE c.is_expired), array_agg(c.id) FILTER (WHERE NOT c.is_expired)
        INTO expired, others
        FROM (SELECT j.id, j.expires_at IS NOT NULL AND j.expires_at <= now_s AS is_expired FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < now_s
            ORDER BY j.claim_expires_at LIMIT max_jobs FOR UPDATE SKIP LOCKED) c;
    IF expired IS NOT NULL THEN
        died := died + {schema}.move_to_dead(now_s, expired, 'expired');
    END IF;
    IF others IS NOT NULL THEN
        -- They were due before, although the clock may have been set back since.
        UPDATE {schema}.jobs j SET state = 'expired_claim', run_at = least(j.run_at, now_s) WHERE j.id = ANY (others);
    END IF;
    IF coalesce(cardinality(expired), 0) + coalesce(cardinality(others), 0) = max_jobs THEN
        PERFORM {schema}.expire_first_claims(now_s, queue_name, wanted);
    END IF;
    SELECT array_agg(c.id) FILTER (WHERE c.is_expired), array_agg(c.id) FILTER (WHERE NOT c.is_expired)
        INTO expired, others
        FROM (SELECT j.id, j.expires_at IS NOT NULL AND j.expires_at <= now_s AS is_expired FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'final_attempt' AND j.claim_expires_at < now_s
            ORDER BY j.claim_expires_at LIMIT max_jobs FOR UPDATE SKIP LOCKED) c;
    IF expired IS NOT NULL THEN
        died := died + {schema}.move_to_dead(now_s, expired, 'expired');
    END IF;
    IF others IS NOT NULL THEN
        died := died + {schema}.move_to_dead(now_s, others, NULL);
    END IF;
    expired := ARRAY(SELECT j.id FROM {schema}.jobs j
        WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim', 'waiting')
            AND j.expires_at IS NOT NULL AND j.expires_at <= now_s
            AND (j.token IS NULL OR j.claim_expires_at < now_s)
        ORDER BY j.expires_at LIMIT max_jobs FOR UPDATE SKIP LOCKED);
    IF cardinality(expired) > 0 THEN
        died := died + {schema}.move_to_dead(now_s, expired, 'expired');
    END IF;
    RETURN died;
END $$;

-- Has a row for each claim and job of a queue that has expired, and for each key that is unsettled.
CREATE OR REPLACE FUNCTION {schema}.overdue(now_s bigint, queue_name text) RETURNS SETOF int LANGUAGE sql STABLE
AS $$ SELECT 1 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < now_s
    UNION ALL SELECT 1 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'final_attempt' AND j.claim_expires_at < now_s
    UNION ALL SELECT 1 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim', 'waiting')
        AND j.expires_at IS NOT NULL AND j.expires_at <= now_s
    UNION ALL SELECT 1 FROM {schema}.unsettled_keys u WHERE u.queue = queue_name $$;

-- Claims jobs for several requests. The requests must be sorted by queue; those for one queue share its jobs, and the first
-- request gets the first jobs in the order of claims. It has enough when it has its number of jobs, or `max_bytes` of their
-- payloads. Within a priority the due jobs come first in the index. Each priority is therefore read from its first job to the
-- first that is not due, and jobs that wait cost nothing. If jobs died of an expiry, a row for request 0 has their number as
-- its `rank`.
CREATE OR REPLACE FUNCTION {schema}.claim(
    given_now bigint, request_queues text[], request_workers text[], request_tokens bigint[], request_counts bigint[],
    max_expired bigint, max_bytes bigint
) RETURNS TABLE (
    request int, rank bigint, id bigint, state text, payload bytea, priority bigint, run_at bigint,
    attempts bigint, max_attempts bigint, visibility_timeout_s bigint, backoff_base_s bigint,
    dead_letter_retention_s bigint, worker text, claimed_at bigint, claim_expires_at bigint, created_at bigint,
    expires_at bigint, boundary bigint, last_error text, died_at bigint, trace_context text
) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET enable_nestloop = off
AS $$
#variable_conflict use_column
DECLARE
    now_s bigint := {schema}.clock(given_now);
    queue_name text;
    current_request int := 1;
    next_request int := 1;
    wanted bigint;
    below bigint;
    level bigint;
    -- The id of each job, and the size of its payload.
    due bigint[];
    picked bigint[];
    picked_count int;
    -- The claimed jobs, and the request that gets each.
    ids bigint[];
    requests int[];
    taken bigint;
    bytes bigint;
BEGIN
    WHILE next_request <= cardinality(request_queues) LOOP
        current_request := next_request;
        queue_name := request_queues[current_request];
        wanted := 0;
        WHILE request_queues[next_request] = queue_name LOOP
            wanted := {schema}.after(wanted, request_counts[next_request]);
            next_request := next_request + 1;
        END LOOP;
        PERFORM FROM {schema}.overdue(now_s, queue_name) LIMIT 1;
        IF FOUND THEN
            rank := {schema}.expire_claims(now_s, queue_name, max_expired, wanted);
            PERFORM {schema}.settle_changed_keys(), {schema}.settle_keys(queue_name);
            IF rank > 0 THEN
                request := 0;
                RETURN NEXT;
            END IF;
        END IF;
        picked := '{}';
        picked_count := 0;
        below := 9223372036854775807;
        WHILE picked_count < wanted LOOP
            SELECT f.priority, ARRAY(SELECT ARRAY[j.id, octet_length(j.payload)] FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim')
                        AND j.priority = f.priority AND j.run_at <= now_s AND (j.run_at, j.id) >= (f.run_at, f.id)
                        AND (j.expires_at IS NULL OR j.expires_at > now_s)
                        AND (j.token IS NULL OR j.claim_expires_at < now_s)
                    ORDER BY j.run_at, j.id LIMIT wanted - picked_count FOR UPDATE SKIP LOCKED)
                INTO level, due
                FROM (SELECT j.priority, j.run_at, j.id FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below
                    ORDER BY j.priority DESC, j.run_at, j.id LIMIT 1) f;
            EXIT WHEN NOT FOUND;
            picked := picked || due;
            picked_count := cardinality(picked) / 2;
            EXIT WHEN level = -9223372036854775807 - 1;
            below := level - 1;
        END LOOP;
        ids := '{}';
        requests := '{}';
        taken := 0;
        bytes := 0;
        FOR i IN 1 .. picked_count LOOP
            IF taken = request_counts[current_request] OR bytes >= max_bytes THEN
                current_request := current_request + 1;
                EXIT WHEN current_request = next_request;
                taken := 0;
                bytes := 0;
            END IF;
            ids[i] := picked[i][1];
            requests[i] := current_request;
            taken := taken + 1;
            bytes := bytes + picked[i][2];
        END LOOP;
        IF cardinality(ids) > 0 THEN
            RETURN QUERY UPDATE {schema}.jobs j SET
                    state = CASE WHEN j.attempts + 1 < j.max_attempts THEN 'processing' ELSE 'final_attempt' END,
                    attempts = j.attempts + 1, token = request_tokens[p.request],
                    worker = request_workers[p.request], claimed_at = now_s,
                    claim_expires_at = {schema}.after(now_s, j.visibility_timeout_s),
                    unique_key = CASE WHEN j.key_until_done THEN j.unique_key END
                FROM unnest(ids, requests) WITH ORDINALITY AS p (id, request, rank)
                WHERE j.id = ANY (ids) AND j.id = p.id
                RETURNING p.request, p.rank, {schema}.changed(j), j.state, j.payload, j.priority, j.run_at, j.attempts,
                    j.max_attempts, j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker,
                    j.claimed_at, j.claim_expires_at, j.created_at, j.expires_at, j.boundary, j.last_error,
                    NULL::bigint, j.trace_context;
        END IF;
    END LOOP;
END $$;

-- As `claim`, for one job and without lists. It takes the first job of the index, and nothing if that job is not free or the queue has
-- claims, jobs or keys that `claim` must change first. The job is one value, because the server takes 30 us to make columns of it.
CREATE OR REPLACE FUNCTION {schema}.claim_first(given_now bigint, queue_name text, claim bigint, claimed_by text)
RETURNS record LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    claimed record;
BEGIN
    UPDATE {schema}.jobs j SET state = CASE WHEN j.attempts + 1 < j.max_attempts THEN 'processing' ELSE 'final_attempt' END,
            attempts = j.attempts + 1, token = claim, worker = claimed_by, claimed_at = now_s,
            claim_expires_at = {schema}.after(now_s, j.visibility_timeout_s),
            unique_key = CASE WHEN j.key_until_done THEN j.unique_key END
        WHERE NOT EXISTS (SELECT FROM {schema}.overdue(now_s, queue_name)) AND j.ctid = (SELECT c.ctid FROM {schema}.jobs c
            WHERE c.run_at <= now_s AND c.token IS NULL AND c.ctid = (SELECT f.ctid FROM {schema}.jobs f
                WHERE f.queue = queue_name AND f.state IN ('pending', 'expired_claim')
                ORDER BY f.priority DESC, f.run_at, f.id LIMIT 1)
            FOR UPDATE SKIP LOCKED)
        RETURNING j.id, j.state, j.payload, j.priority, j.run_at, j.attempts, j.max_attempts,
            j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker, j.claimed_at, j.claim_expires_at,
            j.created_at, j.expires_at, j.boundary, j.last_error, NULL::bigint, j.trace_context, j.in_journal INTO claimed;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF claimed.in_journal THEN
        PERFORM {schema}.changed(j) FROM {schema}.jobs j WHERE j.id = claimed.id;
    END IF;
    RETURN claimed;
END $$;

-- Deletes the jobs whose claims have not expired. Returns the positions of those claims in the arguments.
CREATE OR REPLACE FUNCTION {schema}.ack(
    given_now bigint, queues text[], ids bigint[], tokens bigint[], workers text[]
) RETURNS SETOF bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET enable_nestloop = off
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
BEGIN
    RETURN QUERY WITH acked AS (DELETE FROM {schema}.jobs j
        USING unnest(queues, ids, tokens, workers) WITH ORDINALITY AS c (queue, id, token, worker, rank)
        WHERE j.id = ANY (ids) AND j.id = c.id AND j.queue = c.queue AND j.token = c.token AND j.worker = c.worker
            AND j.claim_expires_at >= now_s
        RETURNING c.rank, {schema}.ended(j, 'done')) SELECT a.rank FROM acked a;
END $$;

-- As `ack`, for one claim. Returns whether it was valid.
CREATE OR REPLACE FUNCTION {schema}.ack_one(given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text)
RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    DELETE FROM {schema}.jobs j WHERE j.id = job AND j.queue = queue_name AND j.token = claim AND j.worker = claimed_by
        AND j.claim_expires_at >= {schema}.clock(given_now) AND j.in_journal IS NOT TRUE AND j.serial_key IS NULL;
    IF NOT FOUND THEN
        PERFORM {schema}.ack(given_now, ARRAY[queue_name], ARRAY[job], ARRAY[claim], ARRAY[claimed_by]);
    END IF;
    RETURN FOUND;
END $$;

-- Sets the deadline of a claim. Returns whether it is earlier than before, and null if the claim had expired.
CREATE OR REPLACE FUNCTION {schema}.heartbeat(
    given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text, extend bigint
) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    deadline bigint := {schema}.after(now_s, extend);
    former bigint;
BEGIN
    SELECT j.claim_expires_at INTO former FROM {schema}.jobs j
        WHERE j.id = job AND j.queue = queue_name AND j.token = claim AND j.worker = claimed_by
            AND j.claim_expires_at >= now_s
        FOR UPDATE;
    IF FOUND THEN
        UPDATE {schema}.jobs j SET claim_expires_at = deadline,
            state = CASE WHEN j.attempts < j.max_attempts THEN 'processing' ELSE 'final_attempt' END WHERE j.id = job;
    END IF;
    RETURN deadline < former;
END $$;

-- Ends a claim by `retry`, `fail` or `release`. Returns whether the job is pending again, and null if the claim had expired.
CREATE OR REPLACE FUNCTION {schema}.end_claim(
    given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text, verb text, error text, delay bigint
) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    was_last boolean;
BEGIN
    SELECT j.attempts >= j.max_attempts INTO was_last FROM {schema}.jobs j
        WHERE j.id = job AND j.queue = queue_name AND j.token = claim AND j.worker = claimed_by
            AND j.claim_expires_at >= now_s
        FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    IF verb = 'fail' THEN
        PERFORM {schema}.move_to_dead(now_s, ARRAY[job], coalesce(error, 'failed'));
        RETURN false;
    ELSIF verb = 'retry' AND was_last THEN
        PERFORM {schema}.move_to_dead(now_s, ARRAY[job], error);
        RETURN false;
    ELSE
        UPDATE {schema}.jobs j SET state = 'pending', token = NULL, worker = NULL, claimed_at = NULL,
            claim_expires_at = NULL,
            attempts = CASE verb WHEN 'release' THEN j.attempts - 1 ELSE j.attempts END,
            run_at = CASE verb WHEN 'release' THEN j.run_at ELSE {schema}.after(now_s, delay) END,
            last_error = coalesce(error, j.last_error)
            WHERE j.id = job RETURNING {schema}.changed(j) INTO job;
        IF verb = 'release' THEN
            INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
                SELECT j.queue, j.serial_key, j.serial_limit FROM {schema}.jobs j
                WHERE j.id = job AND j.serial_key IS NOT NULL;
        END IF;
        RETURN true;
    END IF;
END $$;

-- Returns the time at which a claim next finds a job, and the milliseconds until then; nulls if no job will be ready.
CREATE OR REPLACE FUNCTION {schema}.next_ready(given_now bigint, queue_name text)
RETURNS TABLE (ready_at bigint, wait_ms bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    now_s bigint := coalesce(given_now, floor(exact)::bigint);
    below bigint := 9223372036854775807;
    level bigint;
    found_at bigint;
    soonest bigint;
BEGIN
    PERFORM FROM {schema}.unsettled_keys u WHERE u.queue = queue_name LIMIT 1;
    IF FOUND THEN
        PERFORM {schema}.settle_keys(queue_name);
        -- Other keys may still have a job for the next claim, or another claim is settling them.
        PERFORM FROM {schema}.unsettled_keys u WHERE u.queue = queue_name LIMIT 1;
        IF FOUND THEN
            RETURN QUERY SELECT now_s, 0::bigint;
            RETURN;
        END IF;
    END IF;
    LOOP
        SELECT j.priority INTO level FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below
            ORDER BY j.priority DESC LIMIT 1;
        EXIT WHEN NOT FOUND;
        -- Jobs that will have expired when they are due do not count, unless their end lets others with their serial key go. A
        -- job with an expired claim is due since the deadline.
        SELECT greatest(j.run_at, now_s, {schema}.after(j.claim_expires_at, 1)) INTO found_at FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority = level
                AND (j.expires_at IS NULL OR j.serial_key IS NOT NULL
                    OR j.expires_at > greatest(j.run_at, now_s, {schema}.after(j.claim_expires_at, 1)))
            ORDER BY j.run_at, j.id LIMIT 1;
        IF FOUND THEN
            soonest := least(soonest, found_at);
        END IF;
        EXIT WHEN soonest <= now_s OR level = -9223372036854775807 - 1;
        below := level - 1;
    END LOOP;
    IF soonest IS NULL OR soonest > now_s THEN
        -- A deadline at the largest time never passes.
        SELECT j.claim_expires_at + 1 INTO found_at FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < 9223372036854775807
                AND (j.expires_at IS NULL OR j.serial_key IS NOT NULL
                    OR j.expires_at > greatest(j.claim_expires_at + 1, now_s))
            ORDER BY j.claim_expires_at LIMIT 1;
        IF FOUND THEN
            soonest := least(soonest, greatest(found_at, now_s));
        END IF;
        SELECT j.claim_expires_at + 1 INTO found_at FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'final_attempt' AND j.serial_key IS NOT NULL
                AND j.claim_expires_at < 9223372036854775807
            ORDER BY j.claim_expires_at LIMIT 1;
        IF FOUND THEN
            soonest := least(soonest, greatest(found_at, now_s));
        END IF;
    END IF;
    RETURN QUERY SELECT soonest, {schema}.wait_ms(soonest, exact);
END $$;

-- Takes a lock that is free or expired. Returns the fence if the owner holds the lock now, else null, and in both cases the
-- time at which the lock expires.
CREATE OR REPLACE FUNCTION {schema}.try_lock(given_now bigint, lock_name text, new_owner text, ttl bigint)
RETURNS TABLE (held_fence bigint, held_until bigint, wait_ms bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    now_s bigint := coalesce(given_now, floor(exact)::bigint);
    found_lock {schema}.locks;
BEGIN
    -- An attempt on a held lock only reads.
    SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name;
    IF NOT FOUND OR found_lock.owner IS NULL OR found_lock.expires_at <= now_s THEN
        INSERT INTO {schema}.locks AS l (name, fence, owner, expires_at)
            VALUES (lock_name, 1, new_owner, {schema}.after(now_s, ttl))
            ON CONFLICT (name) DO UPDATE
                SET fence = l.fence + 1, owner = excluded.owner, expires_at = excluded.expires_at
                WHERE l.owner IS NULL OR l.expires_at <= now_s
            RETURNING l.* INTO found_lock;
        IF NOT FOUND THEN
            SELECT * INTO found_lock FROM {schema}.locks l WHERE l.name = lock_name;
        ELSIF found_lock.timeline <> {schema}.timeline() THEN
            UPDATE {schema}.locks l SET fence = {schema}.resumed(l.fence), timeline = {schema}.timeline() WHERE l.name = lock_name
                RETURNING l.* INTO found_lock;
        END IF;
    END IF;
    IF found_lock.owner = new_owner THEN
        held_fence := found_lock.fence;
    END IF;
    held_until := found_lock.expires_at;
    RETURN QUERY SELECT held_fence, held_until, {schema}.wait_ms(held_until, exact);
END $$;

-- Moves all expired jobs of a queue to the dead ones, claimed ones too, and deletes dead jobs past their retention. Returns
-- the number of jobs that died.
CREATE OR REPLACE FUNCTION {schema}.sweep(given_now bigint, queue_name text) RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    died bigint;
BEGIN
    died := {schema}.move_to_dead(now_s, ARRAY(SELECT j.id FROM {schema}.jobs j
        WHERE j.queue = queue_name AND j.expires_at IS NOT NULL AND j.expires_at <= now_s
        ORDER BY j.id FOR UPDATE), 'expired');
    died := died + {schema}.expire_claims(now_s, queue_name, 9223372036854775807, 0);
    DELETE FROM {schema}.dead_jobs d WHERE d.queue = queue_name AND d.delete_at IS NOT NULL AND d.delete_at <= now_s;
    RETURN died;
END $$;

-- Returns dead jobs by id. The job with which the payloads have `max_bytes` is the last.
CREATE OR REPLACE FUNCTION {schema}.read_dead_jobs(queue_name text, after_id bigint, max_jobs bigint, max_bytes bigint)
RETURNS SETOF {schema}.dead_jobs LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    job {schema}.dead_jobs;
BEGIN
    FOR job IN SELECT * FROM {schema}.dead_jobs d
        WHERE d.queue = queue_name AND d.id > after_id ORDER BY d.id LIMIT max_jobs
    LOOP
        RETURN NEXT job;
        max_bytes := max_bytes - octet_length(job.payload);
        EXIT WHEN max_bytes <= 0;
    END LOOP;
END $$;

-- Makes a dead job pending again, or all of a queue if `job` is null. Returns their number.
CREATE OR REPLACE FUNCTION {schema}.redrive(given_now bigint, queue_name text, job bigint) RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    moved bigint;
BEGIN
    WITH redriven AS (
        DELETE FROM {schema}.dead_jobs d
        -- Bounds on the index, so that one plan serves both cases.
        WHERE d.queue = queue_name AND d.id >= coalesce(job, -9223372036854775807 - 1)
            AND d.id <= coalesce(job, 9223372036854775807) RETURNING d.*),
        keys AS (INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit)
            SELECT DISTINCT r.queue, r.serial_key, r.serial_limit FROM redriven r WHERE r.serial_key IS NOT NULL),
        pending AS (INSERT INTO {schema}.jobs AS j (id, queue, state, run_at, priority, max_attempts, visibility_timeout_s,
                backoff_base_s, dead_letter_retention_s, created_at, boundary, last_error, payload, serial_key, serial_limit,
                in_journal)
            SELECT r.id, r.queue, CASE WHEN r.serial_key IS NULL THEN 'pending' ELSE 'waiting' END, now_s, r.priority,
                r.max_attempts, r.visibility_timeout_s, r.backoff_base_s, r.dead_letter_retention_s, r.created_at, r.boundary,
                r.last_error, r.payload, r.serial_key, r.serial_limit, r.in_journal
            FROM redriven r RETURNING {schema}.changed(j))
    SELECT count(*) INTO moved FROM pending;
    RETURN moved;
END $$;

-- Returns the number of jobs of each queue by state, the time since which its oldest ready job is due, and the current time.
-- The indexes have all columns that this needs. The server reads only them, as far as the tables were vacuumed since their
-- last change.
CREATE OR REPLACE FUNCTION {schema}.counts(given_now bigint) RETURNS TABLE (
    queue text, ready bigint, scheduled bigint, running bigint, dead bigint, oldest bigint, now_s bigint
) LANGUAGE plpgsql
SET jit = off SET enable_nestloop = off
AS $$
#variable_conflict use_column
BEGIN
    now_s := {schema}.clock(given_now);
    RETURN QUERY SELECT q.name, coalesce(p.ready, 0) + coalesce(w.ready, 0),
            coalesce(p.scheduled, 0) + coalesce(w.scheduled, 0),
            coalesce(c.claimed, 0) + coalesce(f.claimed, 0) + coalesce(e.claimed, 0), coalesce(d.dead, 0),
            least(p.oldest, w.oldest), now_s
        FROM (SELECT DISTINCT name FROM {schema}.queues) q
        LEFT JOIN (SELECT j.queue, count(*) FILTER (WHERE j.run_at <= now_s) AS ready,
                count(*) FILTER (WHERE j.run_at > now_s) AS scheduled,
                min(j.run_at) FILTER (WHERE j.run_at <= now_s) AS oldest
            FROM {schema}.jobs j
            WHERE j.state IN ('pending', 'expired_claim') AND NOT EXISTS (SELECT FROM {schema}.jobs x
                WHERE x.state = 'expired_claim' AND x.id = j.id)
            GROUP BY j.queue) p ON p.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) FILTER (WHERE j.run_at <= now_s) AS ready,
                count(*) FILTER (WHERE j.run_at > now_s) AS scheduled,
                min(j.run_at) FILTER (WHERE j.run_at <= now_s) AS oldest
            FROM {schema}.jobs j WHERE j.state = 'waiting' GROUP BY j.queue) w
            ON w.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) AS claimed FROM {schema}.jobs j WHERE j.state = 'processing'
            GROUP BY j.queue) c ON c.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) AS claimed FROM {schema}.jobs j WHERE j.state = 'final_attempt'
            GROUP BY j.queue) f ON f.queue = q.name
        LEFT JOIN (SELECT j.queue, count(*) AS claimed FROM {schema}.jobs j WHERE j.state = 'expired_claim'
            GROUP BY j.queue) e ON e.queue = q.name
        LEFT JOIN (SELECT x.queue, count(*) AS dead FROM {schema}.dead_jobs x GROUP BY x.queue) d ON d.queue = q.name;
END $$;
