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

-- Tells a job's parent of its end, and forgets its steps unless it is dead.
CREATE OR REPLACE FUNCTION {schema}.end_steps(job bigint, state text) RETURNS void LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    parent bigint;
BEGIN
    UPDATE {schema}.job_children c SET ended = state WHERE c.child_id = job RETURNING c.job_id INTO parent;
    IF FOUND THEN
        PERFORM {schema}.note_steps(p.queue, parent) FROM {schema}.jobs p WHERE p.id = parent;
        IF NOT FOUND THEN
            DELETE FROM {schema}.job_children c WHERE c.child_id = job AND NOT EXISTS (SELECT FROM {schema}.dead_job(parent));
        END IF;
    END IF;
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
    SELECT j.notes_end, j.ctid AS version, j.token IS NULL AND j.run_at > now_s AND (SELECT s.value IS NOT NULL
                OR s.has_children AND NOT {schema}.has_live_children(job, s.name)
            FROM {schema}.job_steps s WHERE s.job_id = job AND s.name = j.sleeps_on) AS wakes
        INTO found_job FROM {schema}.jobs j WHERE j.id = job;
    IF NOT FOUND THEN
        PERFORM {schema}.forget_steps(ARRAY[job]) WHERE NOT EXISTS (SELECT FROM {schema}.dead_job(job) UNION ALL SELECT FROM {schema}.live_job(job));
    ELSIF found_job.wakes OR found_job.notes_end IS NOT TRUE THEN
        UPDATE {schema}.jobs j SET notes_end = true, run_at = CASE WHEN found_job.wakes THEN now_s ELSE j.run_at END
            WHERE j.id = (SELECT o.id FROM {schema}.jobs o WHERE o.id = job AND o.ctid = found_job.version FOR UPDATE SKIP LOCKED);
        IF NOT FOUND THEN
            INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit, job_id) VALUES (queue_name, '', 0, job);
        ELSIF found_job.wakes THEN
            PERFORM {schema}.wake_own('queue:' || queue_name);
        END IF;
    END IF;
END $$;

-- Does what `StepAction` says in Rust, and answers in the form of `StepReply`. `argument` is a value in hexadecimal digits, seconds or ids.
CREATE OR REPLACE FUNCTION {schema}.step(
    given_now bigint, verb text, queue_name text, job bigint, step_name text, claim bigint, claimed_by text, argument text
) RETURNS text LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    held record;
BEGIN
    IF claim IS NOT NULL THEN
        SELECT j.notes_end, j.serial_key INTO held FROM {schema}.jobs j WHERE j.id = job AND j.queue = queue_name AND j.token = claim
            AND j.worker = claimed_by AND j.claim_expires_at >= now_s FOR UPDATE;
        IF NOT FOUND THEN
            RETURN 'refused';
        ELSIF held.notes_end IS NOT TRUE THEN
            UPDATE {schema}.jobs j SET notes_end = true WHERE j.id = job;
        END IF;
    END IF;
    IF verb IN ('save', 'spawn') THEN
        INSERT INTO {schema}.job_steps (job_id, name, created_at, has_children, value)
            VALUES (job, step_name, now_s, verb = 'spawn', decode(argument, 'hex')) ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN 'stored' || CASE WHEN verb = 'spawn' AND held.serial_key IS NOT NULL
                THEN ':' || encode(convert_to(held.serial_key, 'UTF8'), 'hex') ELSE '' END;
        END IF;
    ELSIF verb = 'adopt' THEN
        INSERT INTO {schema}.job_children (child_id, job_id, name) SELECT unnest(argument::bigint[]), job, step_name;
        UPDATE {schema}.jobs j SET notes_end = true WHERE j.id = ANY (argument::bigint[]);
        RETURN 'stored';
    ELSIF verb = 'signal' THEN
        INSERT INTO {schema}.job_steps AS s (job_id, name, created_at, value)
            SELECT job, step_name, now_s, decode(argument, 'hex') FROM {schema}.live_job(job) j WHERE j.queue = queue_name
            ON CONFLICT (job_id, name) DO UPDATE SET value = excluded.value
                WHERE s.value IS NULL AND NOT s.has_children AND (s.deadline IS NULL OR s.deadline > now_s);
        IF NOT FOUND THEN
            RETURN 'refused';
        END IF;
        PERFORM {schema}.note_steps(queue_name, job);
        RETURN 'stored';
    ELSIF verb = 'wait' THEN
        INSERT INTO {schema}.job_steps AS s (job_id, name, created_at, deadline) VALUES (job, step_name, now_s, {schema}.after(now_s, argument::bigint))
            ON CONFLICT (job_id, name) DO UPDATE SET deadline = excluded.deadline WHERE s.deadline IS NULL AND s.value IS NULL;
        UPDATE {schema}.job_steps s SET value = CASE WHEN NOT s.has_children THEN '' ELSE (SELECT convert_to(
                    format('{"done":%s,"dead":%s,"cancelled":%s}', c.done, c.dead, c.cancelled), 'UTF8')
                FROM {schema}.children(job, step_name) c) END
            WHERE s.job_id = job AND s.name = step_name AND s.value IS NULL
                AND CASE WHEN s.has_children THEN NOT {schema}.has_live_children(job, step_name) ELSE s.deadline <= now_s END;
    ELSIF verb = 'sleep' THEN
        PERFORM {schema}.end_claim(now_s, queue_name, job, claim, claimed_by, 'snooze', NULL, 0);
        UPDATE {schema}.jobs j SET sleeps_on = step_name,
            run_at = greatest(now_s, (SELECT s.deadline FROM {schema}.job_steps s WHERE s.job_id = job AND s.name = step_name)) WHERE j.id = job;
        PERFORM {schema}.note_steps(queue_name, job);
        RETURN 'stored';
    END IF;
    RETURN (SELECT coalesce('value:' || encode(s.value, 'hex'), 'open') FROM {schema}.job_steps s
        WHERE s.job_id = job AND s.name = step_name AND {schema}.is_in_queue(job, queue_name));
END $$;

CREATE OR REPLACE FUNCTION {schema}.is_in_queue(job bigint, queue_name text) RETURNS boolean LANGUAGE sql STABLE
AS $$ SELECT queue_name IN (SELECT j.queue FROM {schema}.live_job(job) j UNION ALL SELECT d.queue FROM {schema}.dead_job(job) d) $$;

CREATE OR REPLACE FUNCTION {schema}.children(job bigint, step_name text)
RETURNS TABLE (done bigint, dead bigint, cancelled bigint, live bigint) LANGUAGE sql STABLE
AS $$ SELECT count(*) FILTER (WHERE c.ended = 'done'), count(*) FILTER (WHERE c.ended = 'dead'),
    count(*) FILTER (WHERE c.ended = 'cancelled'), count(*) - count(c.ended)
    FROM {schema}.job_children c WHERE c.job_id = job AND c.name = step_name $$;
