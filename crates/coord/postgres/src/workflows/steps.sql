-- The steps of jobs (CP-*).
--
-- A signal, the end of a child and a job that falls asleep may commit at the same time, without seeing each other. So each leaves a
-- note, and the next claim, which sees all, wakes the job.

CREATE OR REPLACE FUNCTION {schema}.note_steps(queue_name text, job bigint) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit, job_id) VALUES (queue_name, '', 0, job);
    PERFORM {schema}.wake_own('queue:' || queue_name);
END $$;

-- Deletes the steps of jobs that are gone. A child that lives deletes its own row, so that it never waits for this transaction.
CREATE OR REPLACE FUNCTION {schema}.forget_steps(jobs bigint[]) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    DELETE FROM {schema}.job_steps s WHERE s.ctid = ANY (ARRAY(SELECT o.ctid FROM {schema}.job_steps o WHERE o.job_id = ANY (jobs)
        FOR UPDATE SKIP LOCKED));
    DELETE FROM {schema}.job_children c WHERE c.job_id = ANY (jobs) AND c.ended IS NOT NULL;
END $$;

-- Tells a job's parent of its end.
CREATE OR REPLACE FUNCTION {schema}.tell_parent(job bigint, state text) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    parent bigint;
BEGIN
    UPDATE {schema}.job_children c SET ended = state WHERE c.child_id = job RETURNING c.job_id INTO parent;
    IF FOUND THEN
        PERFORM {schema}.note_steps(p.queue, parent) FROM {schema}.jobs p WHERE p.id = parent;
        IF NOT FOUND THEN
            DELETE FROM {schema}.job_children c WHERE c.child_id = job AND {schema}.queue_of(parent) IS NULL;
        END IF;
    END IF;
END $$;

-- The same for a job that is not kept as done. It forgets its steps unless it is dead.
CREATE OR REPLACE FUNCTION {schema}.end_steps(job bigint, state text) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM {schema}.tell_parent(job, state);
    IF state <> 'dead' THEN
        PERFORM {schema}.forget_steps(ARRAY[job]);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION {schema}.has_live_children(job bigint, step_name text) RETURNS boolean LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM {schema}.job_children c WHERE c.job_id = job AND c.name = step_name AND c.ended IS NULL);
END $$;

-- Acts on a note. It waits for nobody: if the job is locked, the note stays.
CREATE OR REPLACE FUNCTION {schema}.settle_steps(now_s bigint, queue_name text, job bigint) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    found_job record;
BEGIN
    SELECT j.notes_end, j.tenant, j.ctid AS version, j.token IS NULL AND j.run_at > now_s AND (SELECT bool_or(s.value IS NOT NULL
                OR s.has_children AND NOT {schema}.has_live_children(job, s.name))
            FROM {schema}.job_steps s WHERE s.job_id = job AND s.name = ANY (string_to_array(j.sleeps_on, E'\n'))) AS wakes
        INTO found_job FROM {schema}.jobs j WHERE j.id = job;
    IF NOT FOUND THEN
        PERFORM {schema}.forget_steps(ARRAY[job]) WHERE {schema}.queue_of(job) IS NULL;
    ELSIF found_job.wakes OR found_job.notes_end IS NOT TRUE THEN
        UPDATE {schema}.jobs j SET notes_end = true, run_at = CASE WHEN found_job.wakes THEN now_s ELSE j.run_at END
            WHERE j.id = (SELECT o.id FROM {schema}.jobs o WHERE o.id = job AND o.ctid = found_job.version FOR UPDATE SKIP LOCKED);
        IF NOT FOUND THEN
            INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit, job_id) VALUES (queue_name, '', 0, job);
        ELSIF found_job.wakes THEN
            PERFORM {schema}.settle_key(queue_name, found_job.tenant, 0) WHERE found_job.tenant IS NOT NULL;
            PERFORM {schema}.wake_own('queue:' || queue_name);
        END IF;
    END IF;
END $$;

-- Stores a signal, and returns whether the step has taken it. A correction only replaces a value that cannot be read.
CREATE OR REPLACE FUNCTION {schema}.store_signal(now_s bigint, job bigint, step_name text, signal bytea, is_correction boolean)
RETURNS boolean LANGUAGE plpgsql
AS $$
BEGIN
    UPDATE {schema}.job_steps s SET value = signal, answered_at = now_s, is_unreadable = false
        WHERE s.job_id = job AND s.name = step_name AND s.is_unreadable;
    IF NOT FOUND AND NOT is_correction THEN
        INSERT INTO {schema}.job_steps AS s (job_id, name, created_at, answered_at, value, signal_order)
            SELECT job, step_name, now_s, now_s, signal, coalesce((SELECT o.signal_order FROM {schema}.job_steps o
                WHERE o.job_id = job AND o.signal_order IS NOT NULL ORDER BY o.signal_order DESC LIMIT 1), 0) + 1
            ON CONFLICT (job_id, name) DO UPDATE SET value = signal, answered_at = now_s, signal_order = excluded.signal_order
                WHERE s.value IS NULL AND NOT s.has_children AND (s.deadline IS NULL OR s.deadline > now_s);
    END IF;
    RETURN FOUND;
END $$;

-- Does what `StepAction::Signal` says, or with `repeats` what `StepAction::Send` says. Returns whether the signal was stored.
CREATE OR REPLACE FUNCTION {schema}.signal(now_s bigint, queue_name text, job bigint, step_name text, signal bytea, repeats boolean)
RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    is_dead boolean := (SELECT false FROM {schema}.jobs j WHERE j.id = job AND j.queue = queue_name
        UNION ALL SELECT true FROM {schema}.dead_jobs d WHERE d.id = job AND d.queue = queue_name LIMIT 1);
    slot text := step_name;
    number bigint := 1;
BEGIN
    IF is_dead IS NULL THEN
        RETURN false;
    END IF;
    -- A refused insert would lock the step, so those that have a value are only read.
    WHILE EXISTS (SELECT FROM {schema}.job_steps s WHERE s.job_id = job AND s.name = slot AND s.value IS NOT NULL AND (repeats OR NOT s.is_unreadable))
        OR NOT {schema}.store_signal(now_s, job, slot, signal, is_dead AND NOT repeats)
    LOOP
        IF NOT repeats THEN
            RETURN false;
        END IF;
        number := number + 1;
        slot := step_name || '#' || number;
    END LOOP;
    PERFORM {schema}.note_steps(queue_name, job);
    RETURN true;
END $$;

-- Notes a redrive for each fatal error of these jobs that has had none (CP-15). `Note` in Rust has the names.
CREATE OR REPLACE FUNCTION {schema}.note_redrives(now_s bigint, ids bigint[]) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    INSERT INTO {schema}.job_steps (job_id, name, created_at, answered_at, value, begin_order)
        SELECT s.job_id, left(s.name, -length('(fatal)')) || '(redriven)', now_s, now_s, s.value,
            (SELECT max(greatest(o.begin_order, o.answer_order, 0)) + 1
                FROM {schema}.job_steps o WHERE o.job_id = s.job_id)
        FROM {schema}.job_steps s WHERE s.job_id = ANY (ids)
            AND right(s.name, 8) = ' (fatal)' AND s.value = 'true'
            AND s.answer_order IS NULL AND s.signal_order IS NULL
        ON CONFLICT DO NOTHING;
END $$;

-- Does what `StepAction::Reopen` says.
CREATE OR REPLACE FUNCTION {schema}.reopen_steps(job bigint, names text[]) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    UPDATE {schema}.job_steps s SET answer_order = NULL, is_unreadable = false,
            value = CASE WHEN s.has_children OR s.timer = 'timeout' THEN NULL ELSE s.value END,
            answered_at = CASE WHEN s.has_children OR s.timer = 'timeout' THEN NULL ELSE s.answered_at END,
            deadline = CASE WHEN s.timer = 'timeout' THEN NULL ELSE s.deadline END,
            begin_order = CASE WHEN s.has_children OR s.timer = 'timeout' THEN s.begin_order END
        WHERE s.job_id = job AND s.name = ANY (names);
END $$;

-- Does what `StepAction` says in Rust, and answers in the form of `StepReply`. `argument` is a value in hexadecimal digits, seconds, ids, or
-- the names that end a sleep. The arguments after it are the fields of `StepCall`.
CREATE OR REPLACE FUNCTION {schema}.step(
    given_now bigint, verb text, queue_name text, job bigint, step_name text, claim bigint, claimed_by text, argument text,
    number bigint DEFAULT NULL, is_answer boolean DEFAULT false, purpose text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    held record;
BEGIN
    IF claim IS NOT NULL THEN
        SELECT j.notes_end, j.attempts, j.options INTO held FROM {schema}.jobs j
            WHERE j.id = job AND {schema}.is_held(j, queue_name, claim, claimed_by, now_s) FOR UPDATE;
        IF NOT FOUND THEN
            RETURN 'refused';
        ELSIF held.notes_end IS NOT TRUE THEN
            UPDATE {schema}.jobs j SET notes_end = true WHERE j.id = job;
        END IF;
    END IF;
    IF number IS NULL AND verb IN ('save', 'spawn', 'wait') THEN
        number := (SELECT coalesce(max(coalesce(s.answer_order, s.begin_order)), 0) + 1 FROM {schema}.job_steps s WHERE s.job_id = job);
    END IF;
    IF verb IN ('save', 'spawn') THEN
        INSERT INTO {schema}.job_steps (job_id, name, created_at, has_children, value, answered_at, begin_order, answer_order)
            VALUES (job, step_name, now_s, verb = 'spawn', decode(argument, 'hex'), CASE WHEN verb = 'save' THEN now_s END,
                number, CASE WHEN verb = 'save' AND is_answer THEN number END)
            ON CONFLICT DO NOTHING;
        IF FOUND THEN
            IF held.attempts > 1 AND (held.options::json ->> 'attempts_per_step')::boolean THEN
                UPDATE {schema}.jobs j SET attempts = 1, state = 'processing', claim_expires_at = {schema}.deadline(j) WHERE j.id = job;
            END IF;
            RETURN 'stored';
        END IF;
    ELSIF verb = 'adopt' THEN
        INSERT INTO {schema}.job_children (child_id, job_id, name) SELECT unnest(argument::bigint[]), job, step_name;
        UPDATE {schema}.jobs j SET notes_end = true WHERE j.id = ANY (argument::bigint[]);
        RETURN concat('stored', ':' || encode(convert_to({schema}.inherited_key(job, argument::bigint[]), 'UTF8'), 'hex'));
    ELSIF verb IN ('signal', 'send') THEN
        RETURN CASE WHEN {schema}.signal(now_s, queue_name, job, step_name, decode(argument, 'hex'), verb = 'send') THEN 'stored' ELSE 'refused' END;
    ELSIF verb = 'wait' THEN
        INSERT INTO {schema}.job_steps AS s (job_id, name, created_at, deadline, timer, begin_order)
            VALUES (job, step_name, now_s, {schema}.after(now_s, argument::bigint), purpose, number)
            ON CONFLICT (job_id, name) DO UPDATE SET deadline = excluded.deadline WHERE s.deadline IS NULL AND s.value IS NULL;
        UPDATE {schema}.job_steps s SET answered_at = CASE WHEN s.has_children THEN now_s ELSE s.deadline END,
                value = CASE WHEN NOT s.has_children THEN '' ELSE (SELECT convert_to(
                    format('{"done":%s,"dead":%s,"cancelled":%s}', c.done, c.dead, c.cancelled), 'UTF8')
                FROM {schema}.children(job, step_name) c) END
            WHERE s.job_id = job AND s.name = step_name AND s.value IS NULL
                AND CASE WHEN s.has_children THEN NOT {schema}.has_live_children(job, step_name) ELSE s.deadline <= now_s END;
        UPDATE {schema}.job_steps s SET begin_order = coalesce(s.begin_order, number), answer_order = coalesce(s.answer_order, number),
            is_unreadable = false WHERE is_answer AND s.job_id = job AND s.name = step_name AND s.value IS NOT NULL;
    ELSIF verb = 'sleep' THEN
        argument := coalesce(argument, step_name);
        PERFORM {schema}.end_claim(now_s, queue_name, job, claim, claimed_by, 'snooze', NULL, 0);
        UPDATE {schema}.jobs j SET sleeps_on = argument, run_at = greatest(now_s, (SELECT min(s.deadline) FROM {schema}.job_steps s
            WHERE s.job_id = job AND s.name = ANY (string_to_array(argument, E'\n')))) WHERE j.id = job;
        PERFORM {schema}.note_steps(queue_name, job);
        RETURN 'stored';
    ELSIF verb = 'reopen' THEN
        PERFORM {schema}.reopen_steps(job, ARRAY[step_name]);
        RETURN 'stored';
    ELSIF verb = 'mark_unreadable' THEN
        UPDATE {schema}.job_steps s SET is_unreadable = true WHERE s.job_id = job AND s.name = step_name;
        RETURN 'stored';
    END IF;
    RETURN (SELECT coalesce('value:' || encode(s.value, 'hex'), 'open') FROM {schema}.job_steps s
        WHERE s.job_id = job AND s.name = step_name AND {schema}.is_in_queue(job, queue_name));
END $$;

-- Saves the steps of many jobs as `step` would, and returns the ranks of those that it has stored. It covers the usual case only, and waits
-- for no transaction. `step` then deals with the others.
CREATE OR REPLACE FUNCTION {schema}.save_steps(
    given_now bigint, queues text[], ids bigint[], tokens bigint[], workers text[], names text[], results bytea[], numbers bigint[]
) RETURNS bigint[] LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET lock_timeout = '20ms'
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    ranks bigint[];
    unnoted bigint[];
BEGIN
    WITH held AS (SELECT DISTINCT ON (c.id) c.*, j.notes_end
        FROM unnest(queues, ids, tokens, workers, names, results, numbers) WITH ORDINALITY AS c (queue, id, token, worker, name, result, number, rank),
        LATERAL (SELECT j.notes_end FROM {schema}.jobs j WHERE j.id = c.id AND {schema}.is_held(j, c.queue, c.token, c.worker, now_s)
            AND (j.attempts = 1 OR j.options IS NULL) FOR UPDATE SKIP LOCKED) j ORDER BY c.id, c.rank),
    stored AS (INSERT INTO {schema}.job_steps (job_id, name, created_at, has_children, value, answered_at, begin_order, answer_order)
        SELECT h.id, h.name, now_s, false, h.result, now_s,
            coalesce(h.number, (SELECT coalesce(max(coalesce(o.answer_order, o.begin_order)), 0) + 1 FROM {schema}.job_steps o WHERE o.job_id = h.id)),
            h.number FROM held h ON CONFLICT DO NOTHING RETURNING job_id)
    SELECT array_agg(h.rank), array_agg(h.id) FILTER (WHERE h.notes_end IS NOT TRUE) INTO ranks, unnoted
        FROM held h WHERE h.id = ANY (ARRAY(SELECT s.job_id FROM stored s));
    IF unnoted IS NOT NULL THEN
        UPDATE {schema}.jobs j SET notes_end = true WHERE j.id = ANY (unnoted);
    END IF;
    RETURN ranks;
EXCEPTION WHEN lock_not_available THEN
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION {schema}.jobs_with_steps(ids bigint[]) RETURNS bigint[] LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN ARRAY(SELECT DISTINCT s.job_id FROM {schema}.job_steps s WHERE s.job_id = ANY (ids));
END $$;

CREATE OR REPLACE FUNCTION {schema}.is_in_queue(job bigint, queue_name text) RETURNS boolean LANGUAGE sql STABLE
AS $$ SELECT {schema}.queue_of(job) IS NOT DISTINCT FROM queue_name $$;

CREATE OR REPLACE FUNCTION {schema}.children(job bigint, step_name text)
RETURNS TABLE (done bigint, dead bigint, cancelled bigint, live bigint) LANGUAGE sql STABLE
AS $$ SELECT count(*) FILTER (WHERE c.ended = 'done'), count(*) FILTER (WHERE c.ended = 'dead'),
    count(*) FILTER (WHERE c.ended = 'cancelled'), count(*) - count(c.ended)
    FROM {schema}.job_children c WHERE c.job_id = job AND c.name = step_name $$;
