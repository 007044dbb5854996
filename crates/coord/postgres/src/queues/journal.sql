-- The journals of queues (CJ-15): each change of a job is added to a stream. The commit appends it, as it does with the events
-- of `publish_event_at_commit`.
--
-- Each statement that adds a job, or begins or ends its claim, passes it to `changed`. Each that deletes one passes it to `ended`.
-- Triggers would cost jobs without a journal or a key some 10 us for each statement.

-- Free text of the tables as JSON, which can hold a NUL. U+0002 stands for an escaped backslash meanwhile.
CREATE OR REPLACE FUNCTION {schema}.unescaped_json(stored text) RETURNS json LANGUAGE sql STABLE
AS $$ SELECT replace(replace(replace(replace(to_json(stored)::text, E'\\\\', chr(2)),
    E'\\u00010', E'\\u0000'), E'\\u00011', E'\\u0001'), chr(2), E'\\\\')::json $$;

-- Adds a change to the journal of a queue.
CREATE OR REPLACE FUNCTION {schema}.add_change(queue_name text, job bigint, change json) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO {schema}.late_events (stream, created_at, payload, job_id)
        VALUES ('__alkstore_journal:' || queue_name, {schema}.clock(NULL), convert_to(change::text, 'UTF8'), job);
    PERFORM {schema}.wake_own('stream:__alkstore_journal:' || queue_name);
END $$;

CREATE OR REPLACE FUNCTION {schema}.note_change(job {schema}.jobs) RETURNS bigint LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM {schema}.add_change(job.queue, job.id, json_build_object('job', job.id,
        'state', CASE WHEN job.token IS NULL THEN 'pending' ELSE 'processing' END, 'attempts', job.attempts,
        'worker', {schema}.unescaped_json(job.worker), 'error', {schema}.unescaped_json(job.last_error)));
    RETURN job.id;
END $$;

CREATE OR REPLACE FUNCTION {schema}.note_end(job {schema}.jobs, state text, error text, now_s bigint) RETURNS bigint LANGUAGE plpgsql
AS $$
BEGIN
    IF job.serial_key IS NOT NULL OR job.tenant IS NOT NULL THEN
        PERFORM {schema}.leave_key(job);
    END IF;
    IF state = 'done' AND {schema}.may_have_idempotency_key(job.options) THEN
        PERFORM {schema}.end_idempotency_key(job, now_s);
    END IF;
    IF job.notes_end THEN
        INSERT INTO {schema}.done_jobs (id, queue, done_at, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s,
                created_at, last_error, unique_key, serial_key, serial_limit, options, payload)
            SELECT job.id, job.queue, now_s, job.priority, job.run_at, job.attempts, job.max_attempts, job.visibility_timeout_s,
                job.backoff_base_s, job.created_at, job.last_error, coalesce(job.unique_key, job.former_key), job.serial_key,
                job.serial_limit, job.options, job.payload
            WHERE state = 'done' AND (EXISTS (SELECT FROM {schema}.queue_settings s WHERE s.queue = job.queue AND {schema}.keeps_done(s.options))
                OR EXISTS (SELECT FROM {schema}.job_steps s WHERE s.job_id = job.id AND (s.begin_order IS NOT NULL OR s.signal_order IS NULL)))
            ON CONFLICT DO NOTHING;
        IF FOUND THEN
            PERFORM {schema}.tell_parent(job.id, state), {schema}.leave_gate(job.queue);
        ELSE
            PERFORM {schema}.end_steps(job.id, state), {schema}.leave_gate(job.queue);
        END IF;
    END IF;
    IF job.in_journal THEN
        PERFORM {schema}.add_change(job.queue, job.id, json_build_object('job', job.id, 'state', state,
                'attempts', job.attempts, 'worker', NULL, 'error', {schema}.unescaped_json(coalesce(error, job.last_error)))),
            {schema}.wake_own('ended:' || job.id);
    END IF;
    RETURN job.id;
END $$;

-- Both return the job's id. The planner puts their text into the statement, so that other jobs cause no call.
CREATE OR REPLACE FUNCTION {schema}.changed(job {schema}.jobs) RETURNS bigint LANGUAGE sql
AS $$ SELECT CASE WHEN job.in_journal THEN {schema}.note_change(job) ELSE job.id END $$;
CREATE OR REPLACE FUNCTION {schema}.ended(job {schema}.jobs, state text, error text DEFAULT NULL, now_s bigint DEFAULT NULL)
RETURNS bigint LANGUAGE sql
AS $$ SELECT CASE WHEN job.in_journal OR job.serial_key IS NOT NULL OR job.tenant IS NOT NULL OR job.notes_end
        OR {schema}.may_have_idempotency_key(job.options)
    THEN {schema}.note_end(job, state, error, now_s) ELSE job.id END $$;

-- Lets new jobs of a queue be in its journal, or not.
CREATE OR REPLACE FUNCTION {schema}.keep_journal(queue_name text, keep boolean) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM FROM {schema}.queues q WHERE q.name = queue_name;
    IF NOT FOUND THEN
        INSERT INTO {schema}.queues (name, keeps_journal) VALUES (queue_name, keep);
    END IF;
    UPDATE {schema}.queues q SET keeps_journal = keep
        WHERE q.name = queue_name AND coalesce(q.keeps_journal, false) <> keep;
END $$;

-- Adds a report of a worker to the journal, if its job is in one, and keeps it for the job's parent. Returns whether the claim is valid.
CREATE OR REPLACE FUNCTION {schema}.report(
    given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text, report json
) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    found_job {schema}.jobs;
BEGIN
    SELECT * INTO found_job FROM {schema}.jobs j
        WHERE j.id = job AND {schema}.is_held(j, queue_name, claim, claimed_by, {schema}.clock(given_now));
    IF FOUND AND found_job.in_journal THEN
        PERFORM {schema}.add_change(queue_name, job, json_build_object('job', job, 'state', 'processing',
            'attempts', found_job.attempts, 'worker', {schema}.unescaped_json(claimed_by),
            'error', {schema}.unescaped_json(found_job.last_error), 'report', report));
    END IF;
    IF found_job.notes_end THEN
        UPDATE {schema}.job_children c SET result = convert_to(report::text, 'UTF8') WHERE c.child_id = job;
    END IF;
    RETURN found_job.id IS NOT NULL;
END $$;

-- Returns those of the jobs for which `report` would write something.
CREATE OR REPLACE FUNCTION {schema}.jobs_with_readers(ids bigint[]) RETURNS bigint[] LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN ARRAY(SELECT j.id FROM {schema}.jobs j WHERE j.id = ANY (ids) AND j.in_journal
        UNION SELECT c.child_id FROM {schema}.job_children c WHERE c.child_id = ANY (ids));
END $$;

-- As `report`, and keeps the report as the job's progress (CJ-26).
CREATE OR REPLACE FUNCTION {schema}.report_progress(
    given_now bigint, queue_name text, job bigint, claim bigint, claimed_by text, report json
) RETURNS boolean LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    own_order double precision;
BEGIN
    IF NOT {schema}.report(given_now, queue_name, job, claim, claimed_by, report) THEN
        RETURN false;
    END IF;
    UPDATE {schema}.job_reports r SET progress = report::text WHERE r.job_id = job;
    IF NOT FOUND THEN
        INSERT INTO {schema}.job_reports (job_id, progress) VALUES (job, report::text)
            ON CONFLICT (job_id) DO UPDATE SET progress = excluded.progress RETURNING sweep_order INTO own_order;
        DELETE FROM {schema}.job_reports r WHERE {schema}.queue_of(r.job_id) IS NULL AND r.job_id = ANY (ARRAY(
            SELECT o.job_id FROM {schema}.job_reports o WHERE o.sweep_order > own_order ORDER BY o.sweep_order LIMIT 8 FOR UPDATE SKIP LOCKED));
    END IF;
    RETURN true;
END $$;
