-- Claims: how they begin, expire and end (CQ-*). What functions.sql says of plans holds here too.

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
-- that are changed. Returns the ids of the jobs that died. `first_deadline` and `first_expiry` come from a bookmark.
-- With `spares`, a job gets its last attempt back unless that has run alone (CJ-47).
CREATE OR REPLACE FUNCTION {schema}.expire_claims(
    now_s bigint, queue_name text, max_jobs bigint, wanted bigint,
    first_deadline bigint DEFAULT -9223372036854775808, first_expiry bigint DEFAULT -9223372036854775808,
    spares boolean DEFAULT false
) RETURNS bigint[]
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    expired bigint[];
    others bigint[];
    spared bigint[];
    died bigint[] := '{}';
BEGIN
    SELECT array_agg(c.id) FILTER (WHERE c.is_expired), array_agg(c.id) FILTER (WHERE NOT c.is_expired)
        INTO expired, others
        FROM (SELECT j.id, j.expires_at IS NOT NULL AND j.expires_at <= now_s AS is_expired FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < now_s
                AND j.claim_expires_at >= first_deadline
            ORDER BY j.claim_expires_at LIMIT max_jobs FOR UPDATE SKIP LOCKED) c;
    IF expired IS NOT NULL THEN
        PERFORM {schema}.move_to_dead(now_s, expired, 'expired');
        died := died || expired;
    END IF;
    IF others IS NOT NULL THEN
        -- They were due before, although the clock may have been set back since.
        UPDATE {schema}.jobs j SET state = 'expired_claim', run_at = least(j.run_at, now_s) WHERE j.id = ANY (others);
    END IF;
    IF coalesce(cardinality(expired), 0) + coalesce(cardinality(others), 0) = max_jobs THEN
        PERFORM {schema}.expire_first_claims(now_s, queue_name, wanted);
    END IF;
    SELECT array_agg(c.id) FILTER (WHERE c.is_expired), array_agg(c.id) FILTER (WHERE NOT c.is_expired AND c.is_spared),
            array_agg(c.id) FILTER (WHERE NOT c.is_expired AND NOT c.is_spared)
        INTO expired, spared, others
        FROM (SELECT j.id, j.expires_at IS NOT NULL AND j.expires_at <= now_s AS is_expired,
                spares AND j.max_attempts > 1 AND j.crash IS DISTINCT FROM 'worker' AS is_spared FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'final_attempt' AND j.claim_expires_at < now_s
                AND j.claim_expires_at >= first_deadline
            ORDER BY j.claim_expires_at LIMIT max_jobs FOR UPDATE SKIP LOCKED) c;
    IF expired IS NOT NULL THEN
        PERFORM {schema}.move_to_dead(now_s, expired, 'expired');
        died := died || expired;
    END IF;
    IF spared IS NOT NULL THEN
        UPDATE {schema}.jobs j SET state = 'expired_claim', run_at = least(j.run_at, now_s),
            attempts = j.max_attempts - 1, crash = 'worker' WHERE j.id = ANY (spared);
    END IF;
    IF others IS NOT NULL THEN
        PERFORM {schema}.move_to_dead(now_s, others, NULL);
        died := died || others;
    END IF;
    expired := ARRAY(SELECT j.id FROM {schema}.jobs j
        WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim', 'waiting', 'tenant_waiting')
            AND j.expires_at BETWEEN first_expiry AND now_s
            AND (j.token IS NULL OR j.claim_expires_at < now_s)
        ORDER BY j.expires_at LIMIT max_jobs FOR UPDATE SKIP LOCKED);
    IF cardinality(expired) > 0 THEN
        PERFORM {schema}.move_to_dead(now_s, expired, 'expired');
        died := died || expired;
    END IF;
    RETURN died;
END $$;

-- Has a 0 for each batch claim of a queue that must be split. Then comes a 1 for each claim and job that has expired and for each
-- row of `unsettled_keys`, and a 2 if the queue has settings.
CREATE OR REPLACE FUNCTION {schema}.overdue(now_s bigint, queue_name text) RETURNS SETOF int LANGUAGE sql STABLE
AS $$ SELECT 0 FROM {schema}.batch_claims b WHERE b.queue = queue_name AND {schema}.is_stale(b, now_s)
    UNION ALL SELECT 1 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < now_s
    UNION ALL SELECT 1 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'final_attempt' AND j.claim_expires_at < now_s
    UNION ALL SELECT 1 FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim', 'waiting', 'tenant_waiting')
        AND j.expires_at IS NOT NULL AND j.expires_at <= now_s
    UNION ALL SELECT 1 FROM {schema}.unsettled_keys u WHERE u.queue = queue_name
    UNION ALL SELECT 2 FROM {schema}.queue_settings s WHERE s.queue = queue_name
        AND (s.paused OR s.concurrency IS NOT NULL OR s.rate_jobs IS NOT NULL OR s.fair OR NOT s.isolate OR {schema}.keeps_done(s.options)) $$;

-- True if a claim may take a job. The planner puts the text of this function and the next into the statement.
CREATE OR REPLACE FUNCTION {schema}.is_ready(job {schema}.jobs, now_s bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE
AS $$ SELECT job.state IN ('pending', 'expired_claim') AND job.run_at <= now_s
    AND (job.expires_at IS NULL OR job.expires_at > now_s)
    AND (job.token IS NULL OR job.claim_expires_at < now_s) $$;

-- The id of a job, the size of its payload, its risk, its priority and its visibility timeout.
CREATE OR REPLACE FUNCTION {schema}.pick(job {schema}.jobs, crash text, isolate boolean) RETURNS bigint[]
LANGUAGE sql IMMUTABLE
AS $$ SELECT ARRAY[job.id, octet_length(job.payload),
    CASE WHEN job.attempts + 1 < job.max_attempts THEN 0 WHEN NOT isolate THEN 1
        WHEN job.token IS NOT NULL OR crash = 'worker' THEN 2 ELSE 1 END,
    job.priority, job.visibility_timeout_s] $$;

-- Claims jobs for several requests. The requests must be sorted by queue; those for one queue share its jobs, and the first
-- request gets the first jobs in the order of claims. It has enough when it has its number of jobs, or `max_bytes` of their
-- payloads. Within a priority the due jobs come first in the index. Each priority is therefore read from its first job to the
-- first that is not due, and jobs that wait cost nothing.
-- A job that must run alone is the last of its request, and has the state `alone` (CJ-21). Its stored crash becomes
-- `worker`, so that `expire_claims` does not spare it.
--
-- A request ends before a job below its minimum priority, or above its maximum risk. A last attempt has the risk 1, or 2 if it must run
-- alone. With `request_bookmarks`, the searches start at those (`bookmarks.sql`). A queue's only request begins with a batch
-- claim if that has at least its `request_batch_sizes` (`batch_claims.sql`).
--
-- One result carries all kinds of rows, to save round trips. If `request` is
--   1 or more: the row is a job of that request, and `rank` is its order. The jobs of a batch claim have the rank 0, and are
--     in the order of `run_at` and `id`. A row without an id stands for the risky job that has ended the request, and its
--     state is `last_attempt` or `suspect`;
--   0: the row is a job that has died of an expiry, without its payload, and `rank` is its queue's first request;
--   -2: `state` is a queue's new bookmark, and `rank` is the queue's first request.
CREATE OR REPLACE FUNCTION {schema}.claim_many(
    given_now bigint, request_queues text[], request_workers text[], request_tokens bigint[], request_counts bigint[],
    max_expired bigint, max_bytes bigint, request_isolates boolean[] DEFAULT NULL,
    request_min_priorities bigint[] DEFAULT NULL, request_max_risks int[] DEFAULT NULL,
    request_bookmarks text[] DEFAULT NULL, request_batch_sizes int[] DEFAULT NULL
) RETURNS TABLE (
    request int, rank bigint, id bigint, state text, payload bytea, priority bigint, run_at bigint,
    attempts bigint, max_attempts bigint, visibility_timeout_s bigint, backoff_base_s bigint,
    dead_letter_retention_s bigint, worker text, claimed_at bigint, claim_expires_at bigint, created_at bigint,
    expires_at bigint, boundary bigint, last_error text, died_at bigint, trace_context text, tenant text, serial_key text, unique_key text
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
    lowest bigint;
    level bigint;
    -- The first row of `overdue`.
    overdue_kind int;
    gate {schema}.queue_settings;
    alone bigint[];
    spares boolean;
    gate_notes_end boolean;
    died bigint[];
    mark {schema}.bookmark;
    has_bookmark boolean := false;
    batch_rows tid[];
    -- The result of `pick` for each job.
    due bigint[];
    picked bigint[];
    picked_count int;
    -- The claimed jobs, and the request that gets each.
    ids bigint[];
    requests int[];
    taken bigint;
    bytes bigint;
BEGIN
    -- The acknowledgements of this statement may have freed keys.
    IF request_max_risks IS NOT NULL AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
        PERFORM {schema}.settle_changed_keys() FROM {schema}.changed_keys c WHERE c.transaction_id = pg_current_xact_id_if_assigned() LIMIT 1;
    END IF;
    WHILE next_request <= cardinality(request_queues) LOOP
        current_request := next_request;
        queue_name := request_queues[current_request];
        wanted := 0;
        lowest := NULL;
        WHILE request_queues[next_request] = queue_name LOOP
            wanted := {schema}.after(wanted, request_counts[next_request]);
            lowest := least(lowest, request_min_priorities[next_request]);
            next_request := next_request + 1;
        END LOOP;
        IF request_bookmarks IS NOT NULL THEN
            -- The gate comes first, so that the bookmark counts the jobs of the claim that has just left it.
            gate := {schema}.enter_gate(queue_name);
            PERFORM {schema}.split_batch_claim(b) FROM {schema}.batch_claims b WHERE b.queue = queue_name;
            mark := request_bookmarks[current_request]::{schema}.bookmark;
            mark := {schema}.advance_bookmark(now_s, queue_name, mark, gate.concurrency IS NOT NULL);
            has_bookmark := mark.origin IS NOT NULL;
            overdue_kind := CASE WHEN NOT has_bookmark OR {schema}.has_overdue(now_s, mark) THEN 1 END;
        ELSE
            SELECT o INTO overdue_kind FROM {schema}.overdue(now_s, queue_name) o LIMIT 1;
            -- `gate` may still be that of the previous queue, which must not limit this one.
            IF overdue_kind IS NOT NULL OR gate.queue IS NOT NULL THEN
                gate := {schema}.enter_gate(queue_name);
            END IF;
        END IF;
        IF overdue_kind = 0 THEN
            -- A worker in SQL may leave its transaction open, so it must not lock the jobs that others run.
            PERFORM {schema}.split_batch_claim(b, CASE WHEN request_max_risks IS NULL THEN now_s END)
                FROM {schema}.batch_claims b WHERE b.queue = queue_name AND {schema}.is_stale(b, now_s);
        END IF;
        IF overdue_kind <= 1 THEN
            spares := gate.isolate IS NOT FALSE
                AND (request_isolates[current_request] OR request_max_risks[current_request] < 2) IS TRUE;
            IF has_bookmark THEN
                died := {schema}.expire_claims(
                    now_s, queue_name, max_expired, wanted, mark.first_deadline, mark.first_expiry, spares);
                PERFORM {schema}.settle_changed_keys(),
                    {schema}.settle_keys(now_s, queue_name, mark.first_unsettled);
                mark := {schema}.advance_bookmark(now_s, queue_name, mark, gate.concurrency IS NOT NULL);
            ELSE
                died := {schema}.expire_claims(now_s, queue_name, max_expired, wanted, spares => spares);
                PERFORM {schema}.settle_changed_keys(), {schema}.settle_keys(now_s, queue_name);
            END IF;
            IF cardinality(died) > 0 THEN
                RETURN QUERY SELECT 0, current_request::bigint, d.id, 'dead'::text, ''::bytea, d.priority, d.run_at, d.attempts,
                        d.max_attempts, d.visibility_timeout_s, d.backoff_base_s, d.dead_letter_retention_s, NULL::text,
                        NULL::bigint, NULL::bigint, d.created_at, d.expires_at, d.boundary, d.last_error, d.died_at, NULL::text,
                        {schema}.tenant(d.options), d.serial_key, d.unique_key
                    FROM {schema}.dead_jobs d WHERE d.id = ANY (died);
            END IF;
        END IF;
        IF gate.queue IS NOT NULL THEN
            IF {schema}.is_ahead(now_s, gate) THEN
                gate := {schema}.rewind_gate(now_s, gate);
            END IF;
            wanted := {schema}.open_gate(now_s, gate, wanted, cardinality(mark.running));
            -- A fair gate moves jobs.
            IF has_bookmark AND gate.fair THEN
                mark := {schema}.advance_bookmark(now_s, queue_name, mark, gate.concurrency IS NOT NULL);
            END IF;
        END IF;
        gate_notes_end := nullif(gate.concurrency IS NOT NULL OR {schema}.keeps_done(gate.options), false);
        taken := 0;
        bytes := 0;
        IF wanted >= request_batch_sizes[current_request] AND next_request = current_request + 1 AND request_bookmarks IS NULL
            AND gate.concurrency IS NULL AND gate.rate_jobs IS NULL AND gate.fair IS NOT TRUE
        THEN
            SELECT b.job_rows, cardinality(b.job_rows), b.bytes INTO batch_rows, taken, bytes
                FROM {schema}.begin_batch_claim(
                    now_s, queue_name, request_tokens[current_request], request_batch_sizes[current_request], wanted, lowest, max_bytes) b;
            RETURN QUERY UPDATE {schema}.jobs j SET attempts = j.attempts + 1, token = request_tokens[current_request],
                    worker = (SELECT request_workers[current_request]), claimed_at = now_s, notes_end = j.notes_end OR gate_notes_end
                WHERE j.ctid = ANY (batch_rows)
                RETURNING current_request, 0::bigint, {schema}.changed(j), 'processing'::text, j.payload, j.priority, j.run_at,
                    j.attempts, j.max_attempts, j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker,
                    j.claimed_at, {schema}.deadline(j), j.created_at, j.expires_at, j.boundary, j.last_error,
                    NULL::bigint, j.trace_context, j.tenant, j.serial_key, j.former_key;
            wanted := wanted - taken;
        END IF;
        picked := '{}';
        picked_count := 0;
        below := 9223372036854775807;
        IF request_bookmarks IS NOT NULL THEN
            has_bookmark := mark.origin IS NOT NULL;
            IF has_bookmark THEN
                picked := {schema}.pick_from_bookmark(now_s, queue_name, mark, wanted, lowest, gate.isolate);
                picked_count := cardinality(picked) / 5;
            END IF;
            request := -2;
            rank := current_request;
            state := mark::text;
            RETURN NEXT;
        END IF;
        WHILE picked_count < wanted AND NOT has_bookmark LOOP
            SELECT f.priority, ARRAY(SELECT {schema}.pick(j, j.crash, gate.isolate) FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.priority = f.priority AND {schema}.is_ready(j, now_s)
                        AND (j.run_at, j.turn, j.id) >= (f.run_at, f.turn, f.id)
                    ORDER BY j.run_at, j.turn, j.id LIMIT wanted - picked_count FOR UPDATE SKIP LOCKED)
                INTO level, due
                FROM (SELECT j.priority, j.run_at, j.turn, j.id FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below
                    ORDER BY j.priority DESC, j.run_at, j.turn, j.id LIMIT 1) f
                WHERE (f.priority < lowest) IS NOT TRUE;
            EXIT WHEN NOT FOUND;
            picked := picked || due;
            picked_count := cardinality(picked) / 5;
            EXIT WHEN level = -9223372036854775807 - 1;
            below := level - 1;
        END LOOP;
        ids := '{}';
        requests := '{}';
        -- Deals the jobs to the requests in order. The fields of `picked[i]` are 1 id, 2 payload bytes, 3 risk,
        -- 4 priority and 5 visibility timeout.
        <<sharing>>
        FOR i IN 1 .. picked_count LOOP
            WHILE taken = request_counts[current_request] OR bytes >= max_bytes
                OR picked[i][4] < request_min_priorities[current_request] OR picked[i][3] > request_max_risks[current_request]
            LOOP
                IF taken < request_counts[current_request] AND bytes < max_bytes AND picked[i][4] >= request_min_priorities[current_request] THEN
                    request := current_request;
                    rank := 0;
                    state := CASE picked[i][3] WHEN 2 THEN 'suspect' ELSE 'last_attempt' END;
                    visibility_timeout_s := picked[i][5];
                    RETURN NEXT;
                END IF;
                current_request := current_request + 1;
                EXIT sharing WHEN current_request = next_request;
                taken := 0;
                bytes := 0;
            END LOOP;
            ids[i] := picked[i][1];
            requests[i] := current_request;
            taken := taken + 1;
            bytes := bytes + picked[i][2];
            IF picked[i][3] = 2 AND request_isolates[current_request] THEN
                alone := alone || ids[i];
                -- A suspect must be the last job of its request, so the request counts as full.
                taken := request_counts[current_request];
            END IF;
        END LOOP;
        IF cardinality(ids) > 0 THEN
            IF gate.fair OR gate.rate_jobs IS NOT NULL THEN
                PERFORM {schema}.spend(now_s, gate, cardinality(ids));
            END IF;
            RETURN QUERY UPDATE {schema}.jobs j SET
                    state = CASE WHEN j.attempts + 1 < j.max_attempts THEN 'processing' ELSE 'final_attempt' END,
                    attempts = j.attempts + 1, token = request_tokens[p.request],
                    worker = request_workers[p.request], claimed_at = now_s,
                    claim_expires_at = {schema}.after(now_s, j.visibility_timeout_s),
                    written_by = pg_current_xact_id(), crash = CASE WHEN j.id = ANY (alone) THEN 'worker' ELSE j.crash END,
                    unique_key = CASE WHEN j.key_until_done THEN j.unique_key END, former_key = coalesce(j.unique_key, j.former_key),
                    notes_end = j.notes_end OR gate_notes_end
                FROM unnest(ids, requests) WITH ORDINALITY AS p (id, request, rank)
                WHERE j.id = ANY (ids) AND j.id = p.id
                RETURNING p.request, p.rank, {schema}.changed(j), CASE WHEN j.id = ANY (alone) THEN 'alone' ELSE j.state END,
                    j.payload, j.priority, j.run_at, j.attempts,
                    j.max_attempts, j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker,
                    j.claimed_at, j.claim_expires_at, j.created_at, j.expires_at, j.boundary, j.last_error,
                    NULL::bigint, j.trace_context, j.tenant, j.serial_key, j.former_key;
        END IF;
    END LOOP;
END $$;

-- As `claim_many`, for one job and without lists. It takes the first job of the index, and nothing if that job is not free or has
-- crashed, or if the queue has settings, or claims, jobs or keys that `claim_many` must change first.
-- With `must_be_lone`, it also takes nothing if another job may be ready (CQ-41).
-- The job is one value, because the server takes 30 us to make columns of it.
CREATE OR REPLACE FUNCTION {schema}.claim_one(
    given_now bigint, queue_name text, claim bigint, claimed_by text, must_be_lone boolean DEFAULT false
) RETURNS record LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    claimed record;
BEGIN
    IF must_be_lone THEN
        -- If the second job of the index is not due, only a job of a lower priority can be.
        PERFORM FROM (SELECT j.priority, j.run_at FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim')
                ORDER BY j.priority DESC, j.run_at OFFSET 1 LIMIT 1) s
            WHERE s.run_at <= now_s OR (SELECT true FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority < s.priority
                ORDER BY j.priority DESC LIMIT 1);
        IF FOUND THEN
            RETURN NULL;
        END IF;
    END IF;
    UPDATE {schema}.jobs j SET state = CASE WHEN j.attempts + 1 < j.max_attempts THEN 'processing' ELSE 'final_attempt' END,
            attempts = j.attempts + 1, token = claim, worker = claimed_by, claimed_at = now_s,
            claim_expires_at = {schema}.after(now_s, j.visibility_timeout_s),
            written_by = pg_current_xact_id(),
            unique_key = CASE WHEN j.key_until_done THEN j.unique_key END, former_key = coalesce(j.unique_key, j.former_key)
        WHERE NOT EXISTS (SELECT FROM {schema}.overdue(now_s, queue_name) o WHERE o > 0) AND j.ctid = (SELECT c.ctid FROM {schema}.jobs c
            WHERE c.run_at <= now_s AND c.token IS NULL AND c.crash IS NULL AND c.ctid = (SELECT f.ctid FROM {schema}.jobs f
                WHERE f.queue = queue_name AND f.state IN ('pending', 'expired_claim')
                ORDER BY f.priority DESC, f.run_at, f.turn, f.id LIMIT 1)
            FOR UPDATE SKIP LOCKED)
        RETURNING j.id, j.state, j.payload, j.priority, j.run_at, j.attempts, j.max_attempts,
            j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker, j.claimed_at, j.claim_expires_at,
            j.created_at, j.expires_at, j.boundary, j.last_error, NULL::bigint, j.trace_context, j.tenant, j.serial_key, j.former_key,
            j.in_journal INTO claimed;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF claimed.in_journal THEN
        PERFORM {schema}.changed(j) FROM {schema}.jobs j WHERE j.id = claimed.id;
    END IF;
    RETURN claimed;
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
    SELECT {schema}.deadline(j) INTO former FROM {schema}.jobs j
        WHERE j.id = job AND {schema}.is_held(j, queue_name, claim, claimed_by, now_s)
        FOR UPDATE;
    -- During the wait for the row, a claim may have given the job's place to another.
    IF NOT FOUND OR former < {schema}.clock(given_now) THEN
        RETURN NULL;
    END IF;
    UPDATE {schema}.jobs j SET claim_expires_at = deadline,
        state = CASE WHEN j.attempts < j.max_attempts THEN 'processing' ELSE 'final_attempt' END WHERE j.id = job;
    RETURN deadline < former;
END $$;

-- Ends a claim by `retry`, `fail`, `release` or `snooze`. Returns whether the job is pending again, and null if the claim had expired.
CREATE OR REPLACE FUNCTION {schema}.end_claim(
    given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text, verb text, error text, delay bigint,
    new_crash text DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    was_last boolean;
    has_begun boolean;
    of_tenant text;
BEGIN
    SELECT j.attempts >= j.max_attempts, verb = 'snooze' OR j.sleeps_on IS NOT NULL, j.tenant INTO was_last, has_begun, of_tenant FROM {schema}.jobs j
        WHERE j.id = job AND {schema}.is_held(j, queue_name, claim, claimed_by, now_s)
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
        has_begun := has_begun OR EXISTS (SELECT FROM {schema}.job_steps s
            WHERE s.job_id = job AND (s.begin_order IS NOT NULL OR s.signal_order IS NULL));
        UPDATE {schema}.jobs j SET state = 'pending', token = NULL, worker = NULL, claimed_at = NULL,
            claim_expires_at = NULL, crash = new_crash,
            attempts = CASE verb WHEN 'retry' THEN j.attempts ELSE j.attempts - 1 END,
            sleeps_on = CASE WHEN has_begun THEN '' END, turn = CASE WHEN j.tenant IS NULL THEN j.turn ELSE -(j.turn <> 0)::int END,
            run_at = CASE verb WHEN 'release' THEN j.run_at ELSE {schema}.after(now_s, delay) END,
            last_error = coalesce(error, j.last_error)
            WHERE j.id = job RETURNING {schema}.changed(j) INTO job;
        IF of_tenant IS NOT NULL THEN
            PERFORM {schema}.note_tenant(queue_name, of_tenant);
        END IF;
        IF verb = 'release' THEN
            PERFORM {schema}.restore_key(job);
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
        PERFORM {schema}.settle_keys(now_s, queue_name);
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
                AND NOT {schema}.is_in_batch(j)
                AND (j.expires_at IS NULL OR j.serial_key IS NOT NULL OR j.tenant IS NOT NULL
                    OR j.expires_at > greatest(j.run_at, now_s, {schema}.after(j.claim_expires_at, 1)))
            ORDER BY j.run_at, j.turn, j.id LIMIT 1;
        IF FOUND THEN
            soonest := least(soonest, found_at);
        END IF;
        EXIT WHEN soonest <= now_s OR level = -9223372036854775807 - 1;
        below := level - 1;
    END LOOP;
    IF soonest IS NULL OR soonest > now_s THEN
        -- A deadline at the largest time never passes.
        SELECT least(soonest, min(greatest({schema}.deadline(j) + 1, now_s))) INTO soonest
            FROM {schema}.batch_claims b, {schema}.batch_jobs(b) j
            WHERE b.queue = queue_name AND {schema}.deadline(j) < 9223372036854775807;
        SELECT j.claim_expires_at + 1 INTO found_at FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'processing' AND j.claim_expires_at < 9223372036854775807
                AND (j.expires_at IS NULL OR j.serial_key IS NOT NULL OR j.tenant IS NOT NULL
                    OR j.expires_at > greatest(j.claim_expires_at + 1, now_s))
            ORDER BY j.claim_expires_at LIMIT 1;
        IF FOUND THEN
            soonest := least(soonest, greatest(found_at, now_s));
        END IF;
        SELECT j.claim_expires_at + 1 INTO found_at FROM {schema}.jobs j
            WHERE j.queue = queue_name AND j.state = 'final_attempt' AND (j.serial_key IS NOT NULL OR j.tenant IS NOT NULL)
                AND j.claim_expires_at < 9223372036854775807
            ORDER BY j.claim_expires_at LIMIT 1;
        IF FOUND THEN
            soonest := least(soonest, greatest(found_at, now_s));
        END IF;
    END IF;
    soonest := {schema}.allowed_from(now_s, queue_name, soonest);
    RETURN QUERY SELECT soonest, {schema}.wait_ms(soonest, exact);
END $$;

-- As `next_ready`, but no later than the time at which a claim marks a job as dead.
CREATE OR REPLACE FUNCTION {schema}.next_work(given_now bigint, queue_name text)
RETURNS TABLE (ready_at bigint, wait_ms bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    exact double precision := {schema}.exact_clock(given_now);
    now_s bigint := coalesce(given_now, floor(exact)::bigint);
BEGIN
    ready_at := (SELECT n.ready_at FROM {schema}.next_ready(given_now, queue_name) n);
    IF (ready_at <= now_s) IS NOT TRUE THEN
        ready_at := least(ready_at,
            (SELECT {schema}.after(min(j.claim_expires_at), 1) FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'final_attempt'),
            (SELECT greatest(j.expires_at, {schema}.after(j.claim_expires_at, 1)) FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim', 'waiting', 'tenant_waiting') AND j.expires_at IS NOT NULL
                ORDER BY j.expires_at LIMIT 1),
            (SELECT greatest(j.expires_at, {schema}.after(j.claim_expires_at, 1)) FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state = 'processing' AND j.expires_at IS NOT NULL
                ORDER BY j.claim_expires_at LIMIT 1));
    END IF;
    RETURN QUERY SELECT greatest(ready_at, now_s), {schema}.wait_ms(ready_at, exact) WHERE ready_at IS NOT NULL;
END $$;

-- As `next_work`, for several queues. `top_priority` is the highest priority of a ready job, or null if only a claim can tell.
CREATE OR REPLACE FUNCTION {schema}.poll_queues(given_now bigint, queue_names text[])
RETURNS TABLE (ready_at bigint, wait_ms bigint, top_priority bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    queue_name text;
    first_job record;
    below bigint;
BEGIN
    FOREACH queue_name IN ARRAY queue_names LOOP
        -- One statement is enough for a busy queue without settings.
        RETURN QUERY SELECT now_s, 0::bigint, f.priority FROM (SELECT j.priority, j.run_at, j.token FROM {schema}.jobs j
                WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND NOT {schema}.is_in_batch(j)
                ORDER BY j.priority DESC, j.run_at LIMIT 1) f
            WHERE f.run_at <= now_s AND f.token IS NULL AND NOT EXISTS (SELECT FROM {schema}.overdue(now_s, queue_name));
        CONTINUE WHEN FOUND;
        PERFORM {schema}.split_batch_claim(b) FROM {schema}.batch_claims b WHERE b.queue = queue_name AND {schema}.is_stale(b, now_s);
        SELECT n.ready_at, n.wait_ms INTO ready_at, wait_ms FROM {schema}.next_work(given_now, queue_name) n;
        top_priority := NULL;
        below := 9223372036854775807;
        IF wait_ms = 0 AND NOT EXISTS (SELECT FROM {schema}.overdue(ready_at, queue_name) o WHERE o <= 1) THEN
            LOOP
                SELECT j.priority, j.run_at INTO first_job FROM {schema}.jobs j
                    WHERE j.queue = queue_name AND j.state IN ('pending', 'expired_claim') AND j.priority <= below
                        AND NOT {schema}.is_in_batch(j)
                    ORDER BY j.priority DESC, j.run_at LIMIT 1;
                EXIT WHEN NOT FOUND OR first_job.run_at <= ready_at OR first_job.priority = -9223372036854775807 - 1;
                below := first_job.priority - 1;
            END LOOP;
            top_priority := first_job.priority;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;
