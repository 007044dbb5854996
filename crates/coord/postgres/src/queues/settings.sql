-- The settings of queues (CQ-11 to CQ-14). These functions do what `Gate` does in Rust.

-- The number of the advisory lock under which the claims of a limited queue take turns.
CREATE OR REPLACE FUNCTION {schema}.gate_lock(queue_name text) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT hashtextextended('{schema}' || E'\n' || queue_name, 3) $$;

-- Waits for that lock, but not for a worker in SQL that has left its transaction open.
CREATE OR REPLACE FUNCTION {schema}.wait_at_gate(queue_name text) RETURNS boolean LANGUAGE plpgsql
SET lock_timeout = '1s'
AS $$
BEGIN
    PERFORM pg_advisory_xact_lock({schema}.gate_lock(queue_name));
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;

-- Returns a queue's settings for a claim, which then is the only one if they count claims.
CREATE OR REPLACE FUNCTION {schema}.enter_gate(queue_name text) RETURNS {schema}.queue_settings LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    gate {schema}.queue_settings;
BEGIN
    SELECT * INTO gate FROM {schema}.queue_settings s WHERE s.queue = queue_name;
    IF NOT gate.paused AND (gate.concurrency IS NOT NULL OR gate.rate_jobs IS NOT NULL OR gate.fair) THEN
        IF pg_try_advisory_xact_lock({schema}.gate_lock(queue_name)) OR {schema}.wait_at_gate(queue_name) THEN
            SELECT * INTO gate FROM {schema}.queue_settings s WHERE s.queue = queue_name;
        ELSE
            gate.paused := true;
        END IF;
    END IF;
    RETURN gate;
END $$;

-- The deadlines of the claims that take a place. That includes one that has expired until a claim has marked it, because a heartbeat
-- may be about to commit.
CREATE OR REPLACE FUNCTION {schema}.held_claims(queue_name text) RETURNS SETOF bigint LANGUAGE sql STABLE
AS $$ SELECT j.claim_expires_at FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'processing'
    UNION ALL SELECT j.claim_expires_at FROM {schema}.jobs j WHERE j.queue = queue_name AND j.state = 'final_attempt'
    UNION ALL SELECT {schema}.deadline(j) FROM {schema}.batch_claims b, {schema}.batch_jobs(b) j WHERE b.queue = queue_name $$;

-- The first place of the rate that is free in this second.
CREATE OR REPLACE FUNCTION {schema}.first_place(now_s bigint, gate {schema}.queue_settings) RETURNS bigint LANGUAGE sql IMMUTABLE
AS $$ SELECT CASE WHEN gate.slot_second < now_s THEN 0 ELSE gate.slot_part END $$;

-- True if the last claim of a queue with a rate or with turns was made in the future (CX-14).
CREATE OR REPLACE FUNCTION {schema}.is_ahead(now_s bigint, gate {schema}.queue_settings) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$ SELECT NOT gate.paused AND (gate.fair OR gate.rate_jobs IS NOT NULL) AND gate.slot_second - coalesce(gate.rate_seconds, 0) - 2 > now_s $$;

-- Undoes what that claim has done to the rate and the turns. Any other job with a turn may have got its start from a retry or a sleep since.
CREATE OR REPLACE FUNCTION {schema}.rewind_gate(now_s bigint, gate {schema}.queue_settings) RETURNS {schema}.queue_settings LANGUAGE plpgsql
AS $$
BEGIN
    UPDATE {schema}.jobs j SET run_at = now_s WHERE j.queue = gate.queue AND j.state = 'pending' AND j.run_at > now_s AND j.turn > 0
        AND (j.tenant IS NOT NULL OR j.attempts = 0 AND j.sleeps_on IS NULL);
    UPDATE {schema}.queue_settings s SET slot_second = 0, slot_part = 0 WHERE s.queue = gate.queue RETURNING * INTO gate;
    RETURN gate;
END $$;

-- Returns the number of jobs that a claim may get. In a fair queue, jobs that have gained the place of their serial key get in line.
-- `running` is the number of held claims, if a bookmark has them.
CREATE OR REPLACE FUNCTION {schema}.open_gate(
    now_s bigint, gate {schema}.queue_settings, wanted bigint, running bigint DEFAULT NULL
) RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    IF gate.paused OR gate.rate_jobs IS NOT NULL AND gate.slot_second > now_s THEN
        RETURN 0;
    END IF;
    wanted := least(wanted, (gate.rate_jobs - {schema}.first_place(now_s, gate) + gate.rate_seconds - 1) / gate.rate_seconds);
    IF gate.concurrency IS NOT NULL THEN
        running := coalesce(running, (SELECT count(*) FROM {schema}.held_claims(gate.queue)));
        wanted := least(wanted, gate.concurrency - running);
    END IF;
    IF gate.fair AND wanted > 0 THEN
        UPDATE {schema}.jobs j SET run_at = now_s, turn = gate.round + 1 WHERE j.id = ANY (ARRAY(SELECT n.id FROM {schema}.jobs n
            WHERE n.queue = gate.queue AND n.state = 'pending' AND {schema}.lacks_turn(n)
                AND n.run_at <= now_s ORDER BY n.run_at, n.id LIMIT 1000 FOR UPDATE SKIP LOCKED));
    END IF;
    RETURN wanted;
END $$;

-- Notes that a claim has got some jobs.
CREATE OR REPLACE FUNCTION {schema}.spend(now_s bigint, gate {schema}.queue_settings, claimed bigint) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    place bigint := {schema}.first_place(now_s, gate) + claimed * gate.rate_seconds;
BEGIN
    UPDATE {schema}.queue_settings s SET round = s.round + 1, slot_second = coalesce({schema}.after(now_s, place / gate.rate_jobs), now_s),
        slot_part = coalesce(place % gate.rate_jobs, 0) WHERE s.queue = gate.queue;
END $$;

-- The end of a claim frees a place.
CREATE OR REPLACE FUNCTION {schema}.leave_gate(queue_name text) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    PERFORM {schema}.wake_own('queue:' || queue_name) FROM {schema}.queue_settings s WHERE s.queue = queue_name AND s.concurrency IS NOT NULL;
END $$;

-- The time from which the settings let a job be claimed that is ready at a time, or null.
-- A caller that gives the number of held claims as `running` must watch their deadlines itself.
CREATE OR REPLACE FUNCTION {schema}.allowed_from(
    now_s bigint, queue_name text, ready_at bigint, running bigint DEFAULT NULL
) RETURNS bigint LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    gate {schema}.queue_settings;
BEGIN
    SELECT * INTO gate FROM {schema}.queue_settings s WHERE s.queue = queue_name;
    IF {schema}.is_ahead(now_s, gate) THEN
        RETURN now_s;
    ELSIF gate.paused OR ready_at IS NULL OR running >= gate.concurrency THEN
        RETURN NULL;
    ELSIF gate.concurrency IS NOT NULL AND running IS NULL THEN
        ready_at := greatest(ready_at, (SELECT {schema}.after(min(deadline), 1) FROM {schema}.held_claims(queue_name) deadline
            WHERE deadline >= now_s HAVING count(*) >= gate.concurrency));
    END IF;
    RETURN greatest(ready_at, CASE WHEN gate.rate_jobs IS NOT NULL THEN gate.slot_second END);
END $$;

-- Stores a queue's settings. The caller has its lock.
CREATE OR REPLACE FUNCTION {schema}.configure(gate {schema}.queue_settings) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    INSERT INTO {schema}.queues (name) SELECT gate.queue WHERE NOT EXISTS (SELECT FROM {schema}.queues q WHERE q.name = gate.queue);
    DELETE FROM {schema}.queue_settings s WHERE s.queue = gate.queue;
    INSERT INTO {schema}.queue_settings SELECT gate.*;
    -- Jobs that run already take places too, and are kept when they are done.
    PERFORM {schema}.split_batch_claim(b) FROM {schema}.batch_claims b WHERE b.queue = gate.queue;
    UPDATE {schema}.jobs j SET notes_end = true WHERE (gate.concurrency IS NOT NULL OR {schema}.keeps_done(gate.options)) AND j.id = ANY (
        ARRAY(SELECT c.id FROM {schema}.jobs c WHERE c.queue = gate.queue AND c.state = 'processing' AND c.notes_end IS NOT TRUE
            FOR UPDATE SKIP LOCKED)
        || ARRAY(SELECT c.id FROM {schema}.jobs c WHERE c.queue = gate.queue AND c.state = 'final_attempt' AND c.notes_end IS NOT TRUE
            FOR UPDATE SKIP LOCKED));
END $$;
