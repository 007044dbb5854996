-- What workers do besides their jobs (CQ-17), and what an operator does about a job that is stuck (CP-10, CP-12, CI-05).

-- Deletes up to `most` things of each kind that a queue no longer keeps. Returns the greatest number, and the time. It waits for nobody.
CREATE OR REPLACE FUNCTION {schema}.prune(given_now bigint, queue_name text, most bigint, OUT pruned bigint, OUT now_s bigint) LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    kept json := (SELECT s.options FROM {schema}.queue_settings s WHERE s.queue = queue_name);
    journal text := '__alkstore_journal:' || queue_name;
    done bigint[];
    dead bigint[];
    changes bigint[];
BEGIN
    now_s := {schema}.clock(given_now);
    done := ARRAY(SELECT d.id FROM {schema}.done_jobs d
        WHERE d.queue = queue_name AND d.done_at <= now_s - coalesce((kept ->> 'keep_done_s')::bigint, 86400)
        ORDER BY d.done_at LIMIT most FOR UPDATE SKIP LOCKED);
    IF done <> '{}' THEN
        DELETE FROM {schema}.done_jobs d WHERE d.id = ANY (done);
    END IF;
    IF kept ->> 'keep_dead_s' IS NOT NULL THEN
        dead := ARRAY(SELECT d.id FROM {schema}.dead_jobs d
                WHERE d.queue = queue_name AND d.delete_at IS NULL AND d.died_at <= now_s - (kept ->> 'keep_dead_s')::bigint
                ORDER BY d.died_at LIMIT most FOR UPDATE SKIP LOCKED)
            || ARRAY(SELECT d.id FROM {schema}.dead_jobs d WHERE d.queue = queue_name AND d.delete_at <= now_s
                ORDER BY d.delete_at LIMIT most FOR UPDATE SKIP LOCKED);
        DELETE FROM {schema}.dead_jobs d WHERE d.id = ANY (dead);
    END IF;
    PERFORM {schema}.forget_jobs(done || dead) WHERE done || dead <> '{}';
    IF kept ->> 'keep_journal_s' IS NOT NULL THEN
        -- A journal is trimmed only up to the first change that is not old.
        changes := ARRAY(SELECT o.event_offset FROM (SELECT e.event_offset, max(e.created_at) OVER (ORDER BY e.event_offset) AS newest
                FROM {schema}.stream_events e WHERE e.stream = journal ORDER BY e.event_offset LIMIT most) o
            WHERE o.newest <= now_s - (kept ->> 'keep_journal_s')::bigint);
        DELETE FROM {schema}.stream_events e WHERE e.stream = journal AND e.event_offset = ANY (changes);
    END IF;
    pruned := greatest(cardinality(done), cardinality(dead), cardinality(changes));
    pruned := greatest(pruned, {schema}.sweep_idempotency_keys(now_s, queue_name, most), {schema}.prune_removals(most),
        {schema}.adopt_keys(queue_name, most));
END $$;

-- As `redrive` for one job, whose steps change as `StepReset` in Rust says.
CREATE OR REPLACE FUNCTION {schema}.redrive_from(given_now bigint, queue_name text, job bigint, forget text[], reopen text[]) RETURNS boolean
LANGUAGE plpgsql SET enable_seqscan = off
AS $$
BEGIN
    IF {schema}.revive(given_now, queue_name, job, is_forced => '(compensated)' = ANY (forget)) IS NULL THEN
        RETURN false;
    END IF;
    DELETE FROM {schema}.job_steps s WHERE s.job_id = job AND s.name = ANY (forget);
    DELETE FROM {schema}.job_children c WHERE c.job_id = job AND c.name = ANY (forget);
    PERFORM {schema}.reopen_steps(job, reopen), {schema}.wake_own('queue:' || queue_name);
    PERFORM {schema}.note_redrives({schema}.clock(given_now), ARRAY[job]), {schema}.mark_begun(ARRAY[job]);
    RETURN true;
END $$;

-- Moves the start of a pending job from the future to now, and so the deadlines of the sleeps that it is in.
CREATE OR REPLACE FUNCTION {schema}.run_now(given_now bigint, queue_name text, job bigint) RETURNS boolean
LANGUAGE plpgsql SET enable_seqscan = off
AS $$
DECLARE
    now_s bigint := {schema}.clock(given_now);
    moved {schema}.jobs;
BEGIN
    UPDATE {schema}.jobs j SET run_at = now_s WHERE j.id = job AND j.queue = queue_name AND j.token IS NULL AND j.run_at > now_s
        RETURNING * INTO moved;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE {schema}.job_steps s SET deadline = least(s.deadline, now_s)
        WHERE s.job_id = job AND s.timer = 'sleep' AND s.name = ANY (string_to_array(moved.sleeps_on, E'\n'));
    PERFORM {schema}.leave_key(moved);
    RETURN true;
END $$;

-- Cancels the live ones among a job and its descendants, and returns their number. Each is locked first, so that it spawns no more.
CREATE OR REPLACE FUNCTION {schema}.cancel_with_children(queue_name text, job bigint) RETURNS bigint
LANGUAGE plpgsql SET enable_seqscan = off
AS $$
DECLARE
    generation bigint[] := ARRAY(SELECT job WHERE {schema}.is_in_queue(job, queue_name));
    children bigint[];
    live record;
    cancelled bigint := 0;
BEGIN
    WHILE generation <> '{}' LOOP
        PERFORM FROM {schema}.jobs j WHERE j.id = ANY (generation) ORDER BY j.id FOR UPDATE;
        children := ARRAY(SELECT c.child_id FROM {schema}.job_children c WHERE c.job_id = ANY (generation));
        FOR live IN SELECT j.id, j.queue FROM {schema}.jobs j WHERE j.id = ANY (generation) ORDER BY j.id LOOP
            IF {schema}.cancel(live.queue, live.id) THEN
                PERFORM {schema}.wake_own('taken:' || live.queue);
            END IF;
            cancelled := cancelled + 1;
        END LOOP;
        generation := children;
    END LOOP;
    RETURN cancelled;
END $$;

-- Cancels a job with the transaction, and returns the number of deleted jobs. With `queue`, the job must be in that queue.
CREATE OR REPLACE FUNCTION {schema}.cancel_job(
    id bigint, queue text DEFAULT NULL, keep_children boolean DEFAULT false
) RETURNS bigint LANGUAGE plpgsql VOLATILE
AS $$
DECLARE
    was_claimed boolean;
BEGIN
    queue := coalesce(queue, {schema}.queue_of(id));
    IF keep_children IS NOT TRUE THEN
        RETURN CASE WHEN queue IS NULL THEN 0 ELSE {schema}.cancel_with_children(queue, id) END;
    END IF;
    was_claimed := {schema}.cancel(queue, id);
    PERFORM {schema}.wake_own('taken:' || queue) WHERE was_claimed;
    RETURN (was_claimed IS NOT NULL)::int;
END $$;
